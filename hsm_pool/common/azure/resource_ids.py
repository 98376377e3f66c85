"""Parses and compares Azure resource ids.

An id is a sequence of pairs: ``subscriptions/ID``, ``resourceGroups/NAME``, ``providers/NAMESPACE``, and then
one ``TYPE/NAME`` for a resource and each of its ancestors. A second ``providers`` pair starts an extension
resource, such as a lock on a vault.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Final
from urllib.parse import quote

from hsm_pool.errors import InvalidField

SUBSCRIPTION_TYPE: Final = "Microsoft.Resources/subscriptions"
GROUP_TYPE: Final = "Microsoft.Resources/subscriptions/resourceGroups"
SUBSCRIPTION_KEY: Final = "/subscription"
_SEGMENT: Final = re.compile(r"[^/\x00-\x1f\x7f]{1,260}")
_SEGMENTS_MAX: Final = 24
_SPELLINGS: Final = {word.lower(): word for word in ("subscriptions", "resourceGroups", "providers")}


@dataclass(frozen=True)
class ResourceId:
    """The id of a resource or, if the last name is empty, of a collection. No pairs means the tenant."""

    pairs: tuple[tuple[str, str], ...] = ()

    @classmethod
    def parse(cls, text: str, field: str = "id") -> ResourceId:
        """Parse the id of a resource, as it appears in a JSON body."""
        found = cls.from_segments([part for part in text.split("/") if part], field)
        if not text.startswith("/") or found.is_collection or not found.subscription:
            raise InvalidField(f"{field} must be a resource id that starts with /subscriptions/", field=field)
        return found

    @classmethod
    def from_segments(cls, segments: Sequence[str], field: str = "id") -> ResourceId:
        """Parse the decoded segments of a URL path."""
        if len(segments) > _SEGMENTS_MAX or not all(map(_is_segment, segments)):
            rule = (
                f"at most {_SEGMENTS_MAX} segments of 1 to 260 characters, without slashes or control codes"
            )
            raise InvalidField(f"{field} must have {rule}", field=field)
        kinds = [_SPELLINGS.get(kind.lower(), kind) for kind in segments[::2]]
        return cls(tuple(zip(kinds, [*segments[1::2], ""], strict=False)))

    def __str__(self) -> str:
        return "".join(f"/{part}" for pair in self.pairs for part in pair if part)

    @property
    def url_path(self) -> str:
        return quote(str(self))

    @cached_property
    def key(self) -> str:
        """The form in which ids are compared and stored, such as ``/subscription/resourcegroups/shop``.

        Letter case is ignored. So is the subscription id, because all of them name the same subscription.
        """
        if not self.subscription:
            return str(self).lower()
        return SUBSCRIPTION_KEY + str(ResourceId(self.pairs[1:])).lower()

    @property
    def name(self) -> str:
        """The last segment; empty for a collection."""
        return self.pairs[-1][1] if self.pairs else ""

    @property
    def is_collection(self) -> bool:
        """Whether the id ends with a type or an action instead of a name."""
        return bool(self.pairs) and not self.name

    @property
    def subscription(self) -> str:
        """The subscription id as it was written, or ""."""
        return self._name_at(0, "subscriptions")

    @property
    def group(self) -> str:
        """The name of the resource group, or ""."""
        return self._name_at(1, "resourceGroups") if self.subscription else ""

    @cached_property
    def type(self) -> str:
        """The full type as RBAC actions spell it, such as ``Microsoft.KeyVault/vaults/secrets``."""
        parts = ["Microsoft.Resources"]
        for index, (kind, name) in enumerate(self.pairs):
            starts_namespace = kind == "providers" and index < len(self.pairs) - 1
            parts = [name] if starts_namespace else [*parts, kind]
        return "/".join(parts)

    @property
    def parent(self) -> ResourceId:
        """The resource, resource group or subscription that directly contains this resource or collection."""
        pairs = self.pairs[:-1]
        return ResourceId(pairs[:-1] if pairs and pairs[-1][0] == "providers" else pairs)

    @property
    def root(self) -> ResourceId | None:
        """The top-level resource in a group that this id names or is below, if there is one."""
        return next(
            (scope for scope in self.lineage() if scope.name and scope.parent.type == GROUP_TYPE), None
        )

    def lineage(self) -> Iterator[ResourceId]:
        """Yield this id and then each of its ancestors, up to the subscription."""
        current = self
        while current.pairs:
            yield current
            current = current.parent

    def child(self, kind: str, name: str = "") -> ResourceId:
        """Return the id of a child resource. A ``kind`` with a namespace gives an extension resource."""
        namespace, _, kind = kind.rpartition("/")
        provider = (("providers", namespace),) if namespace else ()
        return ResourceId((*self.pairs, *provider, (kind, name)))

    def _name_at(self, index: int, kind: str) -> str:
        return self.pairs[index][1] if len(self.pairs) > index and self.pairs[index][0] == kind else ""


def contains(outer: str, inner: str) -> bool:
    """Return whether the key ``inner`` is ``outer`` or is below it. Only whole segments match."""
    return f"{inner}/".startswith(f"{outer}/")


def _is_segment(text: str) -> bool:
    return _SEGMENT.fullmatch(text) is not None and text not in {".", ".."}
