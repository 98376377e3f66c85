"""Tests of missing and damaged files."""
