"""Gives the console's pages one interface to keys, secrets and certificates."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from hsm_pool.cli.common.output import is_unreadable
from hsm_pool.client import calls
from hsm_pool.client.builders import certificate_calls, secret_calls
from hsm_pool.client.calls import Call
from hsm_pool.client.pool import Pool
from hsm_pool.common.azure.secret_properties import property_values
from hsm_pool.common.keys import algorithms
from hsm_pool.common.keys.key_kinds import Curve, KeyType
from hsm_pool.errors import KeyNotFound
from hsm_pool.limits import PAGE_SIZE_MAX

ITEMS_SHOWN: Final = 100
SEARCH_PAGES_MAX: Final = 200
"""The maximum number of list pages that the console reads to fill one page of search results.

The pool has no search API, so the console filters the lists itself.
"""
_EXPIRY_WARNING: Final = timedelta(days=30)


@dataclass(frozen=True, slots=True)
class Kind:
    """Keys, secrets or certificates. The names of response fields and commands are derived from ``noun``."""

    noun: str
    detail_title: str
    detail: Callable[[Any], str]
    list_page: Callable[[str, str], Call[Any]]
    """Takes a vault name and a page token, and returns the request for that page of the list."""
    list_deleted_page: Callable[[str, str], Call[Any]]
    list_versions: Callable[[Pool, str], Iterable[Any]]
    delete: Callable[[Pool, str], object]
    recover: Callable[[Pool, str], object]
    purge: Callable[[Pool, str], None]

    @property
    def plural(self) -> str:
        return f"{self.noun}s"

    def path(self, vault: str, name: str = "") -> str:
        """Return an object's URL path (a slash and its resource name), or without ``name`` its list's."""
        return (f"/vaults/{vault}" if vault else "") + f"/{self.plural}" + (f"/{name}" if name else "")

    def resource(self, vault: str, name: str, version: str = "") -> str:
        return self.path(vault, name)[1:] + (f"/versions/{version}" if version else "")


KEY: Final = Kind(
    "key",
    "Type",
    lambda key: algorithms.kind(KeyType(key.key_type), Curve(key.curve), key.size_bits),
    lambda vault, token: calls.list_keys(PAGE_SIZE_MAX, token, vault=vault),
    lambda vault, token: calls.list_deleted_keys(PAGE_SIZE_MAX, token, vault=vault),
    Pool.list_key_versions,
    Pool.delete_key,
    Pool.recover_deleted_key,
    Pool.purge_deleted_key,
)
SECRET: Final = Kind(
    "secret",
    "Content type",
    lambda secret: secret.content_type,
    lambda vault, token: secret_calls.list_secrets(vault, PAGE_SIZE_MAX, token),
    lambda vault, token: secret_calls.list_deleted_secrets(vault, PAGE_SIZE_MAX, token),
    Pool.list_secret_versions,
    Pool.delete_secret,
    Pool.recover_deleted_secret,
    Pool.purge_deleted_secret,
)
CERTIFICATE: Final = Kind(
    "certificate",
    "Subject",
    lambda certificate: certificate.subject,
    lambda vault, token: certificate_calls.list_certificates(vault, True, PAGE_SIZE_MAX, token),
    lambda vault, token: certificate_calls.list_deleted_certificates(vault, PAGE_SIZE_MAX, token),
    Pool.list_certificate_versions,
    Pool.delete_certificate,
    Pool.recover_deleted_certificate,
    Pool.purge_deleted_certificate,
)
KINDS: Final = {kind.noun: kind for kind in (SECRET, KEY, CERTIFICATE)}


@dataclass(frozen=True, slots=True)
class Item:
    name: str
    version: str
    detail: str
    state: str
    enabled: bool
    created: datetime | None
    not_before: datetime | None
    expires: datetime | None
    tags: Mapping[str, str]
    properties: Mapping[str, str]
    """A secret's properties by name; empty for other kinds."""
    deleted: datetime | None = None
    purged: datetime | None = None

    def contains(self, text: str) -> bool:
        searched = (self.name, self.detail, *(f"{name}={value}" for name, value in self.tags.items()))
        return any(text.casefold() in each.casefold() for each in searched)


def item_of(kind: Kind, found: Any, now: datetime) -> Item:
    """Convert a Key, Secret or Certificate for display. ``now`` is the time on the pool's clock."""
    attributes = found.attributes
    not_before, expires = time_of(attributes, "not_before"), time_of(attributes, "expires")
    if is_unreadable(found):
        state = "unreadable"
    elif kind is CERTIFICATE and not found.thumbprint:
        state = "not issued"
    elif not attributes.enabled:
        state = "disabled"
    elif not_before and now < not_before:
        state = "not valid yet"
    elif expires and expires <= now + _EXPIRY_WARNING:
        state = "expired" if expires <= now else "expires soon"
    else:
        state = "enabled"
    name, _, version = found.name.split("/", 3 if found.name.startswith("vaults/") else 1)[-1].partition("/")
    return Item(
        name,
        version.rpartition("/")[2],
        kind.detail(found),
        state,
        attributes.enabled,
        time_of(attributes, "created"),
        not_before,
        expires,
        dict(sorted(found.tags.items())),
        property_values(found) if kind is SECRET else {},
    )


def versions_of(pool: Pool, kind: Kind, vault: str, name: str) -> list[Any]:
    """Return the protobuf messages of an object's versions, newest first.

    This is the only way to read a secret's attributes without its value.

    Raises:
        KeyNotFound: There is no such object.
    """
    versions = list(kind.list_versions(pool, kind.resource(vault, name)))[::-1]
    if not versions:
        raise KeyNotFound(f"there is no {kind.noun} named {name}")
    return versions


def position_of(versions: Sequence[Item], version: str) -> int:
    """Return the index of ``version``, or 0 if it is empty. Raise KeyNotFound if it does not exist."""
    for position, item in enumerate(versions):
        if version in {"", item.version}:
            return position
    raise KeyNotFound(f"{versions[0].name} has no version {version}")


def time_of(message: Any, name: str) -> datetime | None:
    return getattr(message, name).ToDatetime(UTC) if message.HasField(name) else None


def find(
    pool: Pool, kind: Kind, vault: str, search: str, token: str, now: datetime, *, deleted: bool
) -> tuple[list[Item], str]:
    """Return the objects that match the text ``search``, and the page token for continuing the search.

    The search starts at the page that ``token`` identifies, and stops once it has found about
    ``ITEMS_SHOWN`` matches.
    """
    items: list[Item] = []
    for _ in range(SEARCH_PAGES_MAX):
        if deleted:
            page = pool.call(kind.list_deleted_page(vault, token))
            found = [_deleted_item(kind, entry, now) for entry in getattr(page, f"deleted_{kind.plural}")]
        else:
            page = pool.call(kind.list_page(vault, token))
            found = [item_of(kind, entry, now) for entry in getattr(page, kind.plural)]
        items += [item for item in found if item.contains(search)]
        token = page.next_page_token
        if not token or len(items) >= ITEMS_SHOWN:
            break
    return items, token


def _deleted_item(kind: Kind, entry: Any, now: datetime) -> Item:
    item = item_of(kind, getattr(entry, kind.noun), now)
    return replace(
        item, deleted=time_of(entry, "deleted_time"), purged=time_of(entry, "scheduled_purge_time")
    )
