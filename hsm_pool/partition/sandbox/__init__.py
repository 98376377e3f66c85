"""Process isolation with Landlock, seccomp and related Linux features.

It helps keep keys secret (guarantee G3).
"""
