"""mhsm key attestation and verify-attestation: proof of a key's properties, verifiable offline."""

from __future__ import annotations

import hashlib
import json
from datetime import UTC, datetime
from pathlib import Path

import click
from cryptography.hazmat.primitives import serialization

from hsm_pool.cli.common.files import refuse_existing, write_new
from hsm_pool.cli.common.input_files import errors_for_file, fail_on_parse_error, read_bounded, read_value
from hsm_pool.cli.common.options import EXISTING_FILE, NEW_FILE, CommonOptions, directory_options, using_keys
from hsm_pool.cli.common.output import report
from hsm_pool.cli.keys.key_output import resource
from hsm_pool.cli.security_domain.evidence_files import AnchorOptions, load_roots, root_options
from hsm_pool.client.command_lines import command
from hsm_pool.errors import EvidenceRefused
from hsm_pool.partition.attestation.key_attestation import KeyAttestation, verify
from security_domain import key_files

_FILE_BYTES_MAX = 64 * 1024


@click.command()
@click.argument("name")
@click.option("--output", type=NEW_FILE, required=True, help="File for the attestation.")
@using_keys
def attestation(name: str, output: Path, vault: str, common: CommonOptions) -> None:
    """Save a key's attestation to a file.

    The attestation is a signed statement of the key's type and of the pool that holds the key. It contains no
    secrets.
    """
    refuse_existing(output)
    with common.connect() as pool:
        response = pool.get_key_attestation(resource(name, vault))
    bundle = KeyAttestation(
        response.attestation.certificates_pem,
        response.attestation.private_key_attestation,
        response.attestation.public_key_attestation,
        response.attestation.version,
    )
    content = {"attestation": bundle.to_json(), "name": response.key.name}
    write_new(output, json.dumps(content, indent=2).encode() + b"\n", 0o644)
    common.report(
        {"name": response.key.name, "output": str(output), "version": bundle.version},
        text=f"wrote {output}: an attestation of {response.key.name}",
        next_steps=command("mhsm key verify-attestation {}", output),
    )


@click.command("verify-attestation")
@click.argument("file", type=EXISTING_FILE)
@click.option("--public-key", type=EXISTING_FILE, help="PEM public key that must match the attested key.")
@root_options
@directory_options
def verify_attestation(
    file: Path, public_key: Path | None, trust: AnchorOptions, data_dir: Path, as_json: bool
) -> None:
    """Verify a key attestation offline, against the platform's and the pool owner's root certificates."""
    roots = load_roots(data_dir, trust)
    with fail_on_parse_error(file, "holds no key attestation", "mhsm key attestation NAME --output FILE"):
        content = read_value(file, _FILE_BYTES_MAX)
        name, bundle = str(content["name"]), KeyAttestation.from_json(content["attestation"])
    claims = verify(bundle, roots, datetime.now(UTC))
    named_claims = claims.as_dict()
    if name != named_claims["sub"]:
        raise EvidenceRefused(
            f"{file} claims to be for key {name}, but its attestation is for {named_claims['sub']}"
        )
    if public_key is not None and _digest(public_key) != claims.public_key:
        raise EvidenceRefused(f"{public_key} does not match the attested public key")
    report(
        {"verified": True, "claims": named_claims},
        as_json=as_json,
        text=[
            f"{name} of pool {claims.pool_id}: both chains verify",
            *(f"  {claim}: {value}" for claim, value in named_claims.items()),
        ],
    )


def _digest(public_key: Path) -> bytes:
    with errors_for_file(public_key, "mhsm key public-key NAME --output FILE"):
        parsed = key_files.public_key(read_bounded(public_key, _FILE_BYTES_MAX))
    der = parsed.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    return hashlib.sha256(der).digest()
