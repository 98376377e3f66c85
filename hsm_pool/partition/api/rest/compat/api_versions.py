"""Azure's published data plane API versions, and the version that introduced each feature.

Source: azure-rest-api-specs, specification/keyvault/data-plane. A 7.x preview version is treated like the
corresponding final version.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from hsm_pool.common.azure import compat_rules
from hsm_pool.partition.api.rest.compat.violations import Violation

_PUBLISHED: Final = (
    "2015-06-01",
    "2016-10-01",
    *(f"7.{minor}" for minor in range(7)),
    "2025-06-01-preview",
    "2025-07-01",
    "2026-01-01-preview",
    "2026-03-01-preview",
    "2026-04-01",
    "2026-05-01-preview",
    "2026-07-01-preview",
)
"""Azure's published API versions, from oldest to newest."""
_RANKS: Final = {version: rank for rank, version in enumerate(_PUBLISHED)}

_ROUTES: Final = (
    ("/rotate", "key rotation", "7.3"),
    ("/rotationpolicy", "a rotation policy", "7.3"),
    ("/release", "key release", "7.3"),
    ("/attestation", "key attestation", "7.6"),
    ("/prebackup", "a backup check", "7.6"),
    ("/prerestore", "a restore check", "7.6"),
    ("/securewrapkey", "secure wrap", "2026-01-01-preview"),
    ("/secureunwrapkey", "secure wrap", "2026-01-01-preview"),
    ("/ekm/privateendpoint", "a private endpoint to an external key manager", "2026-07-01-preview"),
    ("/ekm", "an external key manager", "2026-01-01-preview"),
)
"""Tuples of (path fragment, feature name, first API version with that feature). The first entry whose
fragment occurs in a route's path applies.
"""

ML_DSA: Final = "2026-05-01-preview"
ALGORITHMS: Final[Mapping[str, str]] = {
    **dict.fromkeys(("HS256", "HS384", "HS512", "CKM_AES_KEY_WRAP", "CKM_AES_KEY_WRAP_PAD"), "7.6"),
    **dict.fromkeys(("ML-DSA-44", "ML-DSA-65", "ML-DSA-87"), ML_DSA),
}
"""The API version that introduced each algorithm. Algorithms that all versions support are not listed."""


def check_route(version: str, path: str) -> Iterator[Violation]:
    """Yield a violation if Azure has not published this API version, or if the version lacks the route."""
    if _rank(version) == len(_PUBLISHED):
        yield Violation(compat_rules.NEWER_API_VERSION, f"used api-version {version}", status=0)
    elif _rank(version) is None:
        yield Violation(compat_rules.API_VERSION, f"used api-version {version}")
    for part, feature, first in _ROUTES:
        if f"{part}/" in f"{path}/":
            yield from check_feature(version, feature, first)
            return


def check_feature(version: str, feature: str, first: str, azure_text: str = "") -> Iterator[Violation]:
    """Yield a violation if the request's API ``version`` is older than ``first``, which added ``feature``."""
    rank = _rank(version)
    if rank is not None and rank < _RANKS[first]:
        message = f"used {feature} with api-version {version}, although it needs {first}"
        yield Violation(compat_rules.API_FEATURES, message, azure_text=azure_text)


def is_at_least(version: str, first: str) -> bool:
    """Return whether ``version`` has the features of the published version ``first``."""
    rank = _rank(version)
    return rank is not None and rank >= _RANKS[first]


def _rank(version: str) -> int | None:
    """Return None for a version that Azure has not published. A date after all known ones ranks last."""
    if version.startswith("7."):
        return _RANKS.get(version.partition("-")[0])
    if version not in _RANKS and version.removesuffix("-preview") >= _PUBLISHED[-1].removesuffix("-preview"):
        return len(_PUBLISHED)
    return _RANKS.get(version)
