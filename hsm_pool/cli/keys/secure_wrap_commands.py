"""mhsm key secure-wrap and secure-unwrap: generate keys that only an attested environment can unwrap."""

from __future__ import annotations

from pathlib import Path

import click

from hsm_pool.cli.common.any_case import AnyCase
from hsm_pool.cli.common.files import refuse_existing, write_new
from hsm_pool.cli.common.input_files import read_bounded, read_token
from hsm_pool.cli.common.options import EXISTING_FILE, NEW_FILE, CommonOptions, using_keys
from hsm_pool.cli.keys.key_output import argument, resource
from hsm_pool.cli.keys.release_policy_options import attestation_token_option, response_output_option
from hsm_pool.client.command_lines import command
from hsm_pool.common.keys import algorithms
from hsm_pool.common.keys.key_kinds import KeyOperation
from hsm_pool.limits import PAYLOAD_BYTES_MAX, TOKEN_BYTES_MAX

_algorithm_option = click.option(
    "--algorithm",
    type=AnyCase(algorithms.names(KeyOperation.SECURE_WRAP_KEY)),
    required=True,
    help="Key wrapping algorithm.",
)


@click.command("secure-wrap")
@click.argument("name")
@_algorithm_option
@click.option("--output", type=NEW_FILE, required=True, help="File for the wrapped key.")
@using_keys
def secure_wrap(name: str, algorithm: str, output: Path, vault: str, common: CommonOptions) -> None:
    """Generate a 256-bit AES key whose plaintext only an attested environment can get.

    The new key is wrapped with the key NAME and written to a file. To deliver it to the environment, use mhsm
    key secure-unwrap.
    """
    refuse_existing(output)
    with common.connect() as pool:
        wrapped = pool.secure_wrap_key(resource(name, vault), algorithm)
    version = argument(wrapped.key_name, vault)
    write_new(output, wrapped)
    common.report(
        {"output": str(output), "key": wrapped.key_name, "algorithm": algorithm},
        text=f"wrote {output}: a new key, wrapped with {wrapped.key_name}",
        next_steps=command(
            "mhsm key secure-unwrap {} --algorithm {} --file {} --attestation-token FILE --output FILE",
            version,
            algorithm,
            output,
        ),
    )


@click.command("secure-unwrap")
@click.argument("name")
@_algorithm_option
@click.option("--file", type=EXISTING_FILE, required=True, help="A file written by secure-wrap.")
@attestation_token_option
@response_output_option
@using_keys
def secure_unwrap(
    name: str,
    algorithm: str,
    file: Path,
    attestation_token: Path,
    output: Path,
    vault: str,
    common: CommonOptions,
) -> None:
    """Unwrap a key made by secure-wrap, and encrypt it for the environment in the attestation token."""
    refuse_existing(output)
    wrapped = read_bounded(file, PAYLOAD_BYTES_MAX)
    token = read_token(attestation_token, TOKEN_BYTES_MAX)
    with common.connect() as pool:
        response = pool.secure_unwrap_key(resource(name, vault), algorithm, wrapped, token)
    write_new(output, response.encode())
    common.report(
        {"output": str(output), "algorithm": algorithm},
        text=f"wrote {output}: the key in {file}, encrypted to the attested environment",
        next_steps="to decrypt it in the environment, see mhsm help key-release",
    )
