"""Code that all commands share: options, input files, output, errors and exit codes."""
