"""Parses JSON Web Keys (RFC 7517, 7518), the format in which Azure's clients supply keys for import."""

from __future__ import annotations

from hsm_pool.common.keys.jwk import material as material  # noqa: PLC0414 - exported
from hsm_pool.common.keys.jwk import operations as operations  # noqa: PLC0414 - exported

__all__ = ["material"]
