"""Builds the calls of each service. Those for keys and ceremonies are in :mod:`hsm_pool.client.calls`."""
