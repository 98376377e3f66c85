"""What happens if a file of a data directory is missing or damaged.

``table`` classifies every file, ``damage`` finds the problems, and ``repair`` fixes those that lose nothing.
``inventory`` tells a lost file from one that the pool never had. ``losses`` continues without a lost file.
"""
