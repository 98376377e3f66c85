"""mhsm key rotate and mhsm key rotation-policy."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click
from google.protobuf.json_format import MessageToDict

from hsm_pool.cli.common.lazy import LazyGroup
from hsm_pool.cli.common.options import CommonOptions, request_id_option, using_keys
from hsm_pool.cli.common.terminal import warn
from hsm_pool.cli.keys.key_output import resource, show_key
from hsm_pool.client.command_lines import command
from hsm_pool.errors import MHSMError
from hsm_pool.partition.core.objects.rotation import NO_EXPIRY, duration_days, lacks_expiry
from mhsm.keys.v1 import keys_pb2

if TYPE_CHECKING:
    from hsm_pool.client.pool import Pool


@click.command()
@click.argument("name")
@request_id_option
@using_keys
def rotate(name: str, request_id: str, vault: str, common: CommonOptions) -> None:
    """Rotate a key: create a new version with the same key type. The key must have a rotation policy."""
    with common.connect() as pool:
        rotated = pool.rotate_key(resource(name, vault), request_id)
    show_key(rotated, common, f"created {rotated.name}", command("mhsm key versions {}", name))


@click.group("rotation-policy", cls=LazyGroup)
def rotation_policy() -> None:
    """Manage automatic rotation and the lifetime of new key versions."""


@rotation_policy.command("show")
@click.argument("name")
@using_keys
def show_policy(name: str, vault: str, common: CommonOptions) -> None:
    """Show a key's rotation policy."""
    with common.connect() as pool:
        policy = pool.get_key_rotation_policy(resource(name, vault))
        remedies = _check_expiry(pool, name, vault, policy)
    changing = command("mhsm key rotation-policy update {} --help", name)
    known = policy.expiry_time or policy.lifetime_actions
    next_steps = command("mhsm key rotate {}", name) if known else changing
    _show_policy(resource(name, vault), policy, common, remedies or next_steps)


@rotation_policy.command("update")
@click.argument("name")
@click.option(
    "--time-after-create",
    default="",
    help="Rotate the key when its newest version reaches this age (ISO 8601, e.g. P90D).",
)
@click.option("--time-before-expiry", default="", help="Rotate this long before a version expires.")
@click.option("--expiry-time", default="", help="Lifetime of each new version; ISO 8601, e.g. P2Y.")
@click.option("--remove", is_flag=True, help="Remove the policy.")
@request_id_option
@using_keys
def update_policy(
    name: str,
    time_after_create: str,
    time_before_expiry: str,
    expiry_time: str,
    remove: bool,
    request_id: str,
    vault: str,
    common: CommonOptions,
) -> None:
    """Replace a key's entire rotation policy. No setting of the previous policy is kept."""
    if time_after_create and time_before_expiry:
        raise click.UsageError("give --time-after-create or --time-before-expiry, not both")
    if remove == bool(time_after_create or time_before_expiry or expiry_time):
        raise click.UsageError("give either policy options (such as --expiry-time) or --remove, but not both")
    with common.connect() as pool:
        policy = pool.update_key_rotation_policy(
            resource(name, vault),
            time_after_create=time_after_create,
            time_before_expiry=time_before_expiry,
            expiry_time=expiry_time,
            request_id=request_id,
        )
        remedies = _check_expiry(pool, name, vault, policy)
    next_steps = remedies or command("mhsm key rotation-policy show {}", name)
    if expires_before_rotation(time_after_create, expiry_time):
        next_steps = f"each version expires before the next one is created\n{next_steps}"
    _show_policy(resource(name, vault), policy, common, next_steps)


def _check_expiry(pool: Pool, name: str, vault: str, policy: keys_pb2.KeyRotationPolicy) -> str:
    """Warn if the policy can never rotate the key, and return the remedies; otherwise return ""."""
    rotating = (
        each for each in policy.lifetime_actions if each.action == keys_pb2.LIFETIME_ACTION_TYPE_ROTATE
    )
    before = next((each.time_before_expiry for each in rotating), "")
    try:
        expires = not before or pool.get_key(resource(name, vault)).attributes.HasField("expires")
    except MHSMError:  # the policy is stored, and this caller may be unable to read the key
        return ""
    if not lacks_expiry(before, newest_expires=expires):
        return ""
    warn(NO_EXPIRY)
    return "rotate it once, or set an expiry date\n" + command(
        "mhsm key rotate {}\nmhsm key update {} --expires TIME", name, name
    )


def expires_before_rotation(time_after_create: str, expiry_time: str) -> bool:
    if not (time_after_create and expiry_time):
        return False
    return duration_days(time_after_create, "time_after_create") > duration_days(expiry_time, "expiry_time")


def _show_policy(
    key_name: str, policy: keys_pb2.KeyRotationPolicy, common: CommonOptions, next_steps: str
) -> None:
    lines = [
        f"  rotated {action.time_after_create} after creation"
        if action.time_after_create
        else f"  rotated {action.time_before_expiry} before expiry"
        for action in policy.lifetime_actions
    ]
    if policy.expiry_time:
        lines.append(f"  a new version expires after {policy.expiry_time}")
    head = f"rotation policy of {key_name}" if lines else f"{key_name} has no rotation policy"
    common.report({"rotation_policy": MessageToDict(policy)}, text=[head, *lines], next_steps=next_steps)
