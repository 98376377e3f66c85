"""Rules for keys: allowed operations, release, import, secure wrap and external keys."""
