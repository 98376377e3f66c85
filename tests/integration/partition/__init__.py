"""Attestation, audit, hardening, observability and load shedding."""
