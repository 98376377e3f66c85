"""Moves a stopped pool off a firmware image that this release cannot run, for ``mhsm up``."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.terminal import warn
from hsm_pool.client.command_lines import command
from hsm_pool.node.files import table
from hsm_pool.node.process_control.process_facts import supervisor_process_id

if TYPE_CHECKING:
    from hsm_pool.cli.pool.up.damaged_files import Losses
    from hsm_pool.node.files.unsupported_firmware import Move

REASON = "FIRMWARE_UNSUPPORTED"


def plan(directory: Path, losses: Losses) -> dict[Path, list[Move]]:
    """Return the moves of the pool, its additional HSMs and its regions. Exit if one needs a signed image."""
    moves = {}
    for pool in (directory, *table.nested_pools(directory)):
        is_patched = any(pool.glob("nodes/*/firmware/active.json"))
        if not is_patched or losses.includes(pool) or supervisor_process_id(pool) is not None:
            continue
        from hsm_pool.node.files import unsupported_firmware  # slow, and few pools are patched

        try:
            moves[pool] = unsupported_firmware.plan(pool)
        except unsupported_firmware.SignedImageNeeded as error:
            fail(str(error), f"{_release_steps(pool)}\nthen run this command again", reason=REASON)
    return moves


def apply(moves: dict[Path, list[Move]]) -> None:
    for pool, nodes in moves.items():
        for move in nodes:
            move.apply()
        for old, new in sorted({(move.old, move.new) for move in nodes}):
            signed = f", signed as version {new}" if new else ""
            warn(
                f"this release cannot run firmware version {old}, so the pool in {pool} was moved to "
                f"the installed code{signed}; its keys are unchanged, but officers will see a new measurement"
            )


def _release_steps(pool: Path) -> str:
    from hsm_pool.tools.development import development_firmware

    if development_firmware.is_available(development_firmware.primary_of(pool)):
        return command("mhsm firmware release --data-dir {}", pool)
    release = command("mhsm firmware release --data-dir {} --keys DIRECTORY", pool)
    return f"{release}\nDIRECTORY has the signing keys of the pool's repository"
