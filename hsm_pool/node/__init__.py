"""Code that provisions and runs partitions from outside the trust boundary.

:mod:`~hsm_pool.node.provisioning.layout` creates a pool's directories, :mod:`~hsm_pool.node.supervisor` keeps
a machine's processes running, and :mod:`~hsm_pool.node.supervision.agent` runs one partition and its store
member. None of them sees the key material that partitions hold.
"""
