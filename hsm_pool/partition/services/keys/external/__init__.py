"""Operations on keys that an external key manager holds."""
