"""The commands that connect Azure programs and templates to a pool: ``run``, ``env`` and ``deploy``."""
