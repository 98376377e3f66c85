"""The pool's rules, implemented as pure logic without I/O.

They cover the key lifecycle, taking partitions out of service, and the leases that a partition needs in order
to serve requests.
"""
