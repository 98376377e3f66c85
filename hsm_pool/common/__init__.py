"""Code shared by partitions, nodes and clients.

This package is included in the code hash that a partition reports in its attestation evidence. It must not
import partition, node or client code.
"""
