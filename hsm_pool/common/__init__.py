"""Code shared by partitions, nodes and clients.

This package is part of the code hash that a partition attests. It must not import partition, node or client
code.
"""
