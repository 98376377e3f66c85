"""Lets a stopped pool continue without a required file, for ``mhsm up --accept-loss``."""

from __future__ import annotations

import os
import secrets
import time
import uuid
from collections.abc import Collection
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from hsm_pool.client.region_files import RegionFiles
from hsm_pool.cloud.documents import DocumentStore
from hsm_pool.cloud.resource_manager import state
from hsm_pool.cloud.resource_manager.fields import DEFAULT_LOCATION
from hsm_pool.cloud.routing import routes
from hsm_pool.common.azure import cloud_identity, firewall
from hsm_pool.common.files import json_files, spare_files
from hsm_pool.common.files.atomic_write import remove_durably, write_atomically
from hsm_pool.common.guids import GUID
from hsm_pool.data_directory import cloud_settings, nested_pools, node_settings
from hsm_pool.data_directory.pool_files import ADMISSION_POLICY, DirectoryRefused
from hsm_pool.data_directory.purge_protection import is_purge_protection_requested
from hsm_pool.node.cloud.extension import Extension
from hsm_pool.node.files import inventory, table

_POOLS: Final = ("hsms/", "regions/")
_DATABASES: Final = (table.DOCUMENTS, *table.DELIVERY_DATABASES)


def affected(directory: Path, name: str) -> list[Path]:
    """Return the files and directories that :func:`accept` replaces or removes."""
    path = directory / name
    if name.startswith(_POOLS):
        files = RegionFiles(directory, path.name)
        return [path, files.extension, files.record_file]
    if name == table.DOCUMENTS_KEY:
        return [path, *(directory / database for database in table.existing(directory, _DATABASES))]
    return [path]


def check(directory: Path, names: Collection[str]) -> None:
    """Raise DirectoryRefused if accepting these losses needs another file that is damaged too."""
    if table.RESOURCES in names:
        load = default_cloud_settings if cloud_settings.FILE in names else cloud_settings.load
        _find_resources(directory, load(directory).hsm_name, state.Resources())
    elif any(name.startswith(_POOLS) for name in names):
        try:
            state.read(directory / table.RESOURCES, must_exist=True)
        except state.StateUnreadable as error:
            raise DirectoryRefused(f"{error}; restore that file or accept its loss too") from None


def rank(name: str) -> tuple[bool, bool]:
    """A sort key that puts first the files that :func:`accept` reads to replace others."""
    return name != cloud_settings.FILE, name != table.RESOURCES


def accept(directory: Path, name: str) -> None:
    """Replace a file as ``Kind.loss`` describes. What is left of it is kept as ``NAME.damaged-TIME``.

    Call :func:`check` first.
    """
    path = directory / name
    if name.startswith(_POOLS):
        _give_up_pool(directory, path)
        return
    _set_aside(path)
    if name == table.RESOURCES:
        with state.Store(path).transaction() as resources:
            _find_resources(directory, cloud_settings.load(directory).hsm_name, resources)
    elif name == table.DOCUMENTS_KEY:
        for database in list(table.existing(directory, _DATABASES)):
            accept(directory, database)
        write_atomically(path, secrets.token_bytes(32))
    elif path.suffix == ".db":
        for journal in ("journal", "wal"):
            _set_aside(directory / f"{name}-{journal}")
        with closing(DocumentStore(path, secrets.token_bytes(32))) as store:
            store.get("")  # creates the empty database, which does not depend on the key
    elif name == ADMISSION_POLICY:
        _set_aside(spare_files.copies(path)[1])
    elif name == cloud_settings.FILE:
        cloud_settings.store(directory, default_cloud_settings(directory))
    inventory.forget(directory, name)


def _give_up_pool(directory: Path, pool: Path) -> None:
    """Remove the Managed HSM's extension. If ``pool`` is its primary, let the supervisor create a new one."""
    if not nested_pools.is_missing(pool):
        return  # an extension that was removed with its primary
    files = RegionFiles(directory, pool.name)
    with state.Store(directory / table.RESOURCES).transaction() as resources:
        if files.primary == directory:
            resources.first_pool_extension = None
        elif hsm := resources.hsms.get(pool.name):
            resources.hsms[pool.name] = replace(hsm, extension=None)
    for path in (files.extension, pool):
        with suppress(FileNotFoundError):  # in its own parent, it would still count as a pool
            path.rename(directory / f"{path.parent.name}-{path.name}.damaged-{time.time_ns()}")
    remove_durably(files.record_file)  # it may be damaged too
    Extension(files).delete()
    nested_pools.forget(pool)


def _set_aside(path: Path) -> None:
    with suppress(FileNotFoundError):
        path.rename(f"{path}.damaged-{time.time_ns()}")


def default_cloud_settings(directory: Path) -> cloud_settings.CloudSettings:
    """Return what replaces lost gateway settings: the defaults, with the name that the pool last had."""
    with suppress(OSError, ValueError, LookupError, TypeError):
        first = routes.read(directory / routes.FILE).first_pool
        if not first.has_any_name:
            return cloud_settings.CloudSettings(name=first.name)
    return cloud_settings.CloudSettings()


def _find_resources(directory: Path, hsm_name: str, resources: state.Resources) -> None:
    """List the pools that exist, so that the supervisor deletes no region and opens no firewall."""
    resources.first_pool_network = network_of(directory)
    resources.first_pool_purge_protection = is_purge_protection_requested(directory)
    resources.first_pool_extension = _extension(directory, hsm_name)
    for name in table.existing(directory, ["hsms/*/pool.json"]):
        pool = (directory / name).parent
        partition = node_settings.partition(pool, 0)
        identity = _read(pool / "nodes/0/pki" / cloud_identity.SETTINGS_FILE)
        resources.hsms[pool.name] = state.ManagedHsm(
            name=identity.get("hsm_name", pool.name),
            instance_id=str(uuid.uuid4()),
            group=state.FIRST_POOL_GROUP,
            location=identity.get("location", DEFAULT_LOCATION),
            created_at=int((directory / name).stat().st_mtime),
            administrators=tuple(filter(GUID.fullmatch, partition.initial_administrators)),
            retention_days=partition.recoverable_days,
            purge_protection=partition.purge_protection or is_purge_protection_requested(pool),
            written=network_of(pool),
            extension=_extension(directory, pool.name),
        )


def _extension(directory: Path, hsm_name: str) -> state.Extension | None:
    record = _read(RegionFiles(directory, hsm_name).record_file)
    if not record or record["stage"] == "deleting":
        return None
    return state.Extension(record["name"], record["id"])


def network_of(pool: Path) -> dict[str, Any]:
    """Return the network rules that a pool enforces, in the form of ``ManagedHsm.written``."""
    enforced = firewall.Firewall()
    for file in filter(os.path.lexists, spare_files.copies(pool / "policy" / firewall.FILE)):
        try:
            enforced = firewall.Firewall.from_fields(json_files.read(file, links="hard"))
            break
        except (OSError, ValueError, KeyError, TypeError):
            # The file exists only if there are rules, so deny all networks unless the other copy is intact.
            enforced = firewall.Firewall((), trusted_services=False)
    if enforced.networks is None:
        return {}
    rules = {
        "defaultAction": "Deny",
        "ipRules": [{"value": network} for network in enforced.networks],
        "bypass": "AzureServices" if enforced.trusted_services else "None",
    }
    return {"networkAcls": rules}


def _read(file: Path) -> dict[str, Any]:
    try:
        return dict(json_files.read(file))
    except FileNotFoundError:
        return {}
    except (ValueError, TypeError):
        raise DirectoryRefused(f"{file} is damaged too: restore it from a copy, or delete it") from None
