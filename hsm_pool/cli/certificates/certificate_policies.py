"""Builds a certificate policy from command-line options and from an optional JSON policy file."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import click

from hsm_pool.cli.common.any_case import AnyCase
from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.input_files import errors_for_file, read_value
from hsm_pool.cli.common.options import EXISTING_FILE, collect, combine
from hsm_pool.common.azure.request_schema import Fields
from hsm_pool.common.network.addresses import is_ip_address
from hsm_pool.partition.core.certificates.certificate_policy_fields import (
    AZ_NAMES,
    POLICY,
    unknown_fields,
)

_FILE_BYTES_MAX: Final = 256 * 1024
_KEY_TYPES: Final[Mapping[str, Mapping[str, Any]]] = {
    "RSA": {"kty": "RSA"},
    "EC": {"kty": "EC"},
    **{f"RSA-{size}": {"kty": "RSA", "key_size": size} for size in (2048, 3072, 4096)},
    **{curve: {"kty": "EC", "crv": curve} for curve in ("P-256", "P-384", "P-521")},
}
_COMMON_NAME_LENGTH_MAX: Final = 64
"""RFC 5280, ub-common-name. Longer host names appear only as subject alternative names."""
_UNKNOWN_SHOWN_MAX: Final = 10
_POLICY_FIELDS: Final = {
    "issuer",
    "key_props",
    "secret_props",
    "x509_props",
    "lifetime_actions",
    "platformManaged",
}

file_option = click.option(
    "--policy",
    "policy_file",
    type=EXISTING_FILE,
    help="JSON file with an issuance policy, as printed by mhsm certificate policy or the Azure CLI.",
)


@dataclass(frozen=True, slots=True)
class PolicyOptions:
    subject: str | None = None
    dns_names: Sequence[str] = ()
    valid_months: int | None = None
    issuer: str | None = None
    key_type: str | None = None
    policy_file: Path | None = None


policy_options = combine(
    click.option(
        "--subject",
        help="Subject name, such as CN=www.example.com. By default, the first --dns-name is the common name.",
    ),
    click.option(
        "--dns-name",
        "dns_names",
        multiple=True,
        help="Host name or address of a server; repeat it or separate names with commas.",
    ),
    click.option(
        "--valid-months",
        type=click.IntRange(1),
        metavar="MONTHS",
        help="Validity period of the certificate; 12 months by default.",
    ),
    click.option(
        "--issuer",
        help="Issuer of the certificate: Self, Unknown (an external CA), or a name from mhsm "
        "certificate issuer list.",
    ),
    click.option(
        "--key-type",
        type=AnyCase(list(_KEY_TYPES)),
        metavar="TYPE",
        help=f"One of {', '.join(_KEY_TYPES)}; by default RSA, of 2048 bits.",
    ),
    file_option,
    collect("issuance", PolicyOptions),
)


def build_policy(options: PolicyOptions, *, new: bool) -> dict[str, Any] | None:
    """Build a certificate policy from the command's options and the --policy file.

    If ``new`` is true, the policy gets a default subject and issuer. Return None if the user gave neither a
    policy option nor a file.
    """
    file = options.policy_file
    policy = read_policy(file) if file else {}
    dns_names = [name.strip() for value in options.dns_names for name in value.split(",")]
    if not all(dns_names):
        raise click.BadParameter("a name must not be empty", param_hint="--dns-name")
    overrides = {
        "issuer": {"name": options.issuer} if options.issuer else {},
        "key_props": _KEY_TYPES[options.key_type] if options.key_type else {},
        "x509_props": _x509_props(options, dns_names, _object(policy, "x509_props"), new=new),
    }
    if not file and not any(overrides.values()):
        return None
    if new and not file and not options.subject and not options.dns_names:
        raise click.UsageError(
            "--dns-name or --subject is needed for a new policy; "
            "to change single fields of the current policy, use mhsm certificate set-policy"
        )
    if new and not file:
        overrides["issuer"] = overrides["issuer"] or {"name": "Self"}
    for name, fields in overrides.items():
        if fields:
            before = _object(policy, name)
            policy[name] = with_key_type(before, fields) if name == "key_props" else {**before, **fields}
    x509 = _object(policy, "x509_props")
    if new and dns_names and not x509.get("subject") and len(dns_names[0]) <= _COMMON_NAME_LENGTH_MAX:
        policy["x509_props"] = {**x509, "subject": f"CN={dns_names[0]}"}
    return policy


def with_key_type(key_props: Mapping[str, Any], key_type: Mapping[str, Any]) -> dict[str, Any]:
    """Return a certificate policy's key properties, updated with the type that --key-type selects.

    If the type in ``key_props`` ends in -HSM, that suffix is also added to the new type. The old key size or
    curve is kept only if the key type stays the same and ``key_type`` specifies neither a size nor a curve.
    """
    family, _, suffix = str(key_props.get("kty")).upper().partition("-")
    keeps_size = family == key_type["kty"] and not {"key_size", "crv"} & set(key_type)
    retained = {
        name: value for name, value in key_props.items() if keeps_size or name not in {"key_size", "crv"}
    }
    return {**retained, **key_type, "kty": key_type["kty"] + ("-HSM" if suffix == "HSM" else "")}


def read_policy(file: Path) -> dict[str, Any]:
    """Read a policy file and convert its field names to those of the REST API."""
    with errors_for_file(file):
        policy = _normalize_names(read_value(file, _FILE_BYTES_MAX), POLICY)
    if not isinstance(policy, dict) or _POLICY_FIELDS.isdisjoint(policy):
        fail(
            f"{file} is not a policy: it has none of {', '.join(sorted(_POLICY_FIELDS))}",
            "mhsm certificate policy --help",
        )
    if unknown := list(dict.fromkeys(unknown_fields(policy))):
        more = ", ..." if len(unknown) > _UNKNOWN_SHOWN_MAX else ""
        fail(
            f"{file} has unknown policy fields: {', '.join(unknown[:_UNKNOWN_SHOWN_MAX])}{more}",
            "correct or remove them; mhsm certificate policy NAME prints a valid policy",
        )
    return policy


def _object(document: Mapping[str, Any], name: str) -> Mapping[str, Any]:
    """Return a field of a policy file, or {} if it is missing. Exit if it is not a JSON object."""
    value = document.get(name)
    if value is not None and not isinstance(value, dict):
        fail(f"{name} in the policy file must be an object")
    return value or {}


def _x509_props(
    options: PolicyOptions, dns_names: list[str], file_props: Mapping[str, Any], *, new: bool
) -> dict[str, Any]:
    props: dict[str, Any] = {}
    if options.subject is not None:
        props["subject"] = options.subject
    if options.valid_months:
        props["validity_months"] = options.valid_months
    if dns_names:
        # The option replaces host names and addresses; email addresses, UPNs and URIs stay.
        sans = {
            **_object(file_props, "sans"),
            "dns_names": [name for name in dns_names if not is_ip_address(name)],
            "ipAddresses": [name for name in dns_names if is_ip_address(name)],
        }
        props["sans"] = {kind: names for kind, names in sans.items() if names or not new}
    return props


def _normalize_names(value: Any, fields: Fields) -> Any:
    """Convert the Azure CLI's policy field names, in camelCase or snake_case, to those of the REST API."""
    if not fields:
        return value
    if isinstance(value, list):
        return [_normalize_names(item, fields) if isinstance(item, dict) else item for item in value]
    if not isinstance(value, dict):
        return value
    spellings = {_fold(name): name for name in fields}
    spellings |= {az_name: name for az_name, name in AZ_NAMES.items() if name in fields}
    result: dict[str, Any] = {}
    for written, inner in value.items():
        name = spellings.get(_fold(written)) or str(written)
        if result.get(name) is None:
            result[name] = _normalize_names(inner, fields[name].fields if name in fields else {})
        elif inner is not None:
            fail(f"the policy file sets {name} twice, under two spellings")
    return result


def _fold(name: str) -> str:
    return name.replace("_", "").lower()
