"""Tests of the REST API without a pool."""
