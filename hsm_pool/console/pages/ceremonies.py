"""The page on which an administrator starts a security-domain ceremony and follows its progress.

Officers submit their shares with the mhsm command, never through the console.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

from starlette.responses import Response

from hsm_pool.cli.security_domain import recovered_disk
from hsm_pool.cli.security_domain.begin_ceremony_commands import require_no_ceremony
from hsm_pool.client import calls
from hsm_pool.client.command_lines import Placeholder, join
from hsm_pool.client.pool import Pool
from hsm_pool.console.clients import ADMINISTRATOR, Clients
from hsm_pool.console.forms import PEM_CERTIFICATE, Action, Done, Field, Form, Values
from hsm_pool.console.visit import Page, Visit, valid_number
from hsm_pool.errors import InvalidField, NotFresh
from hsm_pool.limits import PARTITIONS
from hsm_pool.status import ceremonies, rescues
from hsm_pool.status.partitions import read_status_rows
from hsm_pool.status.rows import PartitionStatus, announced_rescue, ready_for_queries
from mhsm.security_domain.v1 import security_domain_pb2
from security_domain import container, officers
from security_domain.fingerprints import words, words_of_thumbprint

_PATH: Final = "/ceremonies"
_COMMAND: Final = ("mhsm", "security-domain")
_POLL_SECONDS: Final = 3.0
_TITLES: Final = {"verification": "Proof of quorum", "share_rotation": "Change of officers"}
"""The manual's names for the purposes that the protocol names differently."""
_ATTEMPT_ID = re.compile(r"[0-9a-f]{32}")


@dataclass(frozen=True, slots=True)
class _Officer:
    name: str
    thumbprint: str
    submitted: bool
    command: str


@dataclass(frozen=True, slots=True)
class _Progress:
    ceremony: security_domain_pb2.Ceremony
    title: str
    stage: str
    expires: datetime
    fingerprints: dict[str, str]
    new_officers: list[str]
    """The fingerprint words of the officers whom the ceremony appoints."""
    disk: list[str]
    """What the officers approve in a disk recovery."""
    fetch_command: str
    officers: list[_Officer]
    """The officers of the ceremony. The list is empty in a recovery from a file in Azure's format."""


@dataclass(frozen=True, slots=True)
class _Domain:
    generation: int
    required: int
    officers: list[tuple[str, str]]
    """Each officer's name and thumbprint."""


@dataclass(frozen=True, slots=True)
class _Rescue:
    summary: str
    required: int
    new_officers: list[str]
    steps: list[tuple[str, str]]
    """Each step's introduction and command."""


def _domain_in_force(pool: Pool, row: PartitionStatus) -> _Domain:
    response = pool.call(calls.get_security_domain(), row.index)
    certificates = response.officer_certificates_der
    named = [(officers.common_name(der), officers.thumbprint_of(der)) for der in certificates]
    return _Domain(response.generation, row.required or 0, named)


def _progress(ceremony: security_domain_pb2.Ceremony, clients: Clients) -> _Progress:
    # Commands never overwrite a file, so the names differ for each attempt and stage.
    suffix = ceremony.attempt_id.hex()[:6] + ("-new" if ceremonies.stage(ceremony) == "new officers" else "")
    attempt, domain = f"attempt-{suffix}.json", f"security-domain-{suffix}.json"
    rows = []
    file = ceremony.security_domain_file
    for entry in container.parse(file).officers if file else ():
        name = officers.common_name(entry.certificate_der) or f"Officer {entry.index}"
        key = Placeholder(f"KEY_FILE_{entry.index}")
        files = ("--attempt", attempt, "--security-domain", domain, "--officer-key", key)
        submitted = entry.thumbprint in ceremony.accepted_officers
        rows.append(
            _Officer(name, entry.thumbprint, submitted, clients.command(*_COMMAND, "submit-share", *files))
        )
    purpose = ceremonies.purpose(ceremony)
    title = _TITLES.get(purpose, purpose.replace("_", " ").capitalize())
    if ceremony.HasField("disk"):
        title = "Disk recovery"
    elif purpose == "recovery" and not ceremony.new_pool:
        title = "Unlock"
    compared = {
        "Exchange key": ceremony.exchange_public_key,
        "Security-domain file": ceremony.security_domain_file,
    }
    outputs = ("--output", domain, "--attempt-output", attempt)
    return _Progress(
        ceremony,
        title,
        ceremonies.stage(ceremony),
        ceremony.expires.ToDatetime(UTC),
        {label: words(data) for label, data in compared.items() if data},
        [words_of_thumbprint(thumbprint) for thumbprint in ceremony.new_officers],
        recovered_disk.describe_ceremony(ceremony),
        clients.command(*_COMMAND, "fetch-file", "--partition", str(ceremony.partition_index), *outputs),
        rows,
    )


def _rescue(rows: list[PartitionStatus], clients: Clients) -> _Rescue | None:
    rescue = announced_rescue(rows)
    if rescue is None:
        return None
    return _Rescue(
        rescues.status_line(rescue),
        rescue.new_required,
        [words_of_thumbprint(thumbprint) for thumbprint in rescue.new_officers],
        [(step.text, clients.for_pool(join(step.command))) for step in rescues.steps(rescue)],
    )


def _show(visit: Visit) -> Response:
    visit.title, visit.section = "Ceremonies", "ceremonies"
    pool = visit.pool(ADMINISTRATOR, _POLL_SECONDS)
    rows = read_status_rows(pool, pool.connection)
    ready = ready_for_queries(rows)
    if not ready and any(row.state == "SERVING" for row in rows):
        raise NotFresh("no partition has a lease")
    found = ceremonies.active_ceremonies(pool, ready)
    if sum(isinstance(each, str) for each in found.values()) == len(ready):
        pool.get_ceremony(ready[0] if ready else 0)  # raises the error that the page shows
    active = [each for each in found.values() if not isinstance(each, str) and not each.complete]
    not_checked = [
        row.index for row in rows if row.index not in ready or isinstance(found.get(row.index), str)
    ]
    # A serving partition has the newest security domain; a locked one may have missed a change.
    activated = [row for state in ("SERVING", "DRAINED", "LOCKED") for row in rows if row.state == state]
    readable = [row for row in activated if row.index not in not_checked]
    return visit.render(
        "ceremonies.html",
        domain=_domain_in_force(pool, readable[0]) if readable else None,
        rescue=_rescue(rows, visit.clients),
        superseded=ceremonies.SUPERSEDED,
        not_checked=not_checked,
        states={row.state for row in rows},
        ceremonies=[_progress(ceremony, visit.clients) for ceremony in active],
    )


def _partition(visit: Visit, state: str) -> int:
    """Return the first partition in ``state`` with intact etcd data, or else 0, whose error says why."""
    visit.section = "ceremonies"
    pool = visit.pool(ADMINISTRATOR, _POLL_SECONDS)
    rows = read_status_rows(pool, visit.clients.connection())
    return next((row.index for row in rows if row.state == state and not row.store_disk_lost), 0)


def _new_file(stem: str) -> str:
    """Return a file name that the command of an earlier ceremony has not used."""
    return f"{stem}-{datetime.now(UTC):%Y%m%d-%H%M%S}.json"


def _idle_pool(visit: Visit) -> Pool:
    require_no_ceremony(visit.pool(ADMINISTRATOR, _POLL_SECONDS), range(PARTITIONS))
    return visit.pool(ADMINISTRATOR)


def _activate(visit: Visit) -> Form:
    partition = _partition(visit, "PROVISIONED")

    def run(values: Values) -> Done:
        if "PRIVATE KEY" in values["certificates"]:
            raise InvalidField(
                "the submitted text contained a private key, which was discarded: paste only certificates"
            )
        certificates = [
            officers.certificate_der(pem.encode()) for pem in PEM_CERTIFICATE.findall(values["certificates"])
        ]
        required = valid_number(values["required"], "quorum", officers.OFFICERS_MAX)
        officers.check_officers(certificates, required)
        _idle_pool(visit).download_security_domain(certificates, required, partition=partition)
        return Done()

    fields = [
        Field(
            "certificates",
            "Officers' certificates",
            kind="certificates",
            required=True,
            help="3 to 10 certificates in PEM, without private keys.",
        ),
        Field(
            "required", "Quorum", "--required", "number", True, "2", "How many officers can unlock the pool."
        ),
    ]
    command = [*_COMMAND, "download", "--partition", str(partition), "--output", _new_file("security-domain")]
    command += ["--attempt-output", _new_file("activation")]
    command += [word for number in (1, 2, 3) for word in ("--officer", Placeholder(f"CERTIFICATE_{number}"))]
    description = "The pool creates its security domain and splits it among the officers."
    return Form("Activate the pool", "Begin", command, run, _PATH, description, fields)


def _unlock(visit: Visit) -> Form:
    partition = _partition(visit, "LOCKED")

    def run(_: Values) -> Done:
        pool = _idle_pool(visit)
        # At a new pool, the same request would begin the recovery of another pool.
        if read_status_rows(pool, pool.connection)[partition].state != "LOCKED":
            raise InvalidField("cannot start an unlock ceremony: the pool is not locked")
        pool.init_recovery(partition)
        return Done()

    command = [*_COMMAND, "init-recovery", "--partition", str(partition), "--output", _new_file("attempt")]
    description = "A partition creates a one-time exchange key and waits for a quorum of officers."
    return Form("Unlock the pool", "Begin", command, run, _PATH, description)


def _verify(visit: Visit) -> Form:
    partition = _partition(visit, "SERVING")

    def run(_: Values) -> Done:
        _idle_pool(visit).verify_security_domain(partition)
        return Done()

    command = [*_COMMAND, "verify", "--partition", str(partition), "--output", _new_file("attempt")]
    description = "A quorum of officers proves that it can open the security domain. Nothing changes."
    return Form("Verify the quorum", "Begin", command, run, _PATH, description)


def _cancel(visit: Visit) -> Form:
    visit.section = "ceremonies"
    partition, attempt = visit.number("partition", PARTITIONS - 1), visit.parameter("attempt")
    if not _ATTEMPT_ID.fullmatch(attempt):
        raise InvalidField("the ceremony's attempt id must be 32 hexadecimal digits", field="attempt")

    def run(_: Values) -> Done:
        visit.pool(ADMINISTRATOR).cancel_ceremony(partition, bytes.fromhex(attempt))
        return Done("Canceled the ceremony.")

    command = [*_COMMAND, "cancel", "--partition", str(partition)]
    description = "All submitted shares are discarded, and nothing changes."
    return Form("Cancel the ceremony", "Discard shares", command, run, _PATH, description, destructive=True)


PAGES: Final[dict[str, Page]] = {_PATH: _show}
ACTIONS: Final[dict[str, Action]] = {
    "ceremony/activate": _activate,
    "ceremony/unlock": _unlock,
    "ceremony/verify": _verify,
    "ceremony/cancel": _cancel,
}
