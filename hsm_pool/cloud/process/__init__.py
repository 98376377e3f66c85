"""The cloud process, which issues tokens, serves Azure's control plane and transfers backups."""
