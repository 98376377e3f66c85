"""Explains what happened to a program's requests during one ``mhsm run``.

Compatibility findings are the requests that Azure would have rejected. They are read over REST, because
importing the gRPC client would add a noticeable delay to every run.

The 403 responses of vaults and Managed HSMs have Azure's text, in which a remedy is absent or easy to miss.
If the program failed, the denials are read from the audit logs.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_address, ip_network
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final

from hsm_pool.cli.common.suggestions import firewall_hints, print_next_steps, with_pool_options
from hsm_pool.cli.common.terminal import echo, warn
from hsm_pool.client import region_files, tokens
from hsm_pool.client.azure.compat_summary import (
    POLICY_GAP,
    Finding,
    no_response_from,
    policy_overflow,
    summary_lines,
)
from hsm_pool.client.command_lines import command, for_pool
from hsm_pool.client.connection import Connection, NoClient, NoConnection
from hsm_pool.cloud.routing import routes
from hsm_pool.common import timestamps
from hsm_pool.common.azure.compat_rules import (
    ASSUMED_RESOURCE,
    EXCLUDED_REGION,
    LOST_CHANGES,
    PLACEHOLDER,
    REGION_LAG,
    RESTORE_EXCEPTION,
)
from hsm_pool.common.network import http_client
from hsm_pool.data_directory.cloud_settings import hosted_directory
from hsm_pool.errors import MHSMError, VaultNotFound
from hsm_pool.node.process_control.processes import state_of

if TYPE_CHECKING:
    from hsm_pool.client.pool import Pool
    from hsm_pool.common.audit.audit_record import AuditRecord

_FINDINGS_TIMEOUT_SECONDS: Final = 3.0
_FETCH_ERRORS: Final = (tokens.NoIssuer, OSError, ValueError)
_FINDINGS_ATTEMPTS_MAX: Final = 2
"""An incomplete report is requested again, because a busy partition may have missed the short timeout."""
_PAUSED: Final = "T"
"""The state of a process after SIGSTOP."""
_SHOWN_NOTICES: Final = (
    PLACEHOLDER.name,
    ASSUMED_RESOURCE.name,
    EXCLUDED_REGION.name,
    LOST_CHANGES.name,
    REGION_LAG.name,
    RESTORE_EXCEPTION.name,
)
"""Other notices concern Azure's future, so only ``mhsm compat report`` shows them."""
_DENIALS_TIMEOUT_SECONDS: Final = 2.0
"""Maximum number of failed requests that are read from each partition's log."""
_HINTS_MAX: Final = 3
"""Maximum number of vaults that are explained, and of denials for each Managed HSM."""
_SEED_ADVICE: Final = "set up a temporary pool's vaults and roles with --seed-file\nmhsm help seed"
_NETWORK_ADVICE: Final = "if the vault has a private endpoint, the run needs --network private"
_HSM_NETWORK_ADVICE: Final = "pass --network private for an endpoint, or --network ADDRESS for an IP rule"
_SELECTOR_HINT: Final = (
    "mhsm: this run signs in as the development client, which has all roles, and may ignore the program's "
    "choice of a managed identity. To test that identity's access, use --identity NAME (mhsm help identities)"
)


def warn_of_dropped_selector(connection: Connection, since_ms: int, run_id: str) -> None:
    """Print a hint if the program may have got the development client instead of a managed identity."""
    client_id = os.environ.get("AZURE_CLIENT_ID", "")
    with suppress(tokens.NoIssuer, OSError):
        if tokens.may_have_dropped_selector(connection, since_ms, run_id, client_id):
            echo(_SELECTOR_HINT, err=True)


def _fetch_findings(connection: Connection, since_ms: int, run_id: str) -> dict[str, Any]:
    """Return the reports of the running regions as one."""
    assert connection.rest
    paused = _paused_partitions(connection)
    urls = {connection.rest.url: paused}
    if paused:  # the shared port also assigns connections to a paused partition
        running = [entry for entry in connection.partitions if entry.index not in paused]
        if not running:
            raise OSError("all partitions are paused")
        urls = {f"https://{running[0].rest_endpoint}": paused}
    if connection.gateway and Path(connection.data_directory, region_files.DIRECTORY).exists():
        hsm = routes.read(Path(connection.data_directory, routes.FILE)).hsms[
            connection.gateway.hsm_name.lower()
        ]
        host = connection.rest.url.rpartition(":")[0]
        urls = {f"{host}:{region.port}": [] for region in hsm.regions if region.accepts_requests} or urls
    merged: dict[str, Any] = {"findings": [], "notices": [], "missing_partitions": [], "discarded": 0}
    for url, skipped in urls.items():
        query = f"since={since_ms}&run={run_id}&skip={','.join(map(str, skipped))}"
        report = _fetch_report(connection, f"{url}/_mhsm/compat/findings?{query}", skipped)
        for name in merged.keys() & report.keys():
            merged[name] += report[name]
    return merged | {"missing_partitions": sorted(set(merged["missing_partitions"]))}


def _paused_partitions(connection: Connection) -> list[int]:
    """Return the partitions that would only delay the report until its timeout."""
    states = {entry.index: state_of(entry.process_ids.get("partition")) for entry in connection.partitions}
    return [index for index, state in states.items() if state == _PAUSED]


def _fetch_report(connection: Connection, url: str, skipped: Sequence[int]) -> dict[str, Any]:
    assert connection.rest
    token = tokens.development_token(connection, "administrator")["access_token"]
    headers, tls = {"Authorization": f"Bearer {token}"}, http_client.tls_context(connection.rest.ca_file)
    for _ in range(_FINDINGS_ATTEMPTS_MAX):
        response = http_client.request(
            "GET", url, None, headers, tls=tls, timeout_seconds=_FINDINGS_TIMEOUT_SECONDS
        )
        if not response.is_success:
            raise OSError(f"the pool returned HTTP {response.status}")
        report: dict[str, Any] = response.json()
        if set(report["missing_partitions"]) <= set(skipped):
            break
    return report


def findings_so_far(connection: Connection) -> list[Mapping[str, object]]:
    """Return a new pool's findings before its program starts, which are those of its seed."""
    try:
        return list(_fetch_findings(connection, 0, "")["findings"])
    except _FETCH_ERRORS:
        echo(f"{POLICY_GAP}: the pool did not return those of the seed", err=True)
        return []


def summarize_findings(
    connection: Connection,
    since_ms: int,
    run_id: str = "",
    seed_findings: Sequence[Mapping[str, object]] = (),
) -> list[str]:
    """Return lines of text that summarize the recent requests that Azure would have rejected.

    Only requests since ``since_ms`` (Unix time in milliseconds) are included, except those that are tagged
    with another run. The last lines say why findings may be missing.

    ``seed_findings`` are added, and labeled as the seed's.
    """
    if connection.rest is None:
        return []
    try:
        report = _fetch_findings(connection, since_ms, run_id)
    except _FETCH_ERRORS:
        from hsm_pool.seed.policies import has_had_assignments  # slow to import

        gap = POLICY_GAP if has_had_assignments(connection) else "compatibility findings were not checked"
        return [f"{gap}: the pool did not return them"]
    labeled = [{**finding, "message": f"the seed {finding['message']}"} for finding in seed_findings]
    findings: list[Finding] = [SimpleNamespace(**finding) for finding in (*labeled, *report["findings"])]
    gaps = policy_overflow(findings, report["discarded"])
    if hosted_directory(Path(connection.data_directory), "").exists():
        from hsm_pool.tools.policy import hosted_findings  # slow to import

        hosted, hosted_gaps = hosted_findings.read(connection, since_ms)
        findings += hosted
        gaps += hosted_gaps
    lines = summary_lines(findings) + gaps
    notices = [notice for notice in report.get("notices", ()) if notice["rule"] in _SHOWN_NOTICES]
    lines += summary_lines([SimpleNamespace(**notice) for notice in notices], noun="notice")
    if missing := report["missing_partitions"]:
        lines.append(f"compatibility findings may be missing: {no_response_from(missing)}")
    return lines


def explain_denials(
    connection: Connection, since_ms: int, run_id: str = "", network: str = "public", *, temporary: bool
) -> None:
    """Print a cause and a remedy for each vault and Managed HSM that has denied a request.

    ``since_ms`` is the start of the run in Unix time. Requests that are tagged with another run are omitted.
    Nothing is printed for a pool that does not respond. ``network`` is the value of the run's ``--network``.
    """
    from hsm_pool.client.pool import Pool  # slow to import
    from hsm_pool.tools.access_report.sources import other_hsms

    def explain(resource: str, cause: str, next_steps: str) -> None:
        if temporary:  # the pool is gone before the user can run a command
            advice = [line for line in next_steps.splitlines() if "mhsm " not in line]
            next_steps = "\n".join([_SEED_ADVICE, *advice])
        echo(f"mhsm: a request to {resource} was denied: {cause}", err=True)
        print_next_steps(with_pool_options(next_steps))

    with (
        suppress(MHSMError, NoClient, OSError),
        Pool(connection, "administrator", timeout_seconds=_DENIALS_TIMEOUT_SECONDS) as pool,
    ):
        by_vault: dict[str, AuditRecord] = {}

        def noting_vaults() -> Iterator[AuditRecord]:  # a run can have too many denials for a list
            for record in _denials(pool, since_ms, run_id):
                if record.vault:
                    by_vault[record.vault] = record
                yield record

        of_hsm = list(_diagnose_hsm(noting_vaults()))
        for vault, record in list(by_vault.items())[:_HINTS_MAX]:
            explain(f"vault {vault}", *_diagnose(pool, vault, record.principal, record.address, network))
        for cause, remedy in of_hsm:
            explain("the Managed HSM", cause, remedy)
    extensions = Path(connection.data_directory, region_files.DIRECTORY).glob("[!.]*/")
    for path in (*other_hsms(connection), *extensions):
        with (
            suppress(MHSMError, NoClient, NoConnection, OSError),
            Pool.connect(path, "administrator", timeout_seconds=_DENIALS_TIMEOUT_SECONDS) as pool,
        ):
            for cause, remedy in _diagnose_hsm(_denials(pool, since_ms, run_id), path):
                explain(f"Managed HSM {path.name}", cause, remedy)


def _denials(pool: Pool, since_ms: int, run_id: str) -> Iterator[AuditRecord]:
    """Yield the records of the data plane requests with a bearer token that were denied."""
    from hsm_pool.client.audit_records import read_entries
    from mhsm.audit.v1 import audit_pb2

    since = timestamps.from_unix(since_ms / 1000, "milliseconds")
    for partition in pool.connection.partitions:
        request = audit_pb2.QueryRecordsRequest(from_time=since, result_type="Failed")
        with suppress(MHSMError):
            for _, _, record in read_entries(pool, partition.index, request, warn):
                is_own = record.has_token and record.may_belong_to(run_id)
                if is_own and record.is_denial and record.traits.data_plane:
                    yield record


def _diagnose_hsm(denials: Iterable[AuditRecord], directory: Path | None = None) -> Iterator[tuple[str, str]]:
    """Yield the cause and remedy of each distinct denial by the Managed HSM in ``directory``."""
    from hsm_pool.tools.access_report import grants, usage  # slow to import

    missing = set()
    is_blocked = False
    for record in denials:
        if record.denied_by_hsm_firewall:
            is_blocked = True
        elif record.checked_actions and not record.management_action:
            resource, action = usage.target_of("", record)
            if resource.type == usage.MANAGED_HSM:
                missing.add((record.principal, action))
    if is_blocked:
        yield "its firewall does not admit the program", _HSM_NETWORK_ADVICE
    for principal, action in sorted(missing)[:_HINTS_MAX]:
        for guid in grants.narrowest_roles(frozenset({action})):
            role = grants.BUILT_IN[guid].name
            cause = f"object ID {principal} has no role that allows {action}, such as {role}"
            assign = command("mhsm role assignment create --role {} --assignee {}", role, principal)
            yield cause, for_pool(assign, directory)


def _diagnose(pool: Pool, name: str, caller: str, address: str, network: str) -> tuple[str, str]:
    """Return a denial's cause and remedy from the vault's settings, because audit records have no cause."""
    try:
        vault = pool.get_vault(name)
    except VaultNotFound:
        return "the vault does not exist", command("mhsm vault create {}", name)
    if vault.HasField("deleted_time"):
        return "the vault is soft-deleted", command("mhsm vault recover {}", name)
    grant, remedy = "role", "mhsm role assignment create --help"
    if vault.uses_access_policies:
        grant, remedy = "access policy", "mhsm vault set-policy --help"
    cause = f"object ID {caller} has no {grant} that allows it"
    if network not in {"public", "private"}:
        address = network
    rules = [ip_network(rule) for rule in vault.allowed_networks]
    with suppress(ValueError):  # the record has no address, or a damaged one
        if any(ip_address(address) in rule for rule in rules):
            return cause, remedy
    if network == "private":  # the vault's settings do not list its private endpoints
        return f"{cause}, or the vault needs a private endpoint", remedy
    if rules and address:
        advice = [firewall_hints(name, address), _NETWORK_ADVICE]
        if allowed := next((rule[0] for rule in rules if rule.version == 4), None):
            advice.append(f"to run at an address that it allows, pass --network {allowed}")
        return f"its firewall does not allow {address}", "\n".join(advice)
    return cause + ("" if rules else ", or no network is allowed"), f"{remedy}\n{_NETWORK_ADVICE}"
