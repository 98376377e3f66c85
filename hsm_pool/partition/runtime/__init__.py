"""The partition runtime: its state machine, ceremonies and background jobs.

Start with :mod:`~hsm_pool.partition.runtime.status`, the state machine.
:mod:`~hsm_pool.partition.runtime.serving` holds the components that exist while the partition has the pool's
keys.
"""
