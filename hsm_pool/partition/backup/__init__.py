"""Creates and reads backups. Backup data is encrypted to the security domain before it leaves a partition."""
