"""Attestation, audit, hardening, observability and admission control."""
