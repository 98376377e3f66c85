"""Builds the payload, in Azure's format, that a pool signs when it releases a key."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from hsm_pool.common.secret import SecretBytes
from hsm_pool.partition.core.model import KeyReleasePolicy, ObjectVersion, Retention
from hsm_pool.partition.crypto import key_transport
from hsm_pool.partition.services.keys import azure_fields
from hsm_pool.partition.tokens.attestation import Target
from security_domain.encoding import canonical, encode

_SCHEMA_VERSION: Final = "1.0"


@dataclass(frozen=True, slots=True)
class ReleaseFormat:
    """The parts of a key release response that depend on the API."""

    api_version: str
    key_name: Callable[[ObjectVersion], str]
    is_azure: bool = False
    """Whether the response is in the format that Microsoft's clients require."""


def encrypted_key(algorithm: str, target: Target, material: SecretBytes) -> str:
    """Encrypt key material to the public key of an attested environment.

    Return the value of the response's ``key_hsm`` field, which has the format of a BYOK key transfer blob.
    """
    wrapped = key_transport.wrap(algorithm, target.public_key, material)
    header = {"alg": "dir", "enc": algorithm, "kid": target.key_id}
    return encode(
        canonical({"ciphertext": encode(wrapped), "header": header, "schema_version": _SCHEMA_VERSION})
    )


def released_key(
    version: ObjectVersion, policy: KeyReleasePolicy, retention: Retention, name: str, key_hsm: str
) -> dict[str, Any]:
    """Return the JSON of a released key, with its attributes and release policy."""
    key = {
        **azure_fields.public_key(version),
        "key_hsm": key_hsm,
        "key_ops": azure_fields.key_operations(version),
        "kid": name,
    }
    return {
        "attributes": azure_fields.attributes(version, retention),
        "key": key,
        "release_policy": azure_fields.release_policy(policy),
    }
