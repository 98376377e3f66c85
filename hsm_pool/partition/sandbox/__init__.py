"""Process isolation with Landlock, seccomp and related Linux features (G3)."""
