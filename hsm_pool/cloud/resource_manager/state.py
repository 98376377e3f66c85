"""Stores the simulated Resource Manager's resource groups and Managed HSMs in a JSON file.

Only Resource Manager writes the file. The supervisor process reads it to find out which pools to run.
"""

from __future__ import annotations

import json
import re
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field, replace
from ipaddress import ip_network
from pathlib import Path
from typing import Any, Final, Literal

from hsm_pool import limits
from hsm_pool.common.azure import firewall, private_link
from hsm_pool.common.azure.firewall import Firewall
from hsm_pool.common.files import json_files
from hsm_pool.common.files.atomic_write import write_atomically
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.data_directory.cloud_settings import is_hsm_name
from hsm_pool.errors import InvalidField
from security_domain.versions import other_version

FILE: Final = "resources.json"
FIRST_POOL_GROUP: Final = "mhsm"
NETWORK_FIELDS: Final = ("networkAcls", "publicNetworkAccess", *private_link.FIELDS)
_FORMAT: Final = 1
FILE_BYTES_MAX: Final = 64 * 1024 * 1024
_DAY_SECONDS: Final = 86_400
_REGION_NAME: Final = re.compile(r"[a-z][a-z0-9]{1,39}")
_EXTENSION_ID: Final = re.compile(r"[0-9A-Za-z-]{1,64}")


class StateUnreadable(Exception):
    """The file of stored resources is unreadable or damaged, or has an unsupported format version."""


@dataclass(frozen=True, slots=True)
class Group:
    name: str
    location: str
    tags: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Extension:
    """The second region that a Managed HSM should have."""

    name: str
    """The region, such as ``uksouth``."""
    id: str
    """Unique for each addition, so that a region that is removed and added again gets a new pool."""

    def __post_init__(self) -> None:
        if not (_REGION_NAME.fullmatch(self.name) and _EXTENSION_ID.fullmatch(self.id)):
            raise ValueError("an extended region has an invalid 'name' or 'id'")


@dataclass(frozen=True, slots=True)
class ManagedHsm:
    """A Managed HSM resource. Times are Unix seconds."""

    name: str
    instance_id: str
    group: str
    location: str
    created_at: int
    administrators: tuple[str, ...]
    """Object ids of the initial administrators."""
    retention_days: int
    purge_protection: bool
    tags: Mapping[str, str] = field(default_factory=dict)
    written: Mapping[str, Any] = field(default_factory=dict)
    """``sku``, ``identity``, ``networkAcls`` and ``publicNetworkAccess``, as the client wrote them, the
    private endpoint connections, and ``systemData``.
    """
    deleted_at: int = 0
    purged: bool = False
    extension: Extension | None = None

    def __post_init__(self) -> None:
        # The supervisor may run as root, and uses the name as a directory.
        valid = is_hsm_name(self.name) and isinstance(self.instance_id, str)
        if not (valid and type(self.deleted_at) is int and type(self.retention_days) is int):
            raise ValueError(
                "a stored Managed HSM has an invalid 'name', 'instance_id', 'deleted_at' or 'retention_days'"
            )

    @property
    def purge_at(self) -> int:
        """The time at which the retention period of a deleted Managed HSM ends, in Unix seconds."""
        return self.deleted_at + self.retention_days * _DAY_SECONDS

    def wanted(self, now: float) -> Literal["running", "stopped", "purged"]:
        if not self.deleted_at:
            return "running"
        return "purged" if self.purged or now >= self.purge_at else "stopped"


@dataclass(slots=True)
class Resources:
    """All stored resources, keyed by lowercase name.

    Purged Managed HSMs remain listed, so that the supervisor knows to delete their data directories.
    """

    groups: dict[str, Group] = field(default_factory=dict)
    hsms: dict[str, ManagedHsm] = field(default_factory=dict)
    first_pool_tags: Mapping[str, str] = field(default_factory=dict)
    first_pool_purge_protection: bool = False
    """Whether purge protection was enabled for the first pool after it was created."""
    first_pool_identity: Mapping[str, Any] = field(default_factory=dict)
    first_pool_network: Mapping[str, Any] = field(default_factory=dict)
    """The first pool's part of ``ManagedHsm.written`` that is in :data:`NETWORK_FIELDS`."""
    first_pool_system_data: Mapping[str, str] = field(default_factory=dict)
    first_pool_extension: Extension | None = None


def firewall_of(written: Mapping[str, Any]) -> Firewall:
    """Return the network rules in ``ManagedHsm.written``.

    Raises:
        InvalidField: A field has the wrong type.
        ValueError: An IP rule is malformed.
    """
    properties = JsonFields(written, "properties")
    networks = firewall.allowed_networks(properties)
    if networks is None:
        return Firewall()
    return Firewall(
        networks=tuple(str(ip_network(network, strict=False)) for network in networks),
        private_network=private_link.is_connected(written),
        trusted_services=firewall.admits_trusted_services(written),
    )


def read(file: Path, *, must_exist: bool = False) -> Resources:
    """Read the stored resources, or raise StateUnreadable. A pool has no file until its first change."""
    try:
        return decode(json_files.read_content(file, FILE_BYTES_MAX, links="none"), file)
    except FileNotFoundError:
        if must_exist:
            raise StateUnreadable(f"{file} is missing") from None
        return Resources()
    except OSError as error:
        raise StateUnreadable(f"{file} cannot be read: {error.strerror}") from None


def decode(content: bytes, file: Path) -> Resources:
    """Parse the content of ``file``, or raise StateUnreadable."""
    try:
        stored = json_files.parse(content)
        if stored["format"] != _FORMAT:
            raise StateUnreadable(f"{file} was {other_version(stored['format'], _FORMAT) or 'damaged'}")
        groups = [Group(**item) for item in stored["groups"][: limits.RESOURCE_GROUPS_MAX]]
        hsms = list(map(_stored_hsm, stored["managed_hsms"][: limits.MANAGED_HSM_RECORDS_MAX]))
        network = stored.get("first_pool_network", {})
        for written in (network, *(item.written for item in hsms)):
            firewall_of(written)  # the supervisor relies on valid rules
        return Resources(
            groups={item.name.lower(): item for item in groups},
            hsms={item.name.lower(): item for item in hsms},
            first_pool_tags=stored["first_pool_tags"],
            first_pool_purge_protection=stored.get("first_pool_purge_protection") is True,
            first_pool_identity=stored.get("first_pool_identity", {}),
            first_pool_network=network,
            first_pool_system_data=stored.get("first_pool_system_data", {}),
            first_pool_extension=_stored_extension(stored.get("first_pool_extension")),
        )
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError, InvalidField):
        raise StateUnreadable(f"{file} is damaged") from None


def encode(resources: Resources) -> bytes:
    stored = {
        "format": _FORMAT,
        "groups": list(map(asdict, resources.groups.values())),
        "managed_hsms": list(map(asdict, resources.hsms.values())),
        "first_pool_tags": resources.first_pool_tags,
        "first_pool_purge_protection": resources.first_pool_purge_protection,
        "first_pool_identity": resources.first_pool_identity,
        "first_pool_network": resources.first_pool_network,
        "first_pool_system_data": resources.first_pool_system_data,
    }
    if resources.first_pool_extension:
        stored["first_pool_extension"] = asdict(resources.first_pool_extension)
    return json.dumps(stored).encode()


def _stored_hsm(stored: Mapping[str, Any]) -> ManagedHsm:
    fields = {**stored, "administrators": tuple(stored["administrators"])}
    fields.pop("public", None)  # release 1.1 stored this summary of the network rules
    fields["extension"] = _stored_extension(stored.get("extension"))
    return ManagedHsm(**fields)


def _stored_extension(stored: Mapping[str, str] | None) -> Extension | None:
    if stored is None:
        return None
    return Extension(**stored)


class Store:
    """Reads and updates the file of stored resources. Thread-safe."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._has_existed = file.exists()
        self._lock = threading.RLock()
        self._cached: tuple[object, Resources] = (None, Resources())
        """The identity of the file when it was last read, and its content."""

    def read(self) -> Resources:
        """Return a copy of the current resources. The file is parsed only if it has changed."""
        with self._lock:
            try:
                status = self._file.stat()
            except OSError:
                return read(self._file, must_exist=self._has_existed)
            self._has_existed = True
            identity = status.st_ino, status.st_size, status.st_ctime_ns
            if identity != self._cached[0]:
                self._cached = identity, read(self._file, must_exist=True)
            resources = self._cached[1]
            return replace(resources, groups=dict(resources.groups), hsms=dict(resources.hsms))

    @contextmanager
    def transaction(self) -> Iterator[Resources]:
        """Lock and yield the stored resources, then save the changes unless the block raised an exception."""
        with self._lock:
            resources = self.read()
            yield resources
            self._cached = None, Resources()
            write_atomically(self._file, encode(resources))
            self._has_existed = True
