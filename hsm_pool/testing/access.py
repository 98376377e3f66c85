"""Creates, merges and checks the access reports of a pytest run."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from hsm_pool.client.connection import Connection
from hsm_pool.tools.access_report import formats, report, sources
from security_domain import saved_json
from security_domain.errors import UnreadableFile

_RANDOM_VAULT: Final = re.compile(r"test-[0-9a-f]{16}")
_FIXTURE_VAULT: Final = "key-vault-fixture"
"""Replaces the random names of the ``key_vault`` fixture, so that reports can be compared."""


def create(connection: Connection, since_ms: int) -> report.Report:
    created = sources.create_after_run(connection, sources.starting_at(since_ms))
    for principal in created["principals"]:
        for resource in principal["resources"]:
            if _RANDOM_VAULT.fullmatch(resource["name"]):
                resource["name"] = _FIXTURE_VAULT
    return created


def validate(saved: bytes) -> None:
    """Raise ValueError if ``saved`` is not a JSON report."""
    try:
        report.allowance(saved_json.load(saved))
    except UnreadableFile as error:
        raise ValueError(str(error)) from None


def summarize(
    reports: list[report.Report | None], show: bool, output: Path | None, saved: bytes, saved_name: str
) -> tuple[list[str], list[str], bytes]:
    """Return the lines to show, the problems compared to a ``saved`` report, and the content of ``output``.

    None in ``reports`` stands for a process that crashed, or that lost its simulator.
    """
    merged = report.merge([one or report.empty("a pytest process ended without a report") for one in reports])
    lines: list[str] = []
    problems: list[str] = []
    content = b""
    if show:
        lines += formats.render(merged, "text")
    if output:
        form = formats.format_of(output)
        lines += [line for line in formats.caveats(merged, form) if line not in lines]
        content = formats.to_bytes(formats.render(merged, form))
    if saved:
        allowed = report.allowance(saved_json.load(saved))
        problems += report.check(merged, allowed)
        if not report.allowance(merged) <= allowed:
            problems.append(report.update_hint(saved_name, "--mhsm-access-output"))
    return list(map(formats.printable, lines)), list(map(formats.printable, problems)), content
