"""Builds the resource names of vault certificates, and prints certificates."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

import click

from hsm_pool.cli.common.options import CommonOptions
from hsm_pool.cli.common.plain_table import print_table
from hsm_pool.cli.vaults.vault_objects import document, plain_name, version_of

if TYPE_CHECKING:
    from collections.abc import Callable

    from mhsm.certificates.v1 import certificates_pb2


def resource(vault: str, name: str, version: str = "") -> str:
    """Return the resource name of a certificate or certificate version."""
    return f"vaults/{vault}/certificates/{name}" + (f"/versions/{version}" if version else "")


def as_dict(found: certificates_pb2.Certificate) -> dict[str, Any]:
    """Return a certificate as --json shows it, with the policy as an object and the thumbprint in hex."""
    result = document(found)
    if found.policy_json:
        result["policy"] = json.loads(result.pop("policy_json"))
    if found.thumbprint:
        result["thumbprint"] = found.thumbprint.hex().upper()
    return result


def show_certificate(
    found: certificates_pb2.Certificate, common: dict[str, Any], text: str, next_steps: str, **more: Any
) -> None:
    """Print a certificate version."""
    lines = [text or found.name]
    if found.certificate_der:
        lines.append(f"  {found.subject or 'without a subject'}{_names(found.certificate_der)}")
        lines.append(f"  valid until {found.attributes.expires.ToJsonString()}")
        lines.append(f"  SHA-1 {found.thumbprint.hex().upper()}")
    else:
        lines.append("  not issued yet")
    if found.certificate_der and not found.attributes.enabled:
        lines.append("  disabled")
    lines.extend(f"  {name}={value}" for name, value in sorted(found.tags.items()))
    result = {"certificate": as_dict(found), **more}
    common.report(result, text=lines, next_steps=next_steps)


def _names(certificate_der: bytes) -> str:
    """Format a certificate's subject alternative names for display, as " for NAME1, NAME2".

    Return "" if the certificate has none.
    """
    from hsm_pool.partition.pki import certificate_reading

    names = certificate_reading.x509_props(certificate_der).get("sans", {})
    found = ", ".join(name for kind in names.values() for name in kind)
    return f" for {found}" if found else ""


def show_certificates(
    found: list[certificates_pb2.Certificate], common: CommonOptions, *, versions: bool = False
) -> None:
    """Print a list of certificates or certificate versions."""
    if common.as_json:
        click.echo(json.dumps({"certificates": [as_dict(entry) for entry in found]}))
        return
    named: Callable[[str], str] = version_of if versions else plain_name
    rows = [(named(entry.name), _state(entry), _expires(entry), entry.subject or "-") for entry in found]
    print_table(("version" if versions else "name", "state", "expires", "subject"), rows, "--json")


def _state(found: certificates_pb2.Certificate) -> str:
    if not found.thumbprint:
        return "not issued"
    return "enabled" if found.attributes.enabled else "disabled"


def _expires(found: certificates_pb2.Certificate) -> str:
    return found.attributes.expires.ToJsonString() if found.thumbprint else "-"
