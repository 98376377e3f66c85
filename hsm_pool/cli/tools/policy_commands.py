"""The ``mhsm policy report`` command."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from itertools import groupby
from pathlib import Path

import click

from hsm_pool.cli.common import output
from hsm_pool.cli.common.exit_codes import FAILED, UNREACHABLE, fail
from hsm_pool.cli.common.lazy import LazyGroup
from hsm_pool.cli.common.options import directory_options
from hsm_pool.cli.common.output import format_count
from hsm_pool.cli.common.progress import progress_bars
from hsm_pool.cli.pool import cloud_options
from hsm_pool.cli.pool.programs.network_options import network_option, origin_of, own_gateway
from hsm_pool.client.cloud_errors import CloudError
from hsm_pool.cloud.client import CloudClient
from hsm_pool.common.azure.azure_policy.model import AssignedRule, Effect
from hsm_pool.data_directory.pool_files import SEED_EXCLUSIONS
from hsm_pool.tools.policy import policy_report

_HELP = "mhsm help azure-policy"


@click.group("policy", cls=LazyGroup)
def policy_group() -> None:
    """Report violations of Azure Policy assignments."""


@policy_group.command("report", short_help="List the resources and objects that violate an assignment.")
@click.option("--resource-group", "-g", "group", metavar="NAME", help="Check only this resource group.")
@click.option("--deny-only", is_flag=True, help="Skip the rules whose effect is Audit.")
@click.option("--objects-only", is_flag=True, help="Skip the rules for the settings of vaults and HSMs.")
@cloud_options.principal_option
@network_option
@directory_options
def report_command(
    group: str | None,
    deny_only: bool,
    objects_only: bool,
    principal: str,
    network: str,
    data_dir: Path,
    as_json: bool,
) -> None:
    """List the vaults, Managed HSMs, keys, secrets and certificates that violate an assignment.

    Exits with code 1 if there is a violation, or if something could not be checked. See mhsm help
    azure-policy.
    """
    if group == "":
        raise click.UsageError("--resource-group must not be empty")
    connection, gateway = cloud_options.running_gateway(data_dir)
    directory = Path(connection.data_directory)

    def include(rule: AssignedRule) -> bool:
        if deny_only and rule.effect is not Effect.DENY:
            return False
        return rule.definition.target.is_data_plane or not objects_only

    with ExitStack() as stack, progress_bars(as_json=as_json) as progress:
        if origin := origin_of(directory, network):
            url = stack.enter_context(own_gateway(directory, (), origin))
            connection = replace(connection, gateway=replace(gateway, proxy_url=url))
        client = CloudClient.of_principal(connection, principal)
        try:
            report = policy_report.create(client, group, include, partial(progress, "vaults and HSMs"))
        except CloudError as error:
            fail(f"cannot read the assignments: {error}", _HELP, FAILED if error.status else UNREACHABLE)
    if (directory / SEED_EXCLUSIONS).exists():
        report.gaps.append("the vaults that an interrupted seed excluded: mhsm up includes them again")
    output.report(report.to_json(), as_json=as_json, text=list(_lines(report)))
    if report.gaps:
        advice = f"the caller needs list rights, and --network for a vault behind a firewall\n{_HELP}"
        fail("the report is incomplete", advice, reason="POLICY_REPORT_INCOMPLETE")
    if report.entries:
        fail("the policy check failed", _HELP, reason="POLICY_VIOLATED")


def _lines(report: policy_report.Report) -> Iterator[str]:
    for name, entries in groupby(report.entries, lambda entry: entry.name):
        yield name
        for entry in entries:
            rule = entry.violation.rule
            mode = "" if rule.enforced else ", not enforced"
            yield f"  {rule.effect:<5}  {entry.violation.mismatch}"
            yield f"         {rule.definition.display_name} ({rule.assignment_name}{mode})"
    for gap in report.gaps:
        yield f"not checked: {gap}"
    if not report.checked:
        if not report.gaps:
            yield "not checked: no assignment applies to any resource or object"
        return
    violations = format_count(len(report.entries), "violation")
    assignments = format_count(report.assignments, "assignment")
    yield f"{violations} of {assignments}; resources and objects checked: {report.checked}"
