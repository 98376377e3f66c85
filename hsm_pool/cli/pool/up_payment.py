"""Applies the ``--payment`` options of ``mhsm up``. This module is imported only if they are used."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.pool import start_failures
from hsm_pool.cli.pool.pool_settings import require_stopped
from hsm_pool.client import data_directory
from hsm_pool.common.settings import PaymentSettings
from hsm_pool.node.provisioning import payment_settings, ports


def store_choices(directory: Path, given: dict[str, Any]) -> None:
    """Save the Payment HSM options given to ``mhsm up``. Exit with an error if the pool cannot use them."""
    if data_directory.pool_settings(directory)["format"] != data_directory.POOL_FORMAT:
        if given == {"payment": False}:
            return
        fail("--payment is for a pool on one machine", "mhsm help payment")
    current = payment_settings.stored(directory)
    chosen: list[PaymentSettings | None] = [None] * len(current)
    if given.get("payment", any(current)):
        chosen = payment_settings.wanted(directory, _changes(given))
    elif given.keys() - {"payment"}:
        fail("the --payment-... options need --payment", "mhsm help payment")
    if chosen == current:
        return
    require_stopped(directory)
    if chosen[0]:
        _check_ports(directory, chosen[0], current[0])
    payment_settings.store(directory, chosen)


def _changes(given: dict[str, Any]) -> dict[str, Any]:
    changes = {
        name: given[f"payment_{name}"]
        for name in ("header_bytes", "pin_failures_max")
        if f"payment_{name}" in given
    }
    for option, name in (("payment_port", "shared_endpoint"), ("payment_plain_port", "plain_endpoint")):
        if option in given:
            changes[name] = f"127.0.0.1:{given[option]}" if given[option] else None
    return changes


def _check_ports(directory: Path, chosen: PaymentSettings, current: PaymentSettings | None) -> None:
    released = {current.shared_endpoint, current.plain_endpoint} if current else set()
    used = {*ports.endpoints_in(directory), f"127.0.0.1:{ports.rest_port(directory)}"} - released
    for endpoint in filter(None, (chosen.shared_endpoint, chosen.plain_endpoint)):
        if endpoint in used:
            fail(f"the pool already uses {endpoint} for something else", "choose another port")
        if taken := ports.first_taken([endpoint]):
            fail(start_failures.explain_port_in_use(taken)[0], "choose another port")
        used.add(endpoint)
