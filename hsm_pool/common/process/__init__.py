"""The command line, environment, imports, threads and limits of a process."""
