"""Reads one record of the audit log. ``hsm_pool.partition.audit.record`` writes it."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any, Final

import orjson

from hsm_pool.common.audit import audited_operations, run_tags
from hsm_pool.errors import PermissionDenied

TOKEN_PREFIX: Final = "token/"  # noqa: S105
"""The start of the identity of a caller with a bearer token."""
_TIME: Final = re.compile(r"[12]\d{3}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z", re.ASCII)
_CORRELATION_ID: Final = re.compile("[0-9a-f]{32}")
_REQUIRED: Final = frozenset(
    {"correlationId", "identity", "operationName", "properties", "resultSignature", "resultType", "time"}
)
_FIELD_TYPES: Final = {
    **dict.fromkeys((*_REQUIRED, "callerIpAddress", "resultDescription"), str),
    **dict.fromkeys(("durationMs", "httpStatusCode"), int),
    "properties": dict,
}
_PROPERTY_TYPES: Final = {
    **dict.fromkeys(("keyName", "keyVersion", "vault", "requestUri", "injectedEffect", "runs"), str),
    **dict.fromkeys(("partition", "sequence", "transactionRecords", "items"), int),
    **dict.fromkeys(("throttlingUnits", "externalCalls", "lostRecords"), int),
    **dict.fromkeys(("checkedActions", "checkedScopes"), list),
}


class AuditRecord:
    """A typed view of a record of any release. Text that the record lacks is "".

    Most fields are read on demand, because a report examines a few fields of up to a million records.

    Raises:
        KeyError: The document has no operation name or time.
    """

    __slots__ = ("document", "operation", "properties", "time", "traits")

    def __init__(self, document: Mapping[str, Any]) -> None:
        self.document = document
        self.operation: str = document["operationName"]
        self.time: str = document["time"]
        self.properties: Mapping[str, Any] = document.get("properties", {})
        self.traits = audited_operations.TRAITS.get(self.operation, audited_operations.UNKNOWN)

    @classmethod
    def parse(cls, line: str | bytes) -> AuditRecord:
        """Raise ValueError if the record is damaged. Only verification detects a plausible wrong value."""
        document = orjson.loads(line)
        _validate(document)
        return cls(document)

    @classmethod
    def parse_or_none(cls, line: str | bytes) -> AuditRecord | None:
        try:
            return cls.parse(line)
        except ValueError:
            return None

    # -- the caller ----------------------------------------------------------------------

    @property
    def caller(self) -> str:
        """token/ID, or the path of the caller's certificate URI, such as client/NAME or partition/0."""
        identity: str = self.document.get("identity", "")
        return identity.partition("//")[2].partition("/")[2] or identity

    @property
    def has_token(self) -> bool:
        return self.caller.startswith(TOKEN_PREFIX)

    @property
    def principal(self) -> str:
        """The object id in the caller's token, or client/NAME; "" if the caller is a part of the pool."""
        caller = self.caller
        if caller.startswith((TOKEN_PREFIX, "client/")):
            return caller.removeprefix(TOKEN_PREFIX)
        return ""

    @property
    def identity(self) -> str:
        return str(self.document.get("identity", ""))

    @property
    def address(self) -> str:
        return str(self.document.get("callerIpAddress", ""))

    @property
    def application_id(self) -> str:
        return str(self.properties.get("appid", ""))

    @property
    def user_agent(self) -> str:
        return str(self.properties.get("clientInfo", ""))

    def may_belong_to(self, run_id: str) -> bool:
        """Return whether the request lacks the tag of another ``mhsm run``; always True for ""."""
        if not run_id:
            return True
        return run_tags.may_belong(self.properties.get("runs") or run_tags.parse(self.user_agent), run_id)

    # -- the request ---------------------------------------------------------------------

    @property
    def correlation_id(self) -> str:
        return str(self.document["correlationId"])

    @property
    def partition(self) -> int:
        """The partition that served the request."""
        return int(self.properties["partition"])

    @property
    def is_replicated(self) -> bool:
        """Whether this is a committed write, whose record is in the log of every partition."""
        return "sequence" in self.properties

    @property
    def uri(self) -> str:
        """The URI of a REST request."""
        return str(self.properties.get("requestUri", ""))

    @property
    def object_id(self) -> str:
        """NAME for a key of the Managed HSM, or VAULT/COLLECTION/NAME."""
        return str(self.properties.get("keyName", ""))

    @property
    def version(self) -> str:
        return str(self.properties.get("keyVersion", ""))

    @property
    def vault(self) -> str:
        """The vault that the request addressed, or that holds its object."""
        vault, slash, _ = self.object_id.partition("/")
        if slash:
            return vault
        return str(self.properties.get("vault", ""))

    @property
    def algorithm(self) -> str:
        return str(self.properties.get("algorithm", ""))

    @property
    def role_id(self) -> str:
        """The GUID of the role assignment, or else of the role definition, that the request changed."""
        return str(self.properties.get("roleAssignment") or self.properties.get("roleDefinitionId", ""))

    @property
    def role_scope(self) -> str:
        """The scope of the role assignment that the request changed."""
        return str(self.properties.get("scope", ""))

    @property
    def management_action(self) -> str:
        """The action of a Resource Manager request, which has no data action."""
        return str(self.properties.get("managementAction", ""))

    @property
    def checked_actions(self) -> Sequence[str]:
        """The data action that the request needed, or its alternatives if it ended before it was parsed."""
        actions: Sequence[str] = self.properties.get("checkedActions", ())
        return actions

    @property
    def checked_scopes(self) -> Sequence[str]:
        scopes: Sequence[str] = self.properties.get("checkedScopes", ())
        return scopes

    @property
    def items(self) -> int:
        """The size of a batch, or 1."""
        return int(self.properties.get("items", 1))

    @property
    def throttling_units(self) -> int:
        """What each item counts against its vault's rate limit."""
        return int(self.properties.get("throttlingUnits", 1))

    @property
    def external_calls(self) -> int:
        """The number of requests that the operation sent to an external key manager."""
        return int(self.properties.get("externalCalls", 0))

    @property
    def lost_records(self) -> int:
        """The number of records that could not be written just before this one."""
        return int(self.properties.get("lostRecords", 0))

    # -- the result ----------------------------------------------------------------------

    @property
    def code(self) -> str:
        """The name of the gRPC status."""
        return str(self.document["resultSignature"])

    @property
    def reason(self) -> str:
        return str(self.document.get("resultDescription", ""))

    @property
    def succeeded(self) -> bool:
        return self.code == "OK"

    @property
    def is_denial(self) -> bool:
        """Whether roles, an access policy or a firewall denied the request.

        The status does not tell, because a disabled secret and Azure Policy also give PERMISSION_DENIED.
        """
        if "status=403" in self.properties.get("injectedEffect", ""):
            return False
        return self.reason == PermissionDenied.reason

    @property
    def denied_by_firewall(self) -> bool:
        """Whether the network rules of a vault or Managed HSM denied the request."""
        return self.properties.get("deniedBy") == "firewall"

    @property
    def denied_by_hsm_firewall(self) -> bool:
        """A Managed HSM checks its network rules before any action; a vault checks them afterwards."""
        return self.denied_by_firewall and not self.checked_actions

    @property
    def status(self) -> int:
        """The HTTP status: 200 for every success, and for a partition's own records, which have none."""
        return int(self.document.get("httpStatusCode", 200))

    @property
    def duration_ms(self) -> int:
        return int(self.document.get("durationMs", 0))


def _validate(document: Any) -> None:
    # Check no text that a caller chooses, or a caller could make its own records unreadable.
    if not isinstance(document, dict) or not document.keys() >= _REQUIRED:
        raise ValueError("an audit record must be a JSON object with all required fields")
    _validate_types(document, _FIELD_TYPES)
    _validate_types(document["properties"], _PROPERTY_TYPES)
    if "partition" not in document["properties"]:
        raise ValueError("properties must have a partition")
    if not _CORRELATION_ID.fullmatch(document["correlationId"]):
        raise ValueError("correlationId must be 32 hexadecimal digits")
    if not _TIME.fullmatch(document["time"]):
        raise ValueError("time must be ISO 8601 in UTC")
    datetime.fromisoformat(document["time"])


def _validate_types(fields: Mapping[str, Any], types: Mapping[str, type]) -> None:
    for name, value in fields.items():
        found = type(value)
        if types.get(name, found) is not found:
            raise ValueError(f"{name} must be of type {types[name].__name__}")
        if found is list and name in types:
            for item in value:
                if not isinstance(item, str):
                    raise ValueError(f"{name} must contain only strings")
