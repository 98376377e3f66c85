"""The mhsm command.

The ``main`` module lists the commands and imports each on first use. Each subpackage holds the commands of
one topic, except ``common``, which holds the options, output and error handling that they share. The
``container`` module is the container image's entry point.
"""
