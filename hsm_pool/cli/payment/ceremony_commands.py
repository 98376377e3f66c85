"""Proposes changes to the Payment HSM, and has the commands that approve, cancel and show them."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click
from google.protobuf.json_format import MessageToDict
from google.protobuf.message import Message

from hsm_pool.cli.common.exit_codes import QUORUM, fail
from hsm_pool.cli.common.failures import failure_of
from hsm_pool.cli.common.files import refuse_existing, write_new
from hsm_pool.cli.common.options import (
    EXISTING_FILE,
    CommonOptions,
    as_administrator,
    collect,
    combine,
    request_id_option,
    yes_option,
)
from hsm_pool.cli.common.prompts import confirmed
from hsm_pool.cli.common.terminal import echo
from hsm_pool.cli.payment import components
from hsm_pool.cli.security_domain.officer_keys import (
    OFFICER_KEY,
    OFFICER_KEY_HELP,
    KeyFile,
    KeyLocation,
    PasswordFiles,
    find_key,
    password_file_option,
)
from hsm_pool.client.command_lines import command, words
from hsm_pool.client.payment import PaymentAdmin
from hsm_pool.errors import CeremonyState, KeyExists, KeyNotFound, OperationNotPermitted, ShareRefused
from hsm_pool.partition.payment import approvals
from hsm_pool.partition.payment.ceremonies import state_name
from mhsm.payment.v1.payment_pb2 import CEREMONY_STATE_PENDING, Ceremony, Proposal


@contextmanager
def connect_admin(common: CommonOptions) -> Iterator[PaymentAdmin]:
    """Yield an administration client for the Payment HSM.

    If the ``with`` block raises a key or ceremony error, exit and suggest a Payment HSM command as the next
    step. This replaces the usual suggestions for those errors, which apply only to the Managed HSM.
    """
    with common.connect() as pool:
        try:
            yield PaymentAdmin(pool)
        except (CeremonyState, KeyExists, KeyNotFound, OperationNotPermitted, ShareRefused) as error:
            hint = "mhsm payment status" if pool.connection.payment else "mhsm down\nmhsm up --payment"
            fail(error.message, hint, failure_of(error).exit_code, reason=error.reason)


@dataclass(frozen=True, slots=True)
class ProposalOptions:
    common: CommonOptions
    request_id: str
    own_officers: bool = False


proposal_options = combine(request_id_option, as_administrator, collect("options", ProposalOptions))
own_officers_option = click.option(
    "--own-officers",
    is_flag=True,
    help="For testing: approve the change at once, with the officer keys that mhsm up --activate generated.",
)


def propose(proposal: Proposal, options: ProposalOptions, next_steps: str = "mhsm payment status") -> None:
    """Propose a change, and print its approvals. ``next_steps`` is shown if it needs no more of them."""
    keys = []
    if options.own_officers:
        from hsm_pool.tools.development import development_officers  # cannot be imported on Windows

        if approvals.component_algorithm(proposal):
            raise click.UsageError(
                "--own-officers cannot be used when officers enter key components; "
                "each officer must run mhsm payment approve"
            )
        keys = sorted((options.common.data_dir / development_officers.DIRECTORY).glob("officer-*.key"))
        if not keys:
            fail("the pool was not activated with mhsm up --activate", "omit --own-officers", QUORUM)
    with connect_admin(options.common) as admin:
        ceremony = admin.begin(proposal, options.request_id)
        for file in keys[: ceremony.required]:
            ceremony = admin.approve(ceremony.ceremony_id, approvals.sign(KeyFile(file).load(), ceremony))
    _report(ceremony, options.common, next_steps)


@click.command(short_help="Approve the pending change, as an officer.")
@click.argument("ceremony_id", required=False)
@click.option("--officer-key", "key_file", type=OFFICER_KEY, required=True, help=OFFICER_KEY_HELP)
@password_file_option
@click.option("--component", "component_file", type=EXISTING_FILE, help="The officer's component file.")
@click.option("--check-value", metavar="HEX", help="The component's check value; required with --component.")
@yes_option
@as_administrator
def approve(
    ceremony_id: str | None,
    key_file: KeyLocation,
    passwords: PasswordFiles,
    component_file: Path | None,
    check_value: str | None,
    yes: bool,
    common: CommonOptions,
) -> None:
    """Approve the pending Payment HSM change (a ceremony), as an officer of the security domain.

    The change is shown, and you confirm it before your key is read. The change takes effect when the last
    required officer approves it.

    If you skip the confirmation with --yes, give the CEREMONY_ID that you reviewed. An administrator could
    have replaced that ceremony with a different one in the meantime.
    """
    is_too_short = check_value is not None and len(check_value) < 6
    if (component_file is None) != (check_value is None) or is_too_short:
        raise click.UsageError(
            "--component and --check-value must be given together, and the check value must have at least "
            "6 digits"
        )
    component = components.read(component_file) if component_file else b""
    with connect_admin(common) as admin:
        ceremony = _pending(admin)
        if ceremony_id not in (None, ceremony.ceremony_id):
            fail(f"ceremony {ceremony_id} is not the pending one; nothing was sent", "mhsm payment status")
        if not approvals.component_check_value(ceremony.proposal, component).startswith(
            (check_value or "").upper()
        ):
            fail(
                f"{component_file} does not have the check value {check_value}; nothing was sent", "", QUORUM
            )
        echo(*ceremony.statement.splitlines(), err=True)
        if not yes and not confirmed("Approve this?", "add --yes"):
            fail("not approved; nothing was sent")
        signature = approvals.sign(find_key(key_file, passwords).load(), ceremony, component)
        ceremony = admin.approve(ceremony.ceremony_id, signature, component)
    _report(ceremony, common, "mhsm payment transcript --output transcript.json")


@click.command(short_help="Cancel the pending change.")
@as_administrator
def cancel(common: CommonOptions) -> None:
    """Cancel the pending ceremony, and discard the key components that officers have entered."""
    with connect_admin(common) as admin:
        ceremony = admin.cancel(_pending(admin).ceremony_id)
    _report(ceremony, common, "mhsm payment status")


@click.command(short_help="Show the record of a change and its approvals.")
@click.argument("ceremony_id", required=False)
@click.option(
    "--output",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Write the transcript to this file as JSON.",
)
@as_administrator
def transcript(ceremony_id: str | None, output: Path | None, common: CommonOptions) -> None:
    """Show the record of a Payment HSM change and its approvals. The default is the latest ceremony.

    The transcript contains the officers' signatures and the key check values. It contains no plaintext key or
    key component.
    """
    refuse_existing(output)
    with connect_admin(common) as admin:
        ceremonies = [
            entry for entry in admin.status().ceremonies if ceremony_id in (None, entry.ceremony_id)
        ]
    if not ceremonies:
        fail("there is no such recent ceremony", "mhsm payment status")
    if output:
        write_new(output, (json.dumps(to_json(ceremonies[-1]), indent=2) + "\n").encode(), 0o644)
    _report(ceremonies[-1], common, "")


def to_json(message: Message) -> dict[str, Any]:
    """Convert a message to JSON with the .proto file's field names, including scalars with default values."""
    return MessageToDict(message, always_print_fields_with_no_presence=True, preserving_proto_field_name=True)


def describe(ceremony: Ceremony) -> str:
    progress = f", {len(ceremony.approvals)} of {ceremony.required} officers" if ceremony.required else ""
    return f"{ceremony.statement.splitlines()[0]}: {state_name(ceremony)}{progress}"


def approval_hint(ceremony: Ceremony) -> str:
    takes_component = approvals.component_algorithm(ceremony.proposal)
    options = words("--component FILE --check-value CHECK_VALUE") if takes_component else ()
    return command("mhsm payment approve {} --officer-key OFFICER.key {}", ceremony.ceremony_id, options)


def _pending(admin: PaymentAdmin) -> Ceremony:
    for ceremony in admin.status().ceremonies:
        if ceremony.state == CEREMONY_STATE_PENDING:
            return ceremony
    fail("no payment ceremony is pending", "mhsm payment status")


def _report(ceremony: Ceremony, common: CommonOptions, next_steps: str) -> None:
    lines = [describe(ceremony), f"  ceremony {ceremony.ceremony_id}, proposed by {ceremony.proposer}"]
    for approval in ceremony.approvals:
        component = (
            f", component {approval.component_check_value[:6]}" if approval.component_check_value else ""
        )
        lines.append(
            f"  officer {approval.officer} at {approval.approve_time.ToDatetime():%F %T} UTC{component}"
        )
    lines += [f"  check value {ceremony.check_value}"] if ceremony.check_value else []
    lines += [f"  result {ceremony.result}"] if ceremony.result else []
    if ceremony.state == CEREMONY_STATE_PENDING:
        next_steps = approval_hint(ceremony)
    common.report({"ceremony": to_json(ceremony)}, text=lines, next_steps=next_steps)
