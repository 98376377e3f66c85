"""The pool's rules, implemented as pure logic without I/O.

The rules govern, for example, the lifecycle of keys and when a partition may be taken out of service. They
also govern leases, the short-lived permissions that a partition needs in order to serve requests.
"""
