"""Administrative operations: roles, backups, audit, security domain, status and controller commands."""
