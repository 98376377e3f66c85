"""Converts audit records to the ``AuditEvent`` records of Azure Monitor.

Sources: Azure Key Vault, "Key Vault logging" and "Managed HSM logging"; Azure Monitor, "Resource logs".
"""

from __future__ import annotations

import http.client
import json
import uuid
from collections import OrderedDict
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final
from urllib.parse import parse_qsl

from hsm_pool import limits
from hsm_pool.common.audit.audit_record import TOKEN_PREFIX, AuditRecord
from hsm_pool.common.azure import azure_hosts
from hsm_pool.errors import ExternalKeyManagerRefused, ExternalKeyManagerUnavailable

CONTAINER: Final = "insights-logs-auditevent"
_COLLECTIONS: Final = ("keys", "secrets", "certificates")
_EXTERNAL_FAILURES: Final = (ExternalKeyManagerRefused.reason, ExternalKeyManagerUnavailable.reason)
_NOT_NAMES: Final = ("restore", "contacts", "issuers")


@dataclass(frozen=True, slots=True)
class Resource:
    """A vault or Managed HSM. ``rbac`` applies only to a vault, and ``sku`` only to a Managed HSM."""

    id: str
    tenant_id: str
    rbac: bool = True
    sku: str = "Standard_B1"

    @classmethod
    def from_document(cls, document: Mapping[str, Any], tenant_id: str) -> Resource:
        rbac = document.get("properties", {}).get("enableRbacAuthorization") is not False
        return cls(document["id"], tenant_id, rbac, document.get("sku", {}).get("name") or "Standard_B1")

    @property
    def name(self) -> str:
        return self.id.rpartition("/")[2]

    @property
    def group(self) -> str:
        return self.id.split("/")[4]

    @property
    def vault(self) -> str:
        """The lowercase name of a vault, or "" for a Managed HSM."""
        return self.name.lower() if self.id.lower().split("/")[-2] == "vaults" else ""


class SeenWrites:
    """Recognizes the copies of a write's record, which is in the log of every partition."""

    def __init__(self) -> None:
        self._seen: OrderedDict[int, None] = OrderedDict()

    def is_copy(self, record: AuditRecord) -> bool:
        """Return whether an equal record was recently passed to this method."""
        if not record.is_replicated:
            return False
        key = hash((record.correlation_id, repr(record.properties)))
        if key in self._seen:
            return True
        self._seen[key] = None
        if len(self._seen) > limits.DIAGNOSTIC_WRITES_REMEMBERED:
            self._seen.popitem(last=False)
        return False


def blob_name(resource: Resource, received: datetime) -> str:
    return f"resourceId={resource.id.upper()}/{received:y=%Y/m=%m/d=%d/h=%H}/m=00/PT1H.json"


def to_lines(record: AuditRecord, resource: Resource) -> list[str]:
    """Return a line for each of the operation's calls to an external key manager, and then its own."""
    line = to_line(record, resource)
    if not record.external_calls:
        return [line]
    last_call = json.loads(line) | {"operationName": "EkmProxyOperation"}
    succeeded = last_call | {"resultType": "Success", "httpStatusCode": http.client.OK}
    succeeded.pop("resultDescription", None)
    if record.reason not in _EXTERNAL_FAILURES:
        last_call = succeeded
    return [*[json.dumps(succeeded)] * (record.external_calls - 1), json.dumps(last_call), line]


def to_line(record: AuditRecord, resource: Resource) -> str:
    """Return a record in the resource's schema, as one line of ASCII JSON without a newline."""
    status = record.status
    if status == http.client.OK:
        status = record.traits.success_status
    query = record.uri.partition("?")[2]
    common = {
        "time": record.time,
        "category": "AuditEvent",
        "operationName": record.traits.diagnostic_name or record.operation,
        "operationVersion": dict(parse_qsl(query)).get("api-version", ""),
        "resourceId": resource.id.upper(),
        "correlationId": str(uuid.UUID(record.correlation_id)),
        "callerIpAddress": record.address,
    }
    if record.reason:
        common["resultDescription"] = record.reason
    own_fields = _vault_fields if resource.vault else _hsm_fields
    return json.dumps(common | own_fields(record, resource, status))


def _vault_fields(record: AuditRecord, resource: Resource, status: int) -> dict[str, Any]:
    decision = "isRbacAuthorized" if resource.rbac else "isAccessPolicyMatch"
    properties = {
        "clientInfo": record.user_agent,
        "httpStatusCode": status,
        "requestUri": record.uri,
        decision: record.denied_by_firewall or not record.is_denial,  # the firewall is checked last
    }
    if record.denied_by_firewall:
        properties["isAddressAuthorized"] = False
    if path := _object_path(record):
        properties["id"] = f"https://{resource.vault}.{azure_hosts.VAULT_DOMAIN}/{path}"
    return {
        "time": record.time.replace("Z", "0000Z"),
        # Azure reports a request that it rejects with a 4xx status as a success.
        "resultType": "Success" if status < http.client.INTERNAL_SERVER_ERROR else "Failed",
        "resultSignature": http.client.responses.get(status, ""),
        "durationMs": str(record.duration_ms),
        "identity": {"claim": {"oid": _principal(record), "appid": record.application_id}},
        "properties": properties,
    }


def _hsm_fields(record: AuditRecord, resource: Resource, status: int) -> dict[str, Any]:
    claim = {
        "appid": record.application_id,
        "http_schemas_microsoft_com_identity": {"claims": {"objectidentifier": _principal(record)}},
    }
    family = resource.sku.rpartition("_")[2][:1]
    return {
        "TenantId": resource.tenant_id,
        "resultType": "Success" if record.succeeded else "Failed",
        "properties": {"PoolType": "M-HSM", "sku_Family": family, "sku_Name": resource.sku},
        "durationMs": record.duration_ms,
        "identity": json.dumps({"claim": claim}, separators=(",", ":")),
        "clientInfo": record.user_agent,
        "subnetId": "(unknown)",
        "httpStatusCode": status,
        "PoolName": resource.name,
        "requestUri": record.uri.partition("?")[0],
        "resourceGroup": resource.group,
        "resourceProvider": "MICROSOFT.KEYVAULT",
        "resource": resource.name,
        "resourceType": "managedHSMs",
    }


def _principal(record: AuditRecord) -> str:
    """Return the object id of a caller with a token, or the URI in its client certificate."""
    return record.identity.removeprefix(TOKEN_PREFIX)


def _object_path(record: AuditRecord) -> str:
    """Return the path of the object that a request addressed, or "" if there is none."""
    if not record.object_id:  # it may have been denied before it was parsed
        segments = record.uri.partition("?")[0].rstrip("/").split("/")[3:5]
        has_object = len(segments) == 2 and segments[0].removeprefix("deleted") in _COLLECTIONS
        return "/".join(segments) if has_object and segments[1] not in _NOT_NAMES else ""
    path = record.object_id.partition("/")[2]
    if record.traits.on_deleted:
        path = f"deleted{path}"
    # Azure names the version if the URI does, and always for the value of a secret.
    if record.operation == "SecretGet" or not record.uri or record.version in record.uri:
        path = f"{path}/{record.version}"
    return path.rstrip("/")
