"""mhsm certificate download and import: write certificates to files, and import them from files."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import click

from hsm_pool.cli.certificates import certificate_files
from hsm_pool.cli.certificates.certificate_output import resource, show_certificate
from hsm_pool.cli.certificates.certificate_policies import file_option, read_policy
from hsm_pool.cli.common.attribute_options import tag_option
from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.files import refuse_existing, write_new
from hsm_pool.cli.common.input_files import errors_for_file, read_text
from hsm_pool.cli.common.options import EXISTING_FILE, NEW_FILE, CommonOptions, request_id_option
from hsm_pool.cli.vaults.vault_objects import in_vault, version_of, version_option
from hsm_pool.client.command_lines import command
from hsm_pool.errors import InvalidField
from hsm_pool.limits import CERTIFICATE_PASSWORD_LENGTH_MAX
from security_domain import pem

_FILE_FIELDS: Final = {"value", "password", "pwd", "material"}
"""Request fields whose values come from the imported file."""
_FORMAT_OF_SUFFIX: Final = {".pfx": "pfx", ".p12": "pfx", ".der": "der", ".cer": "der"}


@click.command("download")
@click.argument("name")
@click.option("--output", type=NEW_FILE, required=True, help="File to create.")
@click.option("--with-key", is_flag=True, help="Include the private key.")
@click.option(
    "--format",
    "file_format",
    type=click.Choice(["pem", "pfx", "der"]),
    help="File format. By default it is taken from the extension of --output, or else is pem.",
)
@click.option(
    "--password-file",
    type=EXISTING_FILE,
    help="File with a password to protect the PFX file. By default it has no password.",
)
@version_option
@in_vault
def download(
    name: str,
    vault: str,
    output: Path,
    with_key: bool,
    password_file: Path | None,
    file_format: str | None,
    version: str,
    common: CommonOptions,
) -> None:
    """Write a certificate and its chain to a file. A DER file holds the certificate without its chain."""
    file_format = file_format or _FORMAT_OF_SUFFIX.get(output.suffix.lower(), "pem")
    if with_key and file_format == "der":
        raise click.UsageError("a DER file cannot hold a key: use pem or pfx")
    if password_file and file_format != "pfx":
        raise click.UsageError("--password-file can be used only when the output format is pfx")
    password = read_text(password_file, CERTIFICATE_PASSWORD_LENGTH_MAX) if password_file else ""
    refuse_existing(output)
    with common.connect() as pool:
        certificate = pool.get_certificate(resource(vault, name, version))
        if not certificate.certificate_der:
            fail(
                f"{name} is not issued yet",
                command("mhsm certificate request {} --output {}", name, f"{name}.csr"),
            )
        key = b""
        if with_key:
            secret = pool.get_secret(f"vaults/{vault}/secrets/{name}/versions/{version_of(certificate.name)}")
            key = certificate_files.key_in_secret(secret.value)
    if with_key and not key:
        fail(f"the key of {name} cannot be exported: its policy has exportable false")
    content = certificate_files.encode(
        certificate.certificate_der, list(certificate.chain_der), key, file_format, password
    )
    write_new(output, content, 0o600 if key else 0o644)
    what = "the certificate and its private key" if key else "the certificate"
    common.report(
        {"output": str(output), "name": certificate.name, "with_key": bool(key)},
        text=f"wrote {what} to {output}",
    )


@contextmanager
def _name_file_in_errors(file: Path, next_steps: str) -> Iterator[None]:
    """Add the file name to the pool's errors about the imported file's content.

    Errors about the certificate's name, policy or tags are left unchanged. ``next_steps`` is shown if the
    certificate or the key is missing.
    """
    try:
        yield
    except InvalidField as error:
        field = error.metadata.get("field", "")
        if field.partition(".")[0] not in _FILE_FIELDS:
            raise
        with errors_for_file(file, next_steps if field == "value" else ""):
            raise


@click.command("import")
@click.argument("name")
@click.option(
    "--file",
    "files",
    type=EXISTING_FILE,
    multiple=True,
    required=True,
    help="A PFX or PEM file; repeat it if certificate, chain and key are separate files.",
)
@click.option(
    "--password-file", type=EXISTING_FILE, help="File with the password; by default you are prompted."
)
@file_option
@click.option("--disabled", is_flag=True, help="Import the certificate in the disabled state.")
@tag_option
@request_id_option
@in_vault
def import_(
    name: str,
    vault: str,
    files: tuple[Path, ...],
    policy_file: Path | None,
    password_file: Path | None,
    disabled: bool,
    tags: dict[str, str],
    request_id: str,
    common: CommonOptions,
) -> None:
    """Import a certificate with its private key. If the name exists, this adds a new version."""
    policy = read_policy(policy_file) if policy_file else None
    value, password = certificate_files.read_for_import(files, password_file)
    hint = (
        ""
        if pem.pfx_of(value) or len(files) > 1
        else "certificate and key may be two files: --file FILE --file FILE"
    )
    with common.connect() as pool, _name_file_in_errors(files[0], hint):
        imported = pool.import_certificate(
            resource(vault, name),
            value,
            password,
            policy=policy,
            enabled=False if disabled else None,
            tags=tags,
            request_id=request_id,
        )
    next_steps = command("mhsm certificate show {}", name)
    show_certificate(imported, common, f"imported {imported.name}", next_steps)
