"""Operations on keys: management, cryptography, release and secure wrap."""
