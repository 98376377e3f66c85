"""Checks a node's copy of the firmware repository's root. TUF is slow to import, and is rarely needed."""

from __future__ import annotations

from typing import Any

from tuf.api.exceptions import RepositoryError
from tuf.api.metadata import Metadata, Root


def error_in(content: bytes) -> str:
    """A root is signed by the keys that it lists, so a change of its content shows. It may have expired."""
    try:
        metadata: Metadata[Any] = Metadata.from_bytes(content)
        if not isinstance(metadata.signed, Root):
            return "it must contain TUF root metadata"
        metadata.signed.verify_delegate(Root.type, metadata.signed_bytes, metadata.signatures)
    except RepositoryError:
        return "it is not TUF root metadata with valid signatures"
    return ""
