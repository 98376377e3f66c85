"""A cloud process of 1.5 imports this module for its first backup, which may follow an upgrade."""

from hsm_pool.cloud.process.backup_work import BackupWork as BackupWork  # noqa: PLC0414 - exported
