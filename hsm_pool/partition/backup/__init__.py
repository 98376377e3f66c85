"""Creates and reads backups.

Backup data is encrypted before it leaves a partition. Decrypting it requires the security domain's backup
key.
"""
