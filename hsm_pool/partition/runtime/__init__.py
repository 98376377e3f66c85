"""The partition runtime: its status, lifecycle thread and background jobs.

Start with :mod:`~hsm_pool.partition.runtime.status`, the state machine, and
:mod:`~hsm_pool.partition.runtime.lifecycle`, the thread that runs it.
:mod:`~hsm_pool.partition.runtime.serving` holds the components that exist while the partition has the pool's
keys.
"""
