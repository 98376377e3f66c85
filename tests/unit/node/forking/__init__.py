"""Starting processes as forks of a template."""
