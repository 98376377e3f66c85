"""The jobs of :mod:`hsm_pool.node.supervisor`, one in each module."""
