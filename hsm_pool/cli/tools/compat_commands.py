"""mhsm compat: report the requests that Azure would have rejected."""

from __future__ import annotations

from datetime import UTC
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from hsm_pool.cli.common.exit_codes import FAILED, UNREACHABLE, fail
from hsm_pool.cli.common.lazy import LazyGroup
from hsm_pool.cli.common.options import CommonOptions, as_administrator
from hsm_pool.client.azure.compat_summary import no_response_from, summary_lines
from hsm_pool.client.region_files import condition
from hsm_pool.common import timestamps
from hsm_pool.data_directory.cloud_settings import hosted_directory

if TYPE_CHECKING:
    from mhsm.compat.v1 import compat_pb2


@click.group("compat", cls=LazyGroup)
def compat_group() -> None:
    """Report the REST requests that Azure would have rejected. See mhsm help compatibility."""


@compat_group.command("report", short_help="List the requests that Azure would have rejected.")
@click.option(
    "--check",
    is_flag=True,
    help="Exit with 1 if Azure would have rejected any request, or with 5 if the report may be incomplete.",
)
@as_administrator
def report_(check: bool, common: CommonOptions) -> None:
    """List the requests that Azure would have rejected, with how often each occurred and how to fix it."""
    from hsm_pool.client import region_findings, region_pair  # slow: they import grpc

    with common.connect_to(common.data_dir) as pool:
        response = region_findings.read(pool, connect=common.connect_to)
        regions = region_pair.region_directories(pool.connection.data_directory)
        hosted = hosted_directory(Path(pool.connection.data_directory), "")
    # Partitions store their findings in memory, and each additional Managed HSM is a separate pool.
    not_checked = ["requests from before each partition's last start"]
    not_checked += [f"the Managed HSM {path.name}" for path in sorted(hosted.glob("[!.]*/"))]
    not_checked += [f"the stopped region {name}" for name in regions if condition(regions[name]) != "running"]
    lines = summary_lines(response.findings, per_rule_max=None) or ["no findings"]
    lines += summary_lines(response.notices, per_rule_max=None, noun="notice")
    if response.discarded:
        lines.append(f"older findings that were discarded: {response.discarded}")
    if response.missing_partitions:
        lines.append(f"the report is incomplete: {no_response_from(response.missing_partitions)}")
    lines += [f"not checked: {subject}" for subject in not_checked]
    document = {
        "findings": [_document(finding) for finding in response.findings],
        "notices": [_document(notice) for notice in response.notices],
        "strict_rules": list(response.strict_rules),
        "missing_partitions": list(response.missing_partitions),
        "discarded": response.discarded,
        "not_checked": not_checked,
    }
    next_steps = "mhsm help compatibility\nmhsm compat clear" if response.findings else ""
    common.report(document, text=lines, next_steps=next_steps)
    if check and (response.findings or response.missing_partitions):
        click.get_current_context().exit(FAILED if response.findings else UNREACHABLE)


@compat_group.command("clear")
@as_administrator
def clear(common: CommonOptions) -> None:
    """Clear the record of requests that Azure would have rejected."""
    from hsm_pool.client import region_findings  # slow: it imports grpc

    with common.connect_to(common.data_dir) as pool:
        missing = region_findings.clear(pool, common.connect_to)
    if missing:
        fail(f"some findings may remain: {no_response_from(missing)}", "mhsm status", UNREACHABLE)
    common.report({"cleared": True}, text="cleared the findings")


def _document(finding: compat_pb2.Finding) -> dict[str, Any]:
    times = {
        name: timestamps.from_datetime(getattr(finding, name).ToDatetime(UTC), "milliseconds")
        for name in ("first_time", "last_time")
    }
    names = ("rule", "vault", "message", "azure", "remedy", "count")
    return {**{name: getattr(finding, name) for name in names}, **times}
