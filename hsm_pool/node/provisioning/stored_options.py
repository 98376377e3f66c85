"""Applies ``mhsm up`` options to an existing pool, and rejects changes to options fixed at creation.

Settings files are read at each start, so a changed option takes effect at the next start.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Collection
from dataclasses import asdict
from pathlib import Path
from typing import Any, Final

from hsm_pool.common.azure.strictness import Strictness
from hsm_pool.common.settings import FirmwareSettings
from hsm_pool.data_directory import node_settings
from hsm_pool.data_directory.node_settings import Content
from hsm_pool.data_directory.pool_files import local_nodes, pool_settings
from hsm_pool.identity.issuer_key_cache import POOL_FIELD
from hsm_pool.node.provisioning.layout import ExternalIssuer, NewPool
from hsm_pool.node.provisioning.pool_firmware import ROOT_FILE
from hsm_pool.partition.firmware.locations import FIRST_ROOT

_ALSO_NESTED: Final = {
    "etcd_binary": node_settings.AGENT_FILE,
    "strict": node_settings.PARTITION_FILE,
    "strict_except": node_settings.PARTITION_FILE,
}
"""The options that also apply to nested pools, each with the file that stores it."""


class ImmutableOption(Exception):
    """An option conflicts with a setting that was fixed when the pool was created."""

    def __init__(self, option: str, conflict: str) -> None:
        super().__init__(f"{option}: {conflict}; create a new pool to change that")


def changed_files(
    directory: Path, wanted: NewPool, explicit: Collection[str], nested: Collection[Path] = ()
) -> dict[Path, Content]:
    """Return the new content of each settings file that the ``mhsm up`` options in ``wanted`` change.

    ``explicit`` names the fields of ``wanted`` that the user specified. All others are left unchanged.
    ``nested`` has the directories of additional Managed HSMs and regions, to which ``--etcd`` and the
    strict mode also apply.

    Raises:
        ImmutableOption: An option differs from a setting that cannot be changed.
        OSError: A settings file cannot be read.
    """
    stored = _Stored(directory)
    for name in {_ALSO_NESTED[option] for option in explicit if option in _ALSO_NESTED}:
        for pool in nested:
            for file in pool.glob(f"nodes/*/{name}"):
                stored.files[file] = node_settings.read(file)
    before = copy.deepcopy(stored.files)
    for name in explicit:
        if name in _FIXED:
            option, how, value_of = _FIXED[name]
            current = value_of(stored)
            if current != getattr(wanted, name):
                phrase = "with it" if current is True else how.format(current)
                raise ImmutableOption(option, f"this pool was created {phrase}")
        elif name in _CHANGES:
            _CHANGES[name](stored, wanted)
    return {path: content for path, content in stored.files.items() if content != before[path]}


class _Stored:
    """The raw JSON content of a pool's settings files."""

    def __init__(self, directory: Path) -> None:
        self.pool = pool_settings(directory)
        agents = [node_settings.agent_file(directory, index) for index in local_nodes(self.pool)]
        partitions = [node_settings.partition_file(directory, index) for index in local_nodes(self.pool)]
        self.files = {directory / "pool.json": self.pool}
        self.files |= {file: node_settings.read(file) for file in (*agents, *partitions)}
        self.agents = [self.files[file] for file in agents]
        self.partitions = [self.files[file] for file in partitions]
        self.has_own_issuer = (directory / "token-issuer" / "token-issuer.json").is_file()


_FIXED: Final[dict[str, tuple[str, str, Callable[[_Stored], Any]]]] = {
    "attended": ("--attended", "unattended", lambda stored: stored.pool["attended"]),
    "testing": ("--testing", "without it", lambda stored: stored.partitions[0].get("testing", False)),
    "recoverable_days": (
        "--recoverable-days",
        "with {}",
        lambda stored: stored.partitions[0]["recoverable_days"],
    ),
    "pool_id": ("--tenant-id", "with another", lambda stored: stored.pool["pool_id"]),
    "keys_max": ("--keys-max", "with {}", lambda stored: stored.partitions[0]["keys_max"]),
    "versions_per_key_max": (
        "--versions-per-key-max",
        "with {}",
        lambda stored: stored.partitions[0]["versions_per_key_max"],
    ),
}
"""For each fixed field: its option, a phrase for the error message, and a getter for the stored value."""


def _etcd(stored: _Stored, wanted: NewPool) -> None:
    for file, agent in stored.files.items():
        if file.name != node_settings.AGENT_FILE:
            continue
        if agent["store_member"] is None:
            raise ImmutableOption("--etcd", "this pool was created with an external store")
        agent["store_member"]["binary"] = wanted.etcd_binary


def _external_store(stored: _Stored, wanted: NewPool) -> None:
    store = wanted.external_store
    assert store
    for agent, partition in zip(stored.agents, stored.partitions, strict=True):
        if agent["store_member"] is not None:
            raise ImmutableOption("--external-store", "this pool was created with its own etcd members")
        files = {name: getattr(store, name) for name in ("certificate_file", "key_file", "ca_file")}
        partition["store"].update(endpoints=list(store.endpoints), identity=files)


def _firmware_repository(stored: _Stored, wanted: NewPool) -> None:
    """Add a firmware repository, whose root the caller must pin, or update the stored path of one.

    The partitions verify a repository at a new path against the root that they already trust.
    """
    assert wanted.firmware_repository
    repository = str(wanted.firmware_repository.resolve())
    for agent, partition in zip(stored.agents, stored.partitions, strict=True):
        root = Path(agent["data_directory"], ROOT_FILE)
        for settings in (agent, partition):
            firmware = settings["firmware"] or asdict(
                FirmwareSettings(repository, str(root), str(root.parent))
            )
            if Path(firmware["root_file"]) == Path(firmware["repository"], FIRST_ROOT):
                raise ImmutableOption("--firmware-repository", "this pool has a development repository")
            settings["firmware"] = firmware | {"repository": repository}


def _audit_failure(stored: _Stored, wanted: NewPool) -> None:
    for partition in stored.partitions:
        partition["audit_failure"] = wanted.audit_failure


def _traces(stored: _Stored, wanted: NewPool) -> None:
    for partition in stored.partitions:
        partition["traces"] = asdict(wanted.traces) if wanted.traces else None


def _external_key_manager(stored: _Stored, wanted: NewPool) -> None:
    for partition in stored.partitions:
        partition["external_key_manager"] = wanted.external_key_manager


def _strict(stored: _Stored, wanted: NewPool) -> None:
    choice = Strictness(wanted.strict, wanted.strict_except)
    for file, partition in stored.files.items():
        if file.name == node_settings.PARTITION_FILE:
            fields = choice.stored(testing=partition.get("testing", False))
            partition.update(fields, strict_except=list(fields["strict_except"]))


def _attestation_authorities(stored: _Stored, wanted: NewPool) -> None:
    chosen = [asdict(authority) for authority in wanted.attestation_authorities]
    for partition in stored.partitions:
        known = partition["attestation_authorities"]
        partition["attestation_authorities"] = chosen + (known[-1:] if stored.has_own_issuer else [])


def _first_user_id(stored: _Stored, wanted: NewPool) -> None:
    """Update the stored first Unix user id. The pool's processes run as consecutive ids starting there.

    File ownership does not have to be changed here, because the supervisor sets it at each start.
    """
    stored.pool["first_user_id"] = wanted.first_user_id


def _administrators(stored: _Stored, wanted: NewPool) -> None:
    if not set(wanted.administrators) <= set(stored.partitions[0]["initial_administrators"]):
        raise ImmutableOption(
            "--administrator",
            "this pool was created with different initial administrators (to add one, use 'mhsm role')",
        )


def _tokens(stored: _Stored, wanted: NewPool) -> None:
    """Update where the token issuer's public keys are loaded from.

    The token issuer and the token audience cannot be changed after the pool is created.
    """
    known = stored.partitions[0]["tokens"]
    current = "none" if known is None else "development" if stored.has_own_issuer else known["issuer"]
    conflict = ImmutableOption("--token-issuer", f"this pool was created with {current} as its token issuer")
    own = wanted.tokens
    if not isinstance(own, ExternalIssuer):
        if current != (own or "none"):
            raise conflict
        return
    if (
        stored.has_own_issuer
        or known is None
        or (known["issuer"], known["audience"]) != (own.issuer, own.audience)
    ):
        raise conflict
    if source := own.key_source():
        stored.pool[POOL_FIELD] = asdict(source)
    else:
        stored.pool.pop(POOL_FIELD, None)
    for partition in stored.partitions:
        # Stored paths stay relative to where the pool was created, even if it was moved (moved_directory.py).
        created_in = Path(partition["data_directory"]).parents[2]
        tokens = own.settings(partition["tokens"]["endpoint"], created_in)
        partition["tokens"].update(keys=tokens.keys, keys_ca_file=tokens.keys_ca_file)


_CHANGES: Final[dict[str, Callable[[_Stored, NewPool], None]]] = {
    "etcd_binary": _etcd,
    "external_store": _external_store,
    "firmware_repository": _firmware_repository,
    "audit_failure": _audit_failure,
    "traces": _traces,
    "strict": _strict,
    "strict_except": _strict,
    "external_key_manager": _external_key_manager,
    "attestation_authorities": _attestation_authorities,
    "first_user_id": _first_user_id,
    "administrators": _administrators,
    "tokens": _tokens,
}
