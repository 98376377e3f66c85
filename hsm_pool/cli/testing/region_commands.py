"""mhsm region: add a second region to a Managed HSM, and rehearse outages."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

import click

from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.lazy import LazyGroup
from hsm_pool.cli.common.options import Decorator, collect, combine, directory_options, yes_option
from hsm_pool.cli.common.output import format_count, report
from hsm_pool.cli.common.prompts import confirmed
from hsm_pool.cli.common.terminal import echo
from hsm_pool.client.command_lines import command, quote
from hsm_pool.client.region_files import FIRMWARE_FLOOR, SECURITY_DOMAIN
from hsm_pool.client.region_pair import WAIT_SECONDS, LostChanges, Status
from hsm_pool.cloud.region_controls import Regions
from hsm_pool.status.checks import regions
from hsm_pool.status.findings import as_text, steps_of

_REGION = click.argument("name", metavar="REGION")
_LOSE = "delete the keys, roles and logs in {name}?"
_REMOVE = "delete the extended region and its audit logs?"
_LOST_WARNINGS = {
    SECURITY_DOMAIN: "the new security domain was lost, so the previous file and its officers are in force "
    "again: repeat the ceremony after the refill, and then take a backup",
    FIRMWARE_FLOOR: "the other region has a lower firmware floor: patch it before the refill",
}
_TIMEOUT = click.option(
    "--timeout", type=click.FloatRange(0.1, 3600), default=WAIT_SECONDS, metavar="SECONDS", help="Time limit."
)


@dataclass(frozen=True, slots=True)
class _Options:
    data_dir: Path
    as_json: bool
    timeout: float
    yes: bool = False
    name: str | None = None
    duration: str | None = None


@click.group("region", cls=LazyGroup)
def region_group() -> None:
    """Add a second region to a Managed HSM, and rehearse outages. See mhsm help regions.

    To select an additional Managed HSM, pass its directory, hsms/NAME, as --data-dir.
    """


def _add_command(
    name: str, summary: str, method: Callable[..., Any], *parameters: Decorator, prompt: str = ""
) -> None:
    """Add a command that calls a method of Regions, and then shows the status."""

    def run(options: _Options) -> None:
        def on_progress(obstacle: str) -> None:
            if not options.as_json:
                echo(f"waiting: {obstacle}", err=True)

        regions = Regions(options.data_dir, timeout_seconds=options.timeout, on_progress=on_progress)
        arguments = [value for value in (options.name, options.duration) if value is not None]
        retry = command("mhsm region {} {} --yes", name, arguments)
        if prompt and not options.yes and not confirmed(prompt.format(name=options.name), retry):
            fail("nothing was done")
        result = method(regions, *arguments)
        status = regions.status()
        document = asdict(status)
        lines = status_lines(status) or ["the Managed HSM has no extended region"]
        if isinstance(result, LostChanges):
            document["lost"] = asdict(result)
            lines.insert(0, f"{format_count(result.changes, 'change')} lost with {result.region}")
            if result.counted_at:
                lines[0] += f", as last counted at {result.counted_at}; any later changes were lost too"
            lines[1:1] = [_LOST_WARNINGS[change] for change in result.pending]
        report(document, as_json=options.as_json, text=lines, next_steps=next_steps(status))

    register = region_group.command(name, help=inspect.getdoc(method), short_help=summary)
    register(combine(*parameters, _TIMEOUT, directory_options, collect("options", _Options))(run))


_add_command("add", "Extend the Managed HSM to a second region.", Regions.add, _REGION)
_add_command("status", "Show both regions and their replication.", Regions.status)
_add_command("wait", "Wait until the changes that are due have arrived.", Regions.wait)
_add_command("lag", "Delay replication on a testing pool.", Regions.set_lag, click.argument("duration"))
_add_command("cut-link", "Stop replication. Both regions continue to serve.", Regions.cut_link)
_add_command("restore-link", "Resume replication.", Regions.restore_link)
_add_command("stop", "Stop a region, and keep its data.", Regions.stop, _REGION)
_add_command("lose", "Stop a region, and delete its data.", Regions.lose, _REGION, yes_option, prompt=_LOSE)
_add_command("start", "Start a stopped or lost region.", Regions.start, _REGION)
_add_command("remove", "Remove the second region.", Regions.remove, yes_option, prompt=_REMOVE)


def status_lines(current: Status) -> list[str]:
    lines = []
    for region in current.regions:
        line = f"region {region.name} ({region.role}): {region.state}; {region.backlog}"
        lines += [line, f"  --data-dir {quote(region.data_directory)}"]
    if current.link_cut:
        lines.append("link: cut")
    elif current.link_failure and all(region.state == "serving" for region in current.regions):
        lines.append(f"link: {current.link_failure}")
    return lines


def next_steps(current: Status) -> str:
    """Return the commands that undo the rehearsal's controls, or complete a patch."""
    return as_text(steps_of(regions.check(current)))
