"""Object ids, which identify a Managed HSM key or a vault's key, secret or certificate.

All objects have versions, attributes, tags and soft delete, and are stored as key records. A vault object's
id starts with the vault and the kind, such as ``contoso/secrets/db-password``. Object names cannot contain a
slash, so an id without one is a Managed HSM key.
"""

from __future__ import annotations

from enum import Enum
from typing import Final


class ObjectKind(Enum):
    """The kind of a vault object. The value is its URL path segment."""

    KEY = "keys"
    SECRET = "secrets"  # noqa: S105
    CERTIFICATE = "certificates"

    @property
    def word(self) -> str:
        """The singular noun for messages, such as "secret"."""
        return self.value.removesuffix("s")


_KINDS: Final = {kind.value: kind for kind in ObjectKind}


def in_vault(vault: str, kind: ObjectKind, name: str) -> str:
    """Build an object id. An empty ``vault`` gives the id of a Managed HSM key."""
    return f"{vault}/{kind.value}/{name}" if vault else name


def vault_of(key_id: str) -> str:
    """Return the name of the vault that holds an object, or "" for a Managed HSM key."""
    return key_id.partition("/")[0] if "/" in key_id else ""


def place_of(key_id: str) -> str:
    """Return an id's namespace, such as ``contoso/secrets``. Objects that are listed together share it."""
    return key_id.rpartition("/")[0]


def name_of(key_id: str) -> str:
    """Return an object's name without its vault and kind."""
    return key_id.rpartition("/")[2]


def kind_of(key_id: str) -> ObjectKind:
    """Return whether an id refers to a key, a secret or a certificate."""
    return _KINDS[key_id.split("/")[1]] if "/" in key_id else ObjectKind.KEY


def called(key_id: str) -> str:
    """Describe an object for an error message, such as "secret db-password"."""
    return f"{kind_of(key_id).word} {name_of(key_id)}"


def linked(key_id: str, kind: ObjectKind) -> str:
    """Return the id of the same-named object of another kind, such as a certificate's key or secret."""
    return in_vault(vault_of(key_id), kind, name_of(key_id))
