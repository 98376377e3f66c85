"""Helpers for programs that use Azure's SDKs or REST APIs instead of gRPC."""
