"""Data classes for a validated seed, and for the result of applying it.

A seed is a file or mapping that declares the vaults, objects and role assignments that a pool should have.

In these classes, the ``where`` field holds the entry's location in the seed for use in error messages, such
as ``seed.yaml: line 4 (vaults.kv1)``.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING, Any, Final, Literal

from hsm_pool.client.connection import Connection
from hsm_pool.common.azure.secret_properties import SecretProperties
from hsm_pool.common.keys.key_kinds import Curve, KeyOperation, KeyType
from security_domain.errors import UnreadableFile

if TYPE_CHECKING:
    from hsm_pool.cloud.deploy.deploying import Deployment

Baseline = Literal["extend", "replace", "keep"]
Action = Literal["created", "updated", "unchanged"]
PolicyMember = tuple[str, Mapping[str, Any]]
"""The id of a policy definition, and its parameter values."""
POLICY_PRESETS: Final = {"landing-zone": True, "landing-zone-audit": False}
"""Whether each preset is enforced."""


class InvalidSeed(UnreadableFile):
    """Raised if a seed file cannot be applied. The message gives the line number, never a secret value."""


class SeedWarning(UserWarning):
    """Issued if a seed file's syntax may have shortened or changed a secret. It never shows the value."""


@dataclass(frozen=True, slots=True)
class Entry:
    """The location, name, attributes and tags that a seed declares for a secret, key or certificate."""

    where: str
    vault: str
    """Empty for a key of the Managed HSM."""
    name: str
    enabled: bool
    not_before: datetime | None
    expires: datetime | None
    tags: Mapping[str, str]
    version: str = ""
    """The version ID in lowercase, or "" to let the pool generate it."""
    older_versions: tuple[Object, ...] = ()
    """If the seed lists several versions, this entry is the last, and these are the others, oldest first."""


@dataclass(frozen=True, slots=True)
class Secret:
    entry: Entry
    value: str = field(repr=False)
    properties: SecretProperties = field(default_factory=SecretProperties)


@dataclass(frozen=True, slots=True)
class Key:
    """A key that a seed declares, which is to be either generated or imported."""

    entry: Entry
    key_type: KeyType
    curve: Curve
    size_bits: int
    operations: tuple[KeyOperation, ...]
    rotation: tuple[str, str, str] | None
    """The rotation policy's time_after_create, time_before_expiry and expiry_time.

    None means that an existing policy is left unchanged.
    """
    material: bytes = field(default=b"", repr=False)
    """PKCS #8 DER, or the bytes of an oct key; empty to generate the key."""
    public_key_der: bytes = b""


@dataclass(frozen=True, slots=True)
class Certificate:
    """A certificate that is declared in a seed file, to be either issued or imported."""

    entry: Entry
    policy: Mapping[str, Any]
    """The complete policy, in Azure's JSON."""
    file: bytes = field(default=b"", repr=False)
    """An unencrypted PFX or PEM file with the private key; empty to issue a self-signed certificate."""
    leaf_der: bytes = b""
    chain_der: tuple[bytes, ...] = ()


Object = Secret | Key | Certificate


@dataclass(frozen=True, slots=True)
class Principal:
    """A principal that a seed file refers to.

    It has an ID (a GUID or client/NAME), or only a name, from which the ID is derived for each pool.
    """

    where: str
    name: str
    principal_id: str = ""
    """The principal's id. If it is empty, the id is derived from the name and the pool's id when applying."""


@dataclass(frozen=True, slots=True)
class Vault:
    """A vault's settings. A setting that is None is left unchanged if the vault already exists."""

    where: str
    name: str
    recoverable_days: int | None
    purge_protection: bool | None
    access_policies: tuple[tuple[Principal, tuple[str, ...]], ...] | None


@dataclass(frozen=True, slots=True)
class RoleAssignment:
    where: str
    principal: Principal
    role_definition_id: str
    role_name: str
    scope: str
    condition: str = ""


@dataclass(frozen=True, slots=True)
class Template:
    where: str
    deployment: Deployment


@dataclass(frozen=True, slots=True)
class PolicyAssignment:
    where: str
    name: str
    members: tuple[PolicyMember, ...]
    initiative: str
    """The name of the initiative to create, or "" to assign the only member directly."""
    enforced: bool
    scope: str = ""
    """``/vaults/NAME``, or a resource id without its subscription."""
    not_scopes: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Issuer:
    """An external token issuer that federated credentials can trust, and its JSON Web Keys."""

    where: str
    url: str
    keys: tuple[Mapping[str, Any], ...]


@dataclass(frozen=True, slots=True)
class ExtendedRegion:
    where: str
    name: str


@dataclass(frozen=True, slots=True)
class Seed:
    """A validated seed, including the contents of any files that it refers to."""

    vaults: tuple[Vault, ...]
    objects: tuple[Object, ...]
    principals: tuple[Principal, ...]
    role_assignments: tuple[RoleAssignment, ...]
    warnings: tuple[str, ...] = ()
    """Messages about secret values that may differ from what the user typed."""
    templates: tuple[Template, ...] = ()
    policies: tuple[PolicyAssignment, ...] = ()
    issuers: tuple[Issuer, ...] = ()
    extended_region: ExtendedRegion | None = None


@dataclass(frozen=True, slots=True)
class BaselineNames:
    """What a seed adds to the pool's baseline, in the forms that the SetBaseline call takes."""

    vaults: list[str] = field(default_factory=list)
    objects: list[str] = field(default_factory=list)
    grants: list[tuple[str, str, str]] = field(default_factory=list)
    role_definitions: list[str] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class Change:
    """Says whether one entry of a seed was created, updated or unchanged."""

    kind: Literal[
        "vault",
        "secret",
        "key",
        "certificate",
        "role assignment",
        "deployment",
        "policy assignment",
        "issuer",
        "region",
    ]
    name: str
    action: Action


@dataclass(frozen=True, slots=True)
class Applied:
    """The result of applying a seed."""

    changes: tuple[Change, ...]
    principals: Mapping[str, str]
    """The id of each principal that the seed declares, by name."""
    outputs: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    """The output values of each deployment, by its name."""
    warnings: tuple[str, ...] = ()
    """The warnings of the templates that were deployed, and about objects that violate a policy."""

    @property
    def changed(self) -> bool:
        """Whether any entry was created or updated."""
        return any(change.action != "unchanged" for change in self.changes)


def default_administrators(connection: Connection) -> list[str]:
    """Return the principals that get full access to a new vault: the pool's built-in application clients."""
    azure = [connection.rest.client_id] if connection.rest else []
    return [*(f"client/{name}" for name in connection.clients if name != "administrator"), *azure]
