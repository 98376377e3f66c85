"""Checks REST requests against the Azure compatibility rules in :mod:`hsm_pool.common.azure.compat_rules`.

The entry point is the ``guard`` module.
"""
