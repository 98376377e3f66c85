"""Test-only operations: reset, clock and fault injection. They need a pool created with ``--testing``."""
