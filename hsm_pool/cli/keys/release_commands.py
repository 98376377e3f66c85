"""mhsm key release, and the commands that create release policies and attestation tokens."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import click
from cryptography.hazmat.primitives.asymmetric import rsa

from hsm_pool.cli.common.exit_codes import UNREACHABLE, fail
from hsm_pool.cli.common.files import refuse_existing, write_new
from hsm_pool.cli.common.input_files import errors_for_file, read_bounded, read_token
from hsm_pool.cli.common.options import EXISTING_FILE, NEW_FILE, CommonOptions, directory_options, using_keys
from hsm_pool.cli.common.output import report
from hsm_pool.cli.keys.key_output import resource
from hsm_pool.cli.keys.release_policy_options import attestation_token_option, response_output_option
from hsm_pool.client.command_lines import command
from hsm_pool.client.connection import load_connection
from hsm_pool.client.tokens import NoIssuer, development_attestation, development_authority
from hsm_pool.limits import TOKEN_BYTES_MAX
from hsm_pool.partition.core.keys import release_policy
from hsm_pool.partition.crypto.key_transport import CKM_RSA_AES_KEY_WRAP, ENCRYPTION_ALGORITHMS
from security_domain import key_files
from security_domain.encoding import encode


def _parse_claims(
    context: click.Context,  # noqa: ARG001
    parameter: click.Parameter,  # noqa: ARG001
    values: tuple[str, ...],
) -> dict[str, str | int | float | bool]:
    parsed: dict[str, str | int | float | bool] = {}
    for value in values:
        name, separator, text = value.partition("=")
        if not separator or not name:
            raise click.BadParameter("a claim must be NAME=VALUE")
        try:
            decoded = json.loads(text)
        except (ValueError, RecursionError):
            decoded = text
        parsed[name] = decoded if isinstance(decoded, str | int | float | bool) else text
    return parsed


_claim_option = click.option(
    "--claim",
    "claims",
    multiple=True,
    required=True,
    callback=_parse_claims,
    help="Claim as NAME=VALUE; repeatable. The values true, false and numbers are parsed as JSON.",
)


@click.command("new-release-policy")
@_claim_option
@click.option("--authority", help="Attestation authority (iss); by default the pool's development authority.")
@click.option("--output", type=NEW_FILE, required=True, help="File to create for the policy.")
@directory_options
def new_release_policy(
    claims: dict[str, Any], authority: str | None, output: Path, data_dir: Path, as_json: bool
) -> None:
    """Write a key release policy that requires the given claims in an attestation token.

    The policy allows a key to be released only if the attestation token was issued by the chosen authority
    and contains all the given claims.
    """
    refuse_existing(output)
    try:
        issuer = authority or development_authority(load_connection(data_dir))
    except NoIssuer as error:
        fail(str(error), "name one with --authority")
    conditions = [{"claim": name, "equals": value} for name, value in claims.items()]
    policy = {"version": release_policy.VERSION, "anyOf": [{"authority": issuer, "allOf": conditions}]}
    content = json.dumps(policy, indent=2).encode() + b"\n"
    release_policy.parse(content)
    write_new(output, content)
    report(
        {"output": str(output), "authority": issuer},
        as_json=as_json,
        text=f"wrote {output}, for {issuer}",
        next_steps=command("mhsm key create NAME --type RSA --exportable --release-policy {}", output),
    )


@click.command("attestation-token")
@_claim_option
@click.option(
    "--public-key",
    type=EXISTING_FILE,
    required=True,
    help="RSA public key (PEM) to encrypt released keys to.",
)
@click.option("--output", type=NEW_FILE, required=True, help="File for the token.")
@directory_options
def attestation_token(
    claims: dict[str, Any], public_key: Path, output: Path, data_dir: Path, as_json: bool
) -> None:
    """Get an attestation token with any claims that you choose, for testing key release.

    The pool's built-in attestation authority signs the claims without checking them.
    """
    refuse_existing(output)
    with errors_for_file(public_key):
        parsed = key_files.public_key(read_bounded(public_key, key_files.FILE_BYTES_MAX))
    if not isinstance(parsed, rsa.RSAPublicKey):
        fail(
            f"{public_key} is not an RSA public key",
            "openssl genpkey -algorithm RSA -out PRIVATE.pem\n"
            "openssl pkey -in PRIVATE.pem -pubout -out PUBLIC.pem",
        )
    numbers = parsed.public_numbers()
    key = {
        "kty": "RSA",
        "kid": "environment",
        "use": "enc",
        "n": encode(numbers.n.to_bytes((numbers.n.bit_length() + 7) // 8, "big")),
        "e": encode(numbers.e.to_bytes((numbers.e.bit_length() + 7) // 8, "big")),
    }
    nested = _nest_claims(claims)
    try:
        issued = development_attestation(load_connection(data_dir), nested, [key])
    except NoIssuer as error:
        fail(str(error), "mhsm status", UNREACHABLE)
    write_new(output, issued["attestation_token"].encode())
    report(
        {"output": str(output), "expires": issued["exp"]},
        as_json=as_json,
        text=f"wrote an attestation token to {output}",
        next_steps=command("mhsm key release NAME --attestation-token {} --output released.jws", output),
    )


def _nest_claims(claims: dict[str, Any]) -> dict[str, Any]:
    """Convert {"a.b": 1} to {"a": {"b": 1}}, because a release policy treats a dotted name as a path."""
    nested: dict[str, Any] = {}
    for name, value in claims.items():
        *outer, last = name.split(".")
        parent = nested
        for part in outer:
            parent = parent.setdefault(part, {})
            if not isinstance(parent, dict):
                raise click.UsageError(
                    f"cannot set the claim {name}: its parent claim {part} is not an object"
                )
        parent[last] = value
    return nested


@click.command()
@click.argument("name")
@attestation_token_option
@click.option(
    "--encryption-algorithm",
    type=click.Choice(ENCRYPTION_ALGORITHMS),
    default=CKM_RSA_AES_KEY_WRAP,
    show_default=True,
    help="Algorithm that wraps the released key.",
)
@click.option("--nonce", default="", help="Value to echo in the response.")
@response_output_option
@using_keys
def release(
    name: str,
    attestation_token: Path,
    encryption_algorithm: str,
    nonce: str,
    output: Path,
    vault: str,
    common: CommonOptions,
) -> None:
    """Release an exportable key, encrypted so that only the attested environment can decrypt it."""
    refuse_existing(output)
    token = read_token(attestation_token, TOKEN_BYTES_MAX)
    key_name = resource(name, vault)
    with common.connect() as pool:
        response = pool.release_key(key_name, token, encryption_algorithm, nonce)
    write_new(output, response.encode())
    common.report(
        {"output": str(output), "encryption_algorithm": encryption_algorithm},
        text=f"wrote {output}: {key_name}, encrypted to the attested environment",
        next_steps="to decrypt it in the environment, see mhsm help key-release",
    )
