"""G8 for commands: a rejected command changes nothing."""
