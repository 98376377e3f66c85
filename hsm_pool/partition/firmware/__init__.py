"""Firmware images: their measurement, download, verification and rollback."""
