"""Runs the gateway, further Managed HSMs and regions. No other part of ``node`` imports ``cloud``."""
