"""mhsm payment send: send one host command, and show the request and the response field by field."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import click

from hsm_pool.cli.common.exit_codes import FAILED, UNREACHABLE, fail
from hsm_pool.cli.common.input_files import read_text
from hsm_pool.cli.common.options import directory_options, partition_option
from hsm_pool.cli.common.output import report
from hsm_pool.client.connection import load_running
from hsm_pool.client.errors import PoolUnreachable
from hsm_pool.client.payment import PaymentHost
from hsm_pool.partition.payment import limits
from hsm_pool.partition.payment.error_codes import Code
from hsm_pool.partition.payment.protocol import messages
from hsm_pool.partition.payment.protocol.commands import COMMANDS
from hsm_pool.partition.payment.protocol.fields import Malformed, Values

_BINARY = re.compile(r"<((?:[0-9A-Fa-f]{2})+)>")
_PLAIN = re.compile(r"[ -;=-~]*")
"""Matches a field that can be shown as text: printable ASCII except "<", which marks hexadecimal bytes."""
_HINTS = {
    Code.NOT_AUTHORIZED: (
        'mhsm role assignment create --role "Payment HSM Host" --assignee client/NAME\n'
        "mhsm payment authorize ACTIVITY --lmk LMK_ID"
    ),
    Code.FRAUD: "mhsm payment reset-fraud-detection",
    Code.NO_LMK: "mhsm payment status",
    Code.UNAVAILABLE: "mhsm status",
}
_KSN_HINT = "check the KSN's length: it must have 20 digits, or as many as its descriptor gives (16 for 605)"


@click.command(short_help="Send one host command, and show the response.")
@click.argument("request")
# Suggested commands would inherit a parameter named "client", but they need an administrator.
@click.option(
    "--as",
    "host_name",
    metavar="NAME",
    default="",
    help="Client to send the command as; by default payment-host.",
)
@partition_option(help="Send the command to this partition.")
@directory_options
def send(request: str, host_name: str, partition: int | None, data_dir: Path, as_json: bool) -> None:
    """Send one host command, and show the request and the response field by field.

    REQUEST starts with the command code and omits the length prefix and the message header, for example NC or
    'A00FFFS#P0T2B00E00'. Write binary fields as hexadecimal digits in angle brackets: <1F00>. Use - to read
    the request from standard input, which keeps account numbers out of the process list.

    The byte offsets in the output are counted from the start of the command code. The exit code is 1 unless
    the command succeeds.
    """
    message = _decode(read_text(Path("-"), 3 * limits.MESSAGE_BYTES_MAX) if request == "-" else request)
    connection = load_running(data_dir)
    if connection.payment is None:
        fail("the pool was not started with mhsm up --payment", "mhsm down\nmhsm up --payment")
    length_max = limits.MESSAGE_BYTES_MAX - connection.payment.header_bytes
    if not 2 <= len(message) <= length_max:
        raise click.UsageError(f"REQUEST must have 2 to {length_max} bytes, got {len(message)}")
    try:
        with PaymentHost(connection, host_name, partition=partition) as host:
            response = host.command(message.encode("latin-1")).decode("latin-1")
    except PoolUnreachable:
        raise  # it names the expired certificate and the remedy
    except OSError as error:
        target = "the Payment HSM"
        if partition is not None:
            target += f" at partition {partition}"
        fail(f"{target} did not respond: {error.strerror or error}", "mhsm status", UNREACHABLE)
    result = explain(message, response)
    lines = [f"request {_show(message[:2])}: {result['title']}", *_table(result["request"])]
    if bad := result["malformed"]:
        lines.append(f"  {bad['offset']:>5}  {bad['field']} is invalid: expected {bad['expected']}")
    lines += [f"response {result['error_code']}: {result['meaning']}", *_table(result["response"])]
    hint = "" if result["succeeded"] else _HINTS.get(result["error_code"], "mhsm help payment-commands")
    if bad and any(field["field"].endswith("ksn_descriptor") for field in result["request"]):
        hint = f"{_KSN_HINT}\n{hint}"
    report(result, as_json=as_json, text=lines, next_steps=hint)
    if not result["succeeded"]:
        raise click.exceptions.Exit(FAILED)


def explain(request: str, response: str) -> dict[str, Any]:
    """Split a command and its response into named fields, using the partition's command definitions."""
    values: Values = {}
    malformed = None
    try:
        messages.read_request(request, values)
    except Malformed as error:
        malformed = {"field": error.name, "offset": error.offset, "expected": error.expected.replace("`", "")}
    command, code = COMMANDS.get(request[:2]), Code(response[2:4])
    succeeded = code is Code.OK or (not malformed and command is not None and code is command.warning)
    return {
        "title": command.title if command else "not supported",
        "request": _fields(values),
        "malformed": malformed,
        "response": _fields(messages.read_response(response, values)),
        "error_code": code,
        "meaning": code.meaning,
        "succeeded": succeeded,
    }


def _decode(text: str) -> str:
    if not text.isascii():
        raise click.UsageError("REQUEST must be ASCII; write other bytes in angle brackets, such as <C3A9>")
    return _BINARY.sub(lambda found: bytes.fromhex(found[1]).decode("latin-1"), text)


def _show(value: str) -> str:
    return value if _PLAIN.fullmatch(value) else f"<{value.encode('latin-1').hex().upper()}>"


def _fields(values: Values) -> list[dict[str, Any]]:
    fields, offset = [], 0
    for name, value in values.items():
        fields.append({"offset": offset, "field": name, "value": _show(value)})
        offset += len(value)
    return fields


def _table(fields: list[dict[str, Any]]) -> list[str]:
    return [f"  {field['offset']:>5}  {field['field']:<22} {field['value']}" for field in fields]
