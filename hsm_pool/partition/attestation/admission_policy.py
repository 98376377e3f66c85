"""The admission policy: the conditions that a partition's attestation evidence must meet to be trusted.

It is written in the grammar of Azure's key release policies.

The default policy trusts a partition that runs either the same installed code as the verifier, or an image
from the verifier's firmware repository. The partition must also report the same product as the verifier, have
at least the pool's minimum security version, and have debugging disabled.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from hsm_pool.common.files import json_files, spare_files
from hsm_pool.errors import InvalidField
from hsm_pool.partition.attestation.claims import DebugStatus
from hsm_pool.partition.attestation.evidence import measurement
from hsm_pool.partition.core.keys import release_policy
from hsm_pool.partition.core.keys.release_policy import ReleasePolicy
from hsm_pool.partition.firmware.image import PRODUCT_ID
from hsm_pool.partition.firmware.running import running
from security_domain.errors import UnreadableFile
from security_domain.saved_text import decode

AUTHORITY = "urn:mhsm-pool-simulator:platform-and-owner"
"""The ``authority`` that an admission policy must name.

It stands for evidence that verifies under both of a pool's root CAs: the platform root and the owner root.
Evidence that verifies under only one of them is rejected.
"""
_LABEL = "admission policy"


def default_document(security_version_floor: int | None = None, image: bytes | None = None) -> str:
    """Return the default admission policy as JSON.

    The floor defaults to the security version of the running code. ``image`` is the digest of a verified
    firmware image to trust instead of that code.
    """
    floor = running().security_version if security_version_floor is None else security_version_floor
    conditions = [
        {"claim": "mhsm.product_id", "equals": PRODUCT_ID},
        {"claim": "dbgstat", "equals": DebugStatus.DISABLED_SINCE_BOOT.text},
        {"claim": "mhsm.security_version", "greaterOrEquals": floor},
        {"claim": "mhsm.measurement", "equals": (image or measurement()).hex()},
    ]
    policy = {"version": "1.0.0", "anyOf": [{"authority": AUTHORITY, "allOf": conditions}]}
    return json.dumps(policy, indent=2)


def parse(document: bytes) -> ReleasePolicy:
    """Parse the content of a policy file.

    Raises:
        InvalidField: It is not a valid policy. Its operators must be equals or greaterOrEquals.
    """
    try:
        text = decode(document)
    except UnreadableFile as error:
        raise InvalidField(f"{_LABEL}: {error}", field="release_policy") from None
    return release_policy.parse(text, release_policy.ADMISSION_OPERATORS, label=_LABEL)


def own_policy(path: Path) -> ReleasePolicy | None:
    """Read the pool's custom admission policy, or return None if neither the file nor its spare exists.

    Raises:
        InvalidField: The file is not a valid policy. The message names the file.
        OSError: The file cannot be read.
    """
    for copy in spare_files.copies(path):
        with suppress(FileNotFoundError):
            return _read(copy)
    return None


def last_valid_policy(path: Path) -> ReleasePolicy | None:
    """Like :func:`own_policy`, but return the policy that was in force before the file became invalid.

    A partition starts with this one, so that a typing error does not keep a crashed partition down.
    """
    document = document_in_force(path)
    return parse(document) if document else None


def document_in_force(path: Path, read: Callable[[Path], bytes] | None = None) -> bytes:
    """Return the policy file if it is valid, or else its spare, or else b"" for the default policy.

    Raises:
        InvalidField: The spare is needed, and is invalid too.
        OSError: A copy that is needed cannot be read.
    """
    read = read or json_files.read_content
    _, spare = spare_files.copies(path)
    with suppress(FileNotFoundError, InvalidField):
        return _validated(read(path), path)
    try:
        return _validated(read(spare), spare)
    except FileNotFoundError:
        return b""  # the supervisor has not seen a valid policy


def error_in(path: Path) -> str:
    """Return why the policy file is invalid, or "" if it is valid or cannot be read."""
    try:
        parse(json_files.read_content(path))
    except InvalidField as error:
        return error.message
    except json_files.DamagedFile as error:
        return str(error.strerror)
    except OSError:
        return ""
    return ""


def _read(path: Path) -> ReleasePolicy:
    return parse(_validated(json_files.read_content(path), path))


def _validated(document: bytes, path: Path) -> bytes:
    try:
        parse(document)
    except InvalidField as error:
        raise InvalidField(f"{error.message} ({path})", field="release_policy") from None
    return document


def default_policy(
    security_version_floor: int | None = None, measurements: frozenset[bytes] = frozenset()
) -> ReleasePolicy:
    # One entry for each image, because a single document for all would exceed the size limit of a policy.
    documents = [default_document(security_version_floor, image) for image in (None, *sorted(measurements))]
    policies = [
        release_policy.parse(each, release_policy.ADMISSION_OPERATORS, label=_LABEL) for each in documents
    ]
    return ReleasePolicy(tuple(entry for policy in policies for entry in policy.authorities))


def load(path: Path | None, measurements: frozenset[bytes] = frozenset()) -> ReleasePolicy:
    """Read the pool's admission policy from ``path``, or return the default policy if there is no file.

    The default policy trusts the running code and the firmware images whose digests are in ``measurements``.

    Raises:
        InvalidField: The file is not a valid policy.
        OSError: The file cannot be read.
    """
    return (own_policy(path) if path else None) or default_policy(measurements=measurements)
