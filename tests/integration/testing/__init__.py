"""Test controls, seeds, resets and the pytest plugin."""
