"""The public half of a key pair, which applications write and destroy separately from the private half.

The pool stores one key for both, and the token derives the public half from it. A public key that an
application has stored for the same pair replaces the derived one, so that searches find only one.
"""

from __future__ import annotations

from collections.abc import Iterable

from hsm_pool.pkcs11.constants import Attribute, ObjectClass
from hsm_pool.pkcs11.objects import TokenObject


class Replacements:
    """Determines which public keys derived from pool keys are hidden by a copy that an application stored."""

    def __init__(self, stored: Iterable[TokenObject]) -> None:
        self._names = {name for item in stored for name in _names(item)}

    def hides(self, derived: TokenObject) -> bool:
        """Return whether a stored public key hides ``derived``, the public key object of a pool key.

        It does if it has the same identity, or the same key material and either the same label or the same
        CKA_ID.
        """
        return not self._names.isdisjoint(_names(derived))


def _names(found: TokenObject) -> list[object]:
    if found.get(Attribute.CLASS) != ObjectClass.PUBLIC_KEY:
        return []
    material = found.get_bytes(Attribute.PUBLIC_KEY_INFO)
    named = [(material, kind, found.get_bytes(kind)) for kind in (Attribute.LABEL, Attribute.ID)]
    return [found.identity, *named]
