"""Starting processes as forks of a preloader."""
