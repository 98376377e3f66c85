"""Converts key names between command-line arguments and resource names, and prints keys."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from hsm_pool.cli.common.options import CommonOptions
from hsm_pool.cli.common.output import is_unreadable
from hsm_pool.common.keys import algorithms
from hsm_pool.common.keys.key_kinds import Curve, KeyOperation, KeyType

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from mhsm.keys.v1 import keys_pb2

TYPES = {f"{key_type.azure_name}{suffix}": key_type for suffix in ("", "-HSM") for key_type in KeyType}
"""The accepted names of each key type. All keys are HSM-protected, so the -HSM suffix makes no difference."""
CURVES = {curve.azure_name: curve for curve in Curve if curve is not Curve.NONE}
OPERATIONS = {operation.azure_name: operation for operation in KeyOperation}


def resource(name: str, vault: str = "") -> str:
    """Return keys/NAME or vaults/VAULT/keys/NAME. A full resource name is returned unchanged."""
    if name.startswith("vaults/") and name.count("/") > 2:  # otherwise it is a key named "vaults"
        return name
    key = name if name.startswith("keys/") else f"keys/{name}"
    return f"vaults/{vault}/{key}" if vault else key


def argument(key_name: str, vault: str) -> str:
    """Convert a key's resource name to a command-line argument. This is the inverse of :func:`resource`."""
    return key_name.removeprefix(resource("", vault))


def as_dict(message: Message) -> dict[str, Any]:
    from google.protobuf.json_format import MessageToDict

    converted: dict[str, Any] = MessageToDict(message)
    return converted


def _kind(key: keys_pb2.Key) -> str:
    return algorithms.kind(KeyType(key.key_type), Curve(key.curve), key.size_bits)


def _operations(key: keys_pb2.Key) -> list[str]:
    return [KeyOperation(operation).azure_name for operation in key.key_operations]


def _state(attributes: keys_pb2.KeyAttributes) -> str:
    """Return "enabled", "disabled", "not valid yet" or "expired", according to this machine's clock."""
    if not attributes.enabled:
        return "disabled"
    if attributes.HasField("not_before") and datetime.now(UTC) < attributes.not_before.ToDatetime(UTC):
        return "not valid yet"
    return "expired" if has_expired(attributes) else "enabled"


def has_expired(attributes: keys_pb2.KeyAttributes) -> bool:
    """Return whether a key version has expired, by this machine's clock."""
    return attributes.HasField("expires") and attributes.expires.ToDatetime(UTC) <= datetime.now(UTC)


def show_key(key: keys_pb2.Key, common: CommonOptions, text: str, next_steps: str) -> None:
    attributes = key.attributes
    content: dict[str, Any] = {"key": as_dict(key)}
    lines = [text] if text else [key.name]
    lines.append(f"  {_kind(key)}, {_state(attributes)}")
    lines.append("  " + ", ".join(_operations(key)))
    if attributes.HasField("not_before"):
        lines.append(f"  not before {attributes.not_before.ToJsonString()}")
    if attributes.HasField("expires"):
        lines.append(f"  expires {attributes.expires.ToJsonString()}")
    if key.HasField("release_policy"):
        policy = "immutable" if key.release_policy.immutable else "replaceable"
        lines.append(
            f"  {'exportable' if attributes.exportable else 'not exportable'}, {policy} release policy"
        )
        content["release_policy"] = json.loads(key.release_policy.data)
        lines.append(f"  {json.dumps(content['release_policy'])}")
    lines.extend(f"  {name}={value}" for name, value in sorted(key.tags.items()))
    common.report(content, text=lines, next_steps=next_steps)


def show_deleted_key(deleted: keys_pb2.DeletedKey, common: CommonOptions, next_steps: str) -> None:
    common.report(
        {"deleted_key": as_dict(deleted)},
        text=f"{deleted.key.name} is soft-deleted; it will be purged at "
        f"{deleted.scheduled_purge_time.ToJsonString()}",
        next_steps=next_steps,
    )


def _row(key: keys_pb2.Key) -> tuple[str, ...]:
    if is_unreadable(key):
        return key.name, "-", "unreadable", "-", "-"
    created = key.attributes.created.ToJsonString()
    return key.name, _kind(key), _state(key.attributes), " ".join(_operations(key)), created


def show_keys(keys: list[keys_pb2.Key], common: CommonOptions) -> None:
    rows = [_row(entry) for entry in keys]
    titles = ("name", "kind", "state", "operations", "created")
    common.report_table({"keys": [as_dict(entry) for entry in keys]}, titles, rows)
