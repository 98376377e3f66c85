"""Lets applications store and destroy a key pair's public key object separately from its private key.

The pool stores a key pair as one key, and the token derives a public key object from it. If an application
stores its own public key object for the same pair, that object hides the derived one, so that searches find
only one public key.
"""

from __future__ import annotations

from collections.abc import Iterable

from hsm_pool.pkcs11.constants import Attribute, ObjectClass
from hsm_pool.pkcs11.objects import TokenObject


class Replacements:
    """Decides whether a public key object derived from a pool key is hidden from searches.

    It is hidden if an application has stored its own copy of that public key on the token.
    """

    def __init__(self, stored: Iterable[TokenObject]) -> None:
        self._names = {name for item in stored for name in _names(item)}

    def hides(self, derived: TokenObject) -> bool:
        """Return whether a stored public key hides ``derived``, the public key object of a pool key.

        A stored key hides it if both objects have the same internal id (``identity``). It also does so if
        both have the same key material, and their labels or their CKA_IDs are equal.
        """
        return not self._names.isdisjoint(_names(derived))


def _names(found: TokenObject) -> list[object]:
    if found.get(Attribute.CLASS) != ObjectClass.PUBLIC_KEY:
        return []
    material = found.get_bytes(Attribute.PUBLIC_KEY_INFO)
    named = [(material, kind, found.get_bytes(kind)) for kind in (Attribute.LABEL, Attribute.ID)]
    return [found.identity, *named]
