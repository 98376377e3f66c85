"""Backup, restore and disaster recovery."""
