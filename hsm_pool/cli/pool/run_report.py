"""Explains what happened to a program's requests during one ``mhsm run``.

Compatibility findings are the requests that Azure would have rejected. They are read over REST, because
importing the gRPC client would add a noticeable delay to every run.

A vault's 403 responses have Azure's text, in which a remedy is absent or easy to miss. If the program failed,
the denials are read from the audit logs.
"""

from __future__ import annotations

import http.client
import json
import urllib.request
from contextlib import suppress
from datetime import UTC, datetime
from ipaddress import ip_address, ip_network
from types import SimpleNamespace
from typing import TYPE_CHECKING, Final

from hsm_pool.cli.common.suggestions import firewall_hints, print_next_steps, with_pool_options
from hsm_pool.cli.common.terminal import echo
from hsm_pool.client import tokens
from hsm_pool.client.compat_summary import no_response_from, summary_lines
from hsm_pool.client.connection import Connection, NoClient
from hsm_pool.common import issuer_server
from hsm_pool.errors import MHSMError, PermissionDenied

if TYPE_CHECKING:
    from hsm_pool.client.pool import Pool

_FINDINGS_TIMEOUT_SECONDS: Final = 3.0
_FINDINGS_ATTEMPTS_MAX: Final = 2
"""An incomplete report is requested again, because a busy partition may have missed the short timeout."""
_FINDINGS_BYTES_MAX: Final = 4 * 1024 * 1024
_DENIALS_TIMEOUT_SECONDS: Final = 2.0
_RECORDS_MAX: Final = 1_000
"""Maximum number of failed requests that are read from each partition's log."""
_VAULTS_MAX: Final = 3


def summarize_findings(connection: Connection, since_ms: int) -> list[str]:
    """Return lines of text that summarize the recent requests that Azure would have rejected.

    Only requests since ``since_ms`` (Unix time in milliseconds) are included. The list is empty if the pool
    does not respond. If a partition does not respond, the last line says so.
    """
    if connection.rest is None:
        return []
    try:
        token = tokens.development_token(connection, "administrator")["access_token"]
        request = urllib.request.Request(  # noqa: S310 - the pool's https URL
            f"{connection.rest.url}/_mhsm/compat/findings?since={since_ms}",
            headers={"Authorization": f"Bearer {token}"},
        )
        opener = issuer_server.opener(connection.rest.ca_file)
        for _ in range(_FINDINGS_ATTEMPTS_MAX):
            with opener.open(request, timeout=_FINDINGS_TIMEOUT_SECONDS) as response:
                report = json.loads(response.read(_FINDINGS_BYTES_MAX))
            if not report["missing_partitions"]:
                break
    except (tokens.NoIssuer, OSError, ValueError, http.client.HTTPException):
        return []
    lines = summary_lines(SimpleNamespace(**finding) for finding in report["findings"])
    if missing := report["missing_partitions"]:
        lines.append(f"compatibility findings may be missing: {no_response_from(missing)}")
    return lines


def explain_denials(connection: Connection, since_ms: int, *, temporary: bool) -> None:
    """Print a cause and a remedy for each vault that has denied a request since ``since_ms`` (Unix time).

    A vault that does not exist gets the same text as one in which the caller has no role. Nothing is printed
    if the pool does not respond.
    """
    from hsm_pool.client.pool import Pool  # slow to import

    with (
        suppress(MHSMError, NoClient, OSError),
        Pool(connection, "administrator", timeout_seconds=_DENIALS_TIMEOUT_SECONDS) as pool,
    ):
        for vault, address in list(_denials(pool, since_ms).items())[:_VAULTS_MAX]:
            if _is_blocked(pool, vault, address):
                cause, next_steps = f"its firewall does not allow {address}", firewall_hints(vault, address)
            else:
                cause = "the vault does not exist, the caller has no permission, or no network is allowed"
                next_steps = f"mhsm role assignment create --help\nmhsm vault create {vault}"
            if temporary:  # the pool is gone before the user can run a command
                next_steps = "set up a temporary pool's vaults and roles with --seed-file\nmhsm help seed"
            next_steps += "\nif the vault has a private endpoint, the run needs --network private"
            echo(f"mhsm: a request to vault {vault} was denied: {cause}", err=True)
            print_next_steps(with_pool_options(next_steps))


def _denials(pool: Pool, since_ms: int) -> dict[str, str]:
    """Return the names of the vaults that denied a bearer token, each with the address of one such caller."""
    from hsm_pool.client import audit_calls
    from mhsm.audit.v1 import audit_pb2

    since = datetime.fromtimestamp(since_ms / 1000, UTC).isoformat(timespec="milliseconds")
    request = audit_pb2.QueryRecordsRequest(
        from_time=since.replace("+00:00", "Z"), result_type="Failed", page_size=_RECORDS_MAX
    )
    denials = {}
    for partition in pool.connection.partitions:
        with suppress(MHSMError):
            for entry in pool.call(audit_calls.query_records(request), partition.index).records:
                record = json.loads(entry.json)
                properties = record["properties"]
                parents = properties.get("keyName", "").split("/")[:-1]
                vault = parents[0] if parents else properties.get("vault")
                is_denial = record.get("resultDescription") == PermissionDenied.reason
                is_management = record["operationName"].startswith("Vault")
                if vault and is_denial and not is_management and record["identity"].startswith("token/"):
                    denials[vault] = record.get("callerIpAddress", "")
    return denials


def _is_blocked(pool: Pool, vault: str, address: str) -> bool:
    """Return whether a vault's firewall denies an address. Audit records do not tell denials apart."""
    try:
        networks = pool.get_vault(vault).allowed_networks
        return bool(networks) and not any(ip_address(address) in ip_network(network) for network in networks)
    except (MHSMError, ValueError):
        return False
