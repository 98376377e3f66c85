"""The partition runtime: its status, lifecycle thread and background jobs.

Start reading with :mod:`~hsm_pool.partition.runtime.status`, which defines the state machine, and
:mod:`~hsm_pool.partition.runtime.lifecycle`, whose thread runs that state machine.
:mod:`~hsm_pool.partition.runtime.serving` holds the components that exist while the partition has the pool's
keys.
"""
