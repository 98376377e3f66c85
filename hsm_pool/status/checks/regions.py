"""Checks the other region, and the link to it."""

from __future__ import annotations

from collections.abc import Iterator

from hsm_pool.client.command_lines import words
from hsm_pool.client.region_files import FIRMWARE_FLOOR
from hsm_pool.client.region_pair import Status
from hsm_pool.status.findings import Code, Effect, Finding, Manual, Step


def check(current: Status, effect: Effect = Effect.LESS_REDUNDANCY) -> Iterator[Finding]:
    if current.link_cut:
        step = Step(words("mhsm region restore-link"), manual=None)
        yield Finding(Code.REGION_DEGRADED, "the link between the regions is cut", effect, None, (step,))
    for region, other in zip(current.regions, reversed(current.regions), strict=True):
        if region.state in {"stopped", "lost"}:
            text = f"to refill {region.name} from the other region:" if region.state == "lost" else ""
            step = Step(words("mhsm region start {}", region.name), text, manual=None)
            yield Finding(
                Code.REGION_DEGRADED, f"region {region.name} is {region.state}", effect, None, (step,)
            )
        if FIRMWARE_FLOOR in other.pending:
            message = f"region {region.name} runs firmware below the other region's floor"
            step = Step(
                words("mhsm-fabric patch VERSION --data-dir {}", region.data_directory),
                manual=Manual.FIRMWARE,
            )
            yield Finding(Code.REGION_DEGRADED, message, effect, None, (step,))
