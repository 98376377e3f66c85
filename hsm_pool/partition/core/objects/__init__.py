"""Rules shared by keys, secrets and certificates: ids, versions, soft delete, rotation and vaults."""
