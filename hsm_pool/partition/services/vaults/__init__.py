"""Operations on vaults and their secrets and certificates."""
