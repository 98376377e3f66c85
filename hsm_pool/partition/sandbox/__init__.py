"""Process isolation with Landlock, seccomp and related Linux features (guarantee G3, key secrecy)."""
