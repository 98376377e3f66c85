"""mhsm payment component: create key components, which are files of hexadecimal digits."""

from __future__ import annotations

import re
from pathlib import Path

import click

from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.files import refuse_existing, write_new
from hsm_pool.cli.common.input_files import read_text
from hsm_pool.cli.common.lazy import LazyGroup
from hsm_pool.cli.common.options import json_option
from hsm_pool.cli.common.output import report
from hsm_pool.cli.common.runner import typed_errors
from hsm_pool.client.command_lines import command
from hsm_pool.partition.payment.approvals import LMK_ALGORITHM
from hsm_pool.partition.payment.crypto import keys
from hsm_pool.partition.payment.crypto.ciphers import CipherKey, to_hex

_COMPONENT = re.compile(r"(?:[0-9A-Fa-f]{16}){2,4}")
_FILE_CHARACTERS_MAX = 1_024
algorithm_option = click.option(
    "--algorithm",
    type=click.Choice(list(keys.SIZES)),
    default=LMK_ALGORITHM,
    show_default=True,
    help="Key algorithm: T2 or T3 for Triple DES; A1, A2 or A3 for AES-128, -192 or -256. A local "
    "master key (LMK) uses A3.",
)


@click.group("component", cls=LazyGroup)
def component_group() -> None:
    """Create key components on an officer's own machine."""


@component_group.command("create")
@click.option(
    "--output",
    type=click.Path(dir_okay=False, path_type=Path),
    required=True,
    help="File to create for the component.",
)
@algorithm_option
@json_option
@typed_errors
def create(output: Path, algorithm: str, as_json: bool) -> None:
    """Write a random key component to a file, and print its check value. No pool is needed."""
    refuse_existing(output)
    cipher, length = keys.SIZES[algorithm]
    component = CipherKey(cipher, keys.generate(cipher, length))
    write_new(output, f"{to_hex(component.material)}\n".encode())
    check_value = component.check_value()
    report(
        {"output": str(output), "algorithm": algorithm, "check_value": check_value},
        as_json=as_json,
        text=f"wrote {output}, check value {check_value}",
        next_steps=command(
            "mhsm payment approve --officer-key OFFICER.key --component {} --check-value {}",
            output,
            check_value,
        ),
    )


def read(path: Path) -> bytes:
    """Read hexadecimal digits, ignoring white space. An error omits the content, which may be secret."""
    digits = "".join(read_text(path, _FILE_CHARACTERS_MAX).split())
    if not _COMPONENT.fullmatch(digits):
        fail(f"{path} must contain 32, 48 or 64 hexadecimal digits", "mhsm payment component create --help")
    return bytes.fromhex(digits)
