"""Builds the resource names of vault certificates, and prints certificates."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

from hsm_pool.cli.common.options import CommonOptions
from hsm_pool.cli.common.output import is_unreadable
from hsm_pool.cli.vaults.vault_objects import document, plain_name, resource_name, version_of

if TYPE_CHECKING:
    from collections.abc import Callable

    from mhsm.certificates.v1 import certificates_pb2


def resource(vault: str, name: str, version: str = "") -> str:
    return resource_name(vault, "certificates", name, version)


def as_dict(certificate: certificates_pb2.Certificate) -> dict[str, Any]:
    """Return a certificate as --json shows it, with the policy as an object and the thumbprint in hex."""
    result = document(certificate)
    if certificate.policy_json:
        result["policy"] = json.loads(result.pop("policy_json"))
    if certificate.thumbprint:
        result["thumbprint"] = certificate.thumbprint.hex().upper()
    return result


def show_certificate(
    certificate: certificates_pb2.Certificate, common: CommonOptions, text: str, next_steps: str, **more: Any
) -> None:
    lines = [text or certificate.name]
    if certificate.certificate_der:
        lines.append(f"  {certificate.subject or 'without a subject'}{_names(certificate.certificate_der)}")
        lines.append(f"  valid until {certificate.attributes.expires.ToJsonString()}")
        lines.append(f"  SHA-1 {certificate.thumbprint.hex().upper()}")
    else:
        lines.append("  not issued yet")
    if certificate.certificate_der and not certificate.attributes.enabled:
        lines.append("  disabled")
    lines.extend(f"  {name}={value}" for name, value in sorted(certificate.tags.items()))
    result = {"certificate": as_dict(certificate), **more}
    common.report(result, text=lines, next_steps=next_steps)


def _names(certificate_der: bytes) -> str:
    """Return " for NAME1, NAME2" with the subject alternative names, or "" if there are none."""
    from hsm_pool.partition.pki import certificate_reading

    names = certificate_reading.x509_props(certificate_der).get("sans", {})
    joined = ", ".join(name for kind in names.values() for name in kind)
    return f" for {joined}" if joined else ""


def show_certificates(
    certificates: list[certificates_pb2.Certificate], common: CommonOptions, *, versions: bool = False
) -> None:
    named: Callable[[str], str] = version_of if versions else plain_name
    rows = [
        (named(entry.name), _state(entry), _expires(entry), entry.subject or "-") for entry in certificates
    ]
    titles = ("version" if versions else "name", "state", "expires", "subject")
    common.report_table({"certificates": [as_dict(entry) for entry in certificates]}, titles, rows)


def _state(certificate: certificates_pb2.Certificate) -> str:
    if is_unreadable(certificate):
        return "unreadable"
    if not certificate.thumbprint:
        return "not issued"
    return "enabled" if certificate.attributes.enabled else "disabled"


def _expires(certificate: certificates_pb2.Certificate) -> str:
    return certificate.attributes.expires.ToJsonString() if certificate.thumbprint else "-"
