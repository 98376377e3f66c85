"""mhsm payment: the status command, and the commands that propose a change for officers to approve."""

from __future__ import annotations

import click

from hsm_pool.cli.common.lazy import LazyGroup
from hsm_pool.cli.common.options import CommonOptions, as_administrator
from hsm_pool.cli.payment import ceremony_commands, components, send_command
from hsm_pool.cli.payment.ceremony_commands import (
    ProposalOptions,
    connect_admin,
    own_officers_option,
    proposal_options,
    propose,
)
from hsm_pool.client.command_lines import command
from hsm_pool.partition.payment import limits
from mhsm.payment.v1 import payment_pb2
from mhsm.payment.v1.payment_pb2 import Proposal

_lmk_id = click.option(
    "--lmk",
    "lmk_id",
    type=click.IntRange(0, limits.LMKS_MAX - 1),
    default=0,
    show_default=True,
    metavar="ID",
    help="Id of the local master key (LMK).",
)
_COMPONENTS = click.IntRange(limits.OFFICERS_REQUIRED, limits.COMPONENTS_MAX)
_lmk_components = click.option(
    "--components",
    "count",
    type=_COMPONENTS,
    metavar="N",
    help="Form the LMK from the key components of this many officers. By default the pool generates it.",
)


@click.group(
    "payment",
    cls=LazyGroup,
    sections={
        "Commands": ["status send lmk component load-key encrypt-table"],
        "Restricted operations": ["authorize deauthorize reset-fraud-detection"],
        "Pending changes": ["approve cancel transcript"],
    },
)
def payment_group() -> None:
    """Manage and use the Payment HSM of a pool that was started with mhsm up --payment.

    An administrator proposes each change, and at least two officers of the security domain approve it.
    """


@payment_group.group("lmk")
def lmk_group() -> None:
    """Create, change and delete local master keys (LMKs)."""


@payment_group.command(short_help="Show the endpoints, LMKs and pending change.")
@as_administrator
def status(common: CommonOptions) -> None:
    """Show the Payment HSM's endpoints, local master keys (LMKs) and any change that awaits approval.

    For each LMK, the output also lists the sensitive activities that are currently authorized.
    """
    with connect_admin(common) as admin:
        payment, state = admin.connection, admin.status()
    lines = [f"host commands: {payment.endpoint} (mutual TLS), header of {payment.header_bytes} bytes"]
    lines += [f"without TLS: {payment.plain_endpoint}"] if payment.plain_endpoint else []
    for lmk in state.lmks:
        kind = f"{'test' if lmk.test else 'live'}, {'variant' if lmk.variant else 'AES-256 key block'}"
        old = f", old LMK {lmk.old_check_value}" if lmk.old_check_value else ""
        lines.append(f"LMK {lmk.lmk_id:02}: {kind}, check value {lmk.check_value}{old}")
        lines += [
            f"  authorized: {entry.activity} until {entry.expire_time.ToDatetime():%F %T} UTC"
            for entry in state.authorizations
            if entry.lmk_id == lmk.lmk_id
        ]
    next_steps = "mhsm payment send NC"
    if not state.lmks:
        lines.append("the pool has no LMK")
        next_steps = "mhsm payment lmk create --help"
    if state.fraud_detected:
        lines.append("PIN verification is blocked: too many have failed")
        next_steps = "mhsm payment reset-fraud-detection"
    for ceremony in state.ceremonies:
        if ceremony.state == payment_pb2.CEREMONY_STATE_PENDING:
            lines.append(ceremony_commands.describe(ceremony))
            next_steps = f"{ceremony_commands.approval_hint(ceremony)}\nmhsm payment cancel"
    value = {"endpoint": payment.endpoint, "plain_endpoint": payment.plain_endpoint}
    common.report(value | ceremony_commands.to_json(state), text=lines, next_steps=next_steps)


@lmk_group.command("create", short_help="Generate an LMK, or form it from key components.")
@_lmk_id
@click.option(
    "--test", is_flag=True, help="Create a test LMK. A pool cannot have both test LMKs and live ones."
)
@click.option(
    "--variant",
    is_flag=True,
    help="Install the publicly known test LMK of the variant scheme; implies --test.",
)
@_lmk_components
@own_officers_option
@proposal_options
def create_lmk(lmk_id: int, test: bool, variant: bool, count: int | None, options: ProposalOptions) -> None:
    """Generate a local master key (LMK), or form it from key components that officers enter.

    Officers must approve the new LMK. The only exception is a test LMK that the pool generates.
    """
    wanted = payment_pb2.CreateLmk(test=test or variant, variant=variant, components=count or 0)
    propose(Proposal(lmk_id=lmk_id, create_lmk=wanted), options)


@lmk_group.command("change")
@_lmk_id
@_lmk_components
@own_officers_option
@proposal_options
def change_lmk(lmk_id: int, count: int | None, options: ProposalOptions) -> None:
    """Replace a local master key (LMK) with a new one.

    Keys that are encrypted under the old LMK stop working until host applications re-encrypt them with the BW
    host command.
    """
    with connect_admin(options.common) as admin:
        test = any(lmk.test for lmk in admin.status().lmks)
    wanted = payment_pb2.CreateLmk(test=test, components=count or 0, replace=True)
    next_steps = command("translate each key with BW\nmhsm payment lmk delete --old --lmk {}", lmk_id)
    propose(Proposal(lmk_id=lmk_id, create_lmk=wanted), options, next_steps)


@lmk_group.command("delete")
@_lmk_id
@click.option("--old", is_flag=True, help="Delete only the old LMK that this one replaced.")
@own_officers_option
@proposal_options
def delete_lmk(lmk_id: int, old: bool, options: ProposalOptions) -> None:
    """Delete a local master key (LMK). All keys that are encrypted under it become unusable."""
    propose(Proposal(lmk_id=lmk_id, delete_lmk=payment_pb2.DeleteLmk(old_only=old)), options)


@payment_group.command(short_help="Allow sensitive commands for a limited time.")
@click.argument("activities", metavar="ACTIVITY...", nargs=-1, required=True)
@_lmk_id
@click.option(
    "--minutes",
    type=click.IntRange(1, limits.AUTHORIZED_SECONDS_MAX // 60),
    default=60,
    show_default=True,
    metavar="MINUTES",
    help="How long the authorization lasts.",
)
@own_officers_option
@proposal_options
def authorize(activities: tuple[str, ...], lmk_id: int, minutes: int, options: ProposalOptions) -> None:
    """Allow all host applications to use sensitive payment commands for a limited time.

    Each activity enables the host commands with these command codes. "generate" enables A0 (generate a key)
    for a zone or terminal master key (ZMK or TMK). "form" enables A4 (form a key from components). "import"
    enables A6 (import a key). "export" enables A8 (export a key), HC (generate a terminal key) and the
    export mode of A0.

    To limit an activity to one kind of key, append the kind, as in export.ZPK.
    """
    wanted = payment_pb2.Authorize(activities=activities, seconds=60 * minutes)
    propose(Proposal(lmk_id=lmk_id, authorize=wanted), options)


@payment_group.command(short_help="Revoke what authorize allowed.")
@_lmk_id
@proposal_options
def deauthorize(lmk_id: int, options: ProposalOptions) -> None:
    """Revoke all permissions that mhsm payment authorize granted for a local master key (LMK).

    This does not need the approval of officers.
    """
    propose(Proposal(lmk_id=lmk_id, end_authorization=payment_pb2.EndAuthorization()), options)


@payment_group.command("load-key", short_help="Combine the officers' key components into a key.")
@_lmk_id
@click.option(
    "--usage",
    default="K1",
    show_default=True,
    help="The TR-31 key usage. K0 and K1 are zone master keys (ZMKs).",
)
@components.algorithm_option
@click.option(
    "--mode-of-use", default="N", show_default=True, help="The TR-31 mode of use. N allows all operations."
)
@click.option(
    "--exportability",
    type=click.Choice(["N", "E", "S"]),
    help="How the key may be exported: N never, E only in a key block, S in any form. The default is N, or "
    "S under the variant LMK, which cannot restrict a key.",
)
@click.option(
    "--components",
    "count",
    type=_COMPONENTS,
    default=2,
    show_default=True,
    metavar="N",
    help="Number of officers who each enter a key component.",
)
@proposal_options
def load_key(
    lmk_id: int,
    usage: str,
    algorithm: str,
    mode_of_use: str,
    exportability: str | None,
    count: int,
    options: ProposalOptions,
) -> None:
    """Combine plaintext key components, each entered by an officer, into a key.

    Use this, for example, for a zone master key that is shared with a partner. When the last officer
    approves, the key is printed, encrypted under the LMK.

    Under the variant LMK, the algorithm must be T2 or T3, and the usage selects the key type: K0 and K1 give
    type 000.
    """
    if exportability is None:
        with connect_admin(options.common) as admin:
            is_variant = any(lmk.variant and lmk.lmk_id == lmk_id for lmk in admin.status().lmks)
        exportability = "S" if is_variant else "N"
    wanted = payment_pb2.LoadKey(
        usage=usage,
        algorithm=algorithm,
        mode_of_use=mode_of_use,
        exportability=exportability,
        components=count,
    )
    propose(Proposal(lmk_id=lmk_id, load_key=wanted), options)


@payment_group.command("encrypt-table", short_help="Encrypt a PIN decimalization table under an LMK.")
@click.argument("table")
@_lmk_id
@own_officers_option
@proposal_options
def encrypt_table(table: str, lmk_id: int, options: ProposalOptions) -> None:
    """Encrypt a 16-digit PIN decimalization table under a local master key (LMK).

    Host commands that use a live (non-test) LMK accept only encrypted tables.
    """
    propose(Proposal(lmk_id=lmk_id, encrypt_table=payment_pb2.EncryptTable(table=table)), options, "")


@payment_group.command(
    "reset-fraud-detection", short_help="Unblock PIN verification after too many failures."
)
@own_officers_option
@proposal_options
def reset_fraud_detection(options: ProposalOptions) -> None:
    """Unblock PIN verification after too many failed attempts have blocked it (host error code 39)."""
    propose(Proposal(reset_fraud_detection=payment_pb2.ResetFraudDetection()), options)


for _command in (
    ceremony_commands.approve,
    ceremony_commands.cancel,
    ceremony_commands.transcript,
    components.component_group,
    send_command.send,
):
    payment_group.add_command(_command)
