"""mhsm certificate request, merge and cancel: certificates issued by an external CA."""

from __future__ import annotations

import base64
import textwrap
from pathlib import Path

import click

from hsm_pool.cli.certificates import certificate_files
from hsm_pool.cli.certificates.certificate_output import resource, show_certificate
from hsm_pool.cli.common.attribute_options import tag_option
from hsm_pool.cli.common.files import refuse_existing, write_new
from hsm_pool.cli.common.options import EXISTING_FILE, NEW_FILE, CommonOptions, request_id_option
from hsm_pool.cli.vaults.vault_objects import document, in_vault
from hsm_pool.client.command_lines import command
from mhsm.certificates.v1 import certificates_pb2

_OUTCOMES = {
    certificates_pb2.CertificateOperation.STATUS_COMPLETED: "the certificate was already issued",
    certificates_pb2.CertificateOperation.STATUS_CANCELLED: "the request was cancelled",
    certificates_pb2.CertificateOperation.STATUS_FAILED: "the request failed",
}


@click.command("request")
@click.argument("name")
@click.option("--output", type=NEW_FILE, help="File to create. By default the request is printed.")
@in_vault
def request(name: str, vault: str, output: Path | None, common: CommonOptions) -> None:
    """Write the certificate signing request (PKCS #10) for a CA."""
    refuse_existing(output)
    with common.connect() as pool:
        operation = pool.get_certificate_operation(resource(vault, name))
    text = _pem(operation.signing_request_der)
    next_steps = command("mhsm certificate merge {} --file FILE", name)
    if operation.status in _OUTCOMES:
        outcome = " ".join(filter(None, (_OUTCOMES[operation.status], operation.error)))
        next_steps = f"{outcome}: a new request is needed\n" + command("mhsm certificate create {}", name)
    if output:
        write_new(output, text.encode(), 0o644)
    result = {"operation": document(operation)}
    lines = f"wrote {output}" if output else text.splitlines()
    common.report(result, text=lines, next_steps=next_steps)


def _pem(request_der: bytes) -> str:
    body = textwrap.fill(base64.b64encode(request_der).decode(), 64)
    return f"-----BEGIN CERTIFICATE REQUEST-----\n{body}\n-----END CERTIFICATE REQUEST-----\n"


@click.command("merge")
@click.argument("name")
@click.option(
    "--file",
    "files",
    type=EXISTING_FILE,
    multiple=True,
    required=True,
    help="File with the issued certificate (PEM, DER or PKCS #7). Repeat it to add the CA certificates.",
)
@click.option("--disabled", is_flag=True, help="Create the certificate version in the disabled state.")
@tag_option
@request_id_option
@in_vault
def merge(
    name: str,
    vault: str,
    files: tuple[Path, ...],
    disabled: bool,
    tags: dict[str, str],
    request_id: str,
    common: CommonOptions,
) -> None:
    """Complete a pending certificate request with the certificate that the CA issued."""
    issued = [certificate_files.read_issued(file) for file in files]
    with common.connect() as pool:
        merged = pool.merge_certificate(
            resource(vault, name),
            issued,
            enabled=False if disabled else None,
            tags=tags,
            request_id=request_id,
        )
    next_steps = command("mhsm certificate download {} --with-key --output {}", name, f"{name}.pem")
    show_certificate(merged, common, f"merged {merged.name}", next_steps)


@click.command("cancel")
@click.argument("name")
@request_id_option
@in_vault
def cancel(name: str, vault: str, request_id: str, common: CommonOptions) -> None:
    """Cancel a pending certificate request."""
    with common.connect() as pool:
        operation = pool.cancel_certificate_operation(resource(vault, name), request_id)
    common.report(
        {"operation": document(operation)},
        text=f"cancelled the request for {name}",
        next_steps=command("mhsm certificate create {}", name),
    )
