"""The page that shows the audit log as a live list of requests, and explains why a request was denied."""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from starlette.responses import Response

from hsm_pool.cli.audit.query_commands import full_identity
from hsm_pool.client import audit_calls
from hsm_pool.client.audit_records import Entry, damage_message
from hsm_pool.client.command_lines import join
from hsm_pool.client.pool import Pool
from hsm_pool.common.audit.audit_record import TOKEN_PREFIX, AuditRecord
from hsm_pool.console import permissions
from hsm_pool.console.assignments import Assignments, Finding
from hsm_pool.console.audit_feed import DENIED, WINDOWS, Filter
from hsm_pool.console.clients import ADMINISTRATOR
from hsm_pool.console.forms import Action, Done, Form, Values
from hsm_pool.console.visit import Page, Visit
from hsm_pool.errors import BY_REASON, AuditRecordNotFound, InvalidField, MHSMError
from hsm_pool.limits import PARTITIONS
from hsm_pool.partition.core.access.roles import WHOLE_POOL, vault_of_scope
from hsm_pool.partition.core.access.vault_access import permission_for
from hsm_pool.partition.services.pipeline.operations import OPERATIONS
from mhsm.audit.v1 import audit_pb2

_CALL_SECONDS: Final = 5.0
_RESULTS: Final = ("Success", "Failed", "Denied")
_DENIED_FIELD: Final = f'"resultSignature": "{DENIED}"'
_OPERATIONS: Final = sorted({rule.audit_name for rule in OPERATIONS.values() if rule.actions})


@dataclass(frozen=True, slots=True)
class _Row:
    record: AuditRecord
    partition: int
    index: int
    caller: str
    target: str
    grants: list[permissions.Grant]


def _row(entry: Entry) -> _Row:
    record = entry.record
    return _Row(
        record=record,
        partition=entry.partition,
        index=entry.position,
        caller=record.caller,
        target=record.object_id or record.vault or record.role_scope,
        grants=permissions.for_record(record, record.caller.removeprefix(TOKEN_PREFIX)),
    )


def _list(visit: Visit) -> Response:
    visit.title, visit.section = "Requests", "requests"
    given = {name: visit.parameter(name).strip() for name in ("operation", "caller", "key", "result")}
    pool = visit.pool(ADMINISTRATOR, _CALL_SECONDS)
    callers = visit.principals.callers(given["caller"])
    identities = tuple(full_identity(caller, pool.connection.pool_id) for caller in callers)
    tools = tuple(visit.principals.callers(ADMINISTRATOR))
    wanted = Filter(given["operation"], identities, given["key"], given["result"], tools)
    rejected = None
    damage: list[str] = []
    try:
        if wanted.result not in {"", *_RESULTS}:
            raise InvalidField(f"result must be one of {', '.join(_RESULTS)}", field="result")
        entries, errors, damage = visit.console.feed.newest(pool, wanted)
    except InvalidField as error:  # the page keeps the filters, so that the user can correct them
        entries, errors, rejected = [], {}, visit.problem(error)
    logs = {}
    for index in range(PARTITIONS):
        if index not in errors:
            with suppress(MHSMError):
                logs[index] = pool.partition_status(index)
    queries = [] if rejected else [_query(visit, wanted, caller) for caller in callers]
    return visit.render(
        "requests.html",
        rejected.status if rejected else 200,
        rejected=rejected,
        rows=[_row(entry) for entry in entries],
        errors=errors,
        damage=damage,
        logs=logs,
        given=given,
        results=_RESULTS,
        operations=_OPERATIONS,
        searched=WINDOWS[-1],
        verification=visit.console.verification,
        queries=queries,
    )


def _query(visit: Visit, wanted: Filter, caller: str) -> str:
    """Return the command that selects a caller's records with the page's filters."""
    options = {
        "operation": wanted.operation,
        "caller": caller,
        "key": wanted.key,
        "result": wanted.result_type,
    }
    words = ["mhsm", "audit", "query"]
    words += [word for name, value in options.items() if value for word in (f"--{name}", value)]
    if wanted.result != "Denied":
        return visit.clients.command(*words)
    return f"{visit.clients.command(*words, '--json')} | {join(['grep', _DENIED_FIELD])}"


def _cause(record: AuditRecord) -> str:
    """Say why a request failed. The record has only the error's reason, not its message."""
    if fault := record.properties.get("injectedFault"):
        return f"A test injected fault {fault} into it: {record.properties.get('injectedEffect', '')}."
    error = BY_REASON.get(record.reason)
    return (error.__doc__ or "").partition("\n")[0].replace("``", "") if error else ""


def _show(visit: Visit) -> Response:
    visit.title, visit.section, visit.trail = "Request", "requests", [("Requests", "/requests")]
    partition, index = visit.number("partition", PARTITIONS - 1), visit.number("index", 2**63)
    pool = visit.pool(ADMINISTRATOR, _CALL_SECONDS)
    request = audit_pb2.QueryRecordsRequest(start_index=index, page_size=1)
    records = pool.call(audit_calls.query_records(request), partition).records
    if not records or records[0].index != index:
        raise AuditRecordNotFound(f"partition {partition} has no audit record {index}")
    record = AuditRecord.parse_or_none(records[0].json)
    if record is None:
        raise AuditRecordNotFound(damage_message(partition, index))
    row = _row(Entry(partition=partition, position=index, record=record))
    visit.title = row.record.operation
    policy: list[str] = []
    if row.grants and (grant := row.grants[0]).vault:
        with suppress(MHSMError):
            vault = pool.get_vault(grant.vault)
            if vault.uses_access_policies:  # it ignores role assignments
                held = [
                    permission
                    for entry in vault.access_policies
                    if entry.principal_id == grant.principal
                    for permission in entry.permissions
                ]
                missing = permission_for(grant.action, listing=row.record.traits.lists)
                policy = ["mhsm", "vault", "set-policy", vault.name, "--assignee", grant.principal]
                policy += [
                    word for each in dict.fromkeys([*held, missing]) for word in ("--permission", each)
                ]
    findings, scopes = _explain(visit, pool, row)
    return visit.render(
        "request.html",
        row=row,
        partition=partition,
        index=index,
        document=json.dumps(row.record.document, indent=2, ensure_ascii=False),
        policy=policy,
        cause=_cause(record),
        findings=findings,
        scopes=scopes,
    )


def _explain(visit: Visit, pool: Pool, row: _Row) -> tuple[list[Finding], list[str]]:
    """Return the caller's assignments that matter for a request, and the scopes at which it lacks a role."""
    needs = permissions.needs_of(row.record)
    if not needs or not (row.grants or row.record.succeeded):
        return [], []
    with suppress(MHSMError):
        vault = vault_of_scope(needs[0].scope)
        if vault and needs[0].is_in_vault and pool.get_vault(vault).uses_access_policies:
            return [], []
        assignments = Assignments(pool, visit.cloud)
        findings = assignments.explain(row.caller.removeprefix(TOKEN_PREFIX), needs)
        granting = [finding for finding in findings if finding.grants]
        if not row.grants:
            return granting, []
        is_known = len(needs) == 1 and needs[0].resource_scope not in {"", WHOLE_POOL}
        return findings, assignments.scopes_above(
            needs[0].resource_scope
        ) if is_known and not granting else []
    return [], []


def _verify(visit: Visit) -> Form:
    visit.section = "requests"
    clients = visit.clients
    words = ["mhsm", "audit", "verify"]
    token = ["--token-file", str(clients.token_file)] if clients.token_file else []
    if not token:
        clients.require_administrator()  # the command has no --as

    def run(_: Values) -> Done:
        visit.console.verification.start([*words, *token], clients.data_directory)
        return Done()

    description = (
        "This reads all three logs and compares them with each other, with their signed checkpoints and with "
        "the hash chain in etcd."
    )
    return Form("Verify the audit logs", "Verify", words, run, "/requests", description)


PAGES: Final[dict[str, Page]] = {"/requests": _list, "/requests/{partition}/{index}": _show}
ACTIONS: Final[dict[str, Action]] = {"audit/verify": _verify}
