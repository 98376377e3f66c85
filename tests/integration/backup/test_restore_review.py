"""A pool rejects a restore if it lacks a protection of the backup's pool, and the client says what to do."""

from __future__ import annotations

import json
import re
import shlex
import shutil
from dataclasses import asdict, replace
from itertools import product
from pathlib import Path
from types import SimpleNamespace

import click
import pytest
from click.testing import CliRunner

from hsm_pool import limits
from hsm_pool.cli.main import mhsm
from hsm_pool.client import backups, restore_advice
from hsm_pool.client.builders import backup_calls
from hsm_pool.client.locations import open_location
from hsm_pool.cloud.client import CloudClient
from hsm_pool.cloud.process import backup_work
from hsm_pool.cloud.resource_manager import policy_catalog
from hsm_pool.common import settings
from hsm_pool.common.azure.azure_policy.object_rules import OBJECT_DEFINITIONS
from hsm_pool.common.azure.azure_policy.pool_policy import PoolPolicy, ScopedRules
from hsm_pool.common.azure.firewall import Firewall
from hsm_pool.errors import BackupRefused, PurgeProtected
from hsm_pool.node.provisioning.layout import ExternalIssuer, NewPool, provision
from hsm_pool.partition.attestation import admission_policy
from hsm_pool.partition.backup import comparison, origins, protections
from hsm_pool.partition.core.model import POOL
from hsm_pool.partition.core.state import State
from hsm_pool.partition.runtime import activation
from mhsm.backup.v1.backup_pb2 import RestoreReview
from mhsm.backup.v1.protections_pb2 import Protections
from security_domain import domain
from tests.support import running_pool

pytestmark = pytest.mark.slow
DAYS_LEFT = OBJECT_DEFINITIONS["ad27588c-0198-4c84-81ef-08efd0274653"]
GUID = "11111111-2222-3333-4444-555555555555"


def policy(days=90, *, enforced=True, count=1, excluded=()):
    parameters = {"effect": "Deny", "minimumDaysBeforeExpiration": days}
    rules = [DAYS_LEFT.assign(f"/x/expiry{n or ''}", parameters, enforced=enforced) for n in range(count)]
    assignments = tuple(ScopedRules("/subscription", excluded, (rule,)) for rule in rules)
    return {"azure-policy.json": PoolPolicy(1, assignments).encode()}


def rules(*networks, **more):
    return {"firewall.json": Firewall(networks, **more).encode()}


AUTHORITY = settings.AttestationAuthority("https://attest.example", "/keys.json", "")
ADMISSION = {"admission-policy.json": admission_policy.default_document().encode()}
PLAIN = {"plain_endpoint": "127.0.0.1:3"}
CASES = [
    # The protection, its stricter and its weaker value, and a part of the remedy.
    ("attended", {"attended": True}, {}, "--attended"),
    ("token_issuer", {"tokens": None}, {}, "--token-issuer none"),
    ("initial_administrators", {}, {"administrators": (GUID,)}, "needs a new pool"),
    ("attestation_authorities", {}, {"attestation_authorities": (AUTHORITY,)}, "needs a new pool"),
    ("external_key_manager", {}, {"external_key_manager": "localhost:1"}, "--external-key-manager none"),
    ("firmware_repository", {}, {"firmware_repository": Path("repository")}, "needs a new pool"),
    ("stops_on_audit_failure", {}, {"audit_failure": "continue"}, "mhsm up --audit-failure stop"),
    ("purge_protection", {"purge_protection": True}, {}, "mhsm up --purge-protection --data-dir 'a pool'"),
    ("purge_protection", {"record": {"purge_protection": True}}, {}, "mhsm up --purge-protection"),
    ("recoverable_days", {"recoverable_days": 8}, {"recoverable_days": 7}, "--recoverable-days 8"),
    ("key_limits", {"keys_max": 5}, {"keys_max": 6}, "--keys-max 5"),
    ("key_limits", {"versions_per_key_max": 5}, {}, "--versions-per-key-max 5"),
    ("strict_mode", {}, {"strict": False}, "mhsm up --strict-except=default"),
    ("strict_mode", {"strict": True}, {"strict_except": ("data-action",)}, "--strict-except=default"),
    ("strict_mode", {"strict_except": ("cbc-iv",)}, {"strict": False}, "mhsm up --strict-except=cbc-iv"),
    ("payment_hsm", {}, {"payment": {}}, "--no-payment"),
    ("payment_hsm", {"payment": {}}, {"payment": PLAIN}, "--payment-plain-port 0"),
    ("payment_hsm", {"payment": {"pin_failures_max": 9}}, {"payment": {}}, "--payment-pin-failures-max 9"),
    ("testing", {}, {"testing": True}, "needs a new pool"),
    (
        "clock_offset_ms",
        {"testing": True, "record": {"clock_offset_ms": 3 * 86_400_000}},
        {"testing": True, "record": {"clock_offset_ms": 86_400_000}},
        "mhsm clock advance 2d",
    ),
    ("security_version", {"record": {"security_version_floor": 2}}, {}, "patch the pool"),
    ("key_management_through_arm", {}, {"record": {"key_management_through_arm": True}}, "--value false"),
    ("network_rules", {"files": rules("192.0.2.0/24")}, {}, '[{"value": "192.0.2.0/24"}]'),
    ("network_rules", {"files": rules()}, {"files": rules("192.0.2.0/24")}, '"ipRules": []'),
    ("network_rules", {"files": rules("192.0.2.0/24")}, {"files": rules("192.0.0.0/16")}, "contoso"),
    ("network_rules", {"files": rules(trusted_services=False)}, {"files": rules()}, '"bypass": "None"'),
    ("network_rules", {"files": {"firewall.json": b"damaged"}}, {}, '"defaultAction": "Deny"'),
    ("policy_assignments", {"files": policy()}, {}, f"--policy {DAYS_LEFT.name}"),
    ("policy_assignments", {"files": policy()}, {"files": policy(enforced=False)}, "create --name expiry"),
]
UNRANKED = [
    ("admission_policy", {"files": ADMISSION}, {}),
    ("policy_assignments", {"files": policy(30)}, {"files": policy(60)}),
    ("token_issuer", {"tokens": ExternalIssuer("https://issuer.example", "audience", "/keys.json")}, {}),
]


@pytest.fixture(scope="module")
def domain_file(officers):
    return domain.create("pool", 1, [officer.certificate_der for officer in officers], 2).file


@pytest.fixture
def describe(tmp_path, monkeypatch, domain_file):
    """Create a pool's directory. Return what its backup would record."""
    monkeypatch.chdir(tmp_path)
    Path("repository/metadata").mkdir(parents=True)
    Path("repository/metadata/1.root.json").write_text("{}")

    def create(files=None, record=None, payment=None, **choices):
        directory = tmp_path / str(len(list(tmp_path.iterdir())))
        provision(directory, NewPool().with_settings(choices))
        for name, content in (files or {}).items():
            (directory / "policy" / name).write_bytes(content)
        partition = settings.load(settings.PartitionSettings, directory / "nodes/0/partition.json")
        if payment is not None:
            ports = ("127.0.0.1:1", "127.0.0.1:2")
            partition = replace(partition, payment=settings.PaymentSettings(*ports, **payment))
        state = State().apply(activation.first_records(partition))
        state = state.apply({POOL: replace(state.pool(), **record or {})})
        file = protections.identity_of(domain_file)
        return origins.write(protections.of_pool(partition, state, file), file)

    return create


def compare(backup, target, *former_files, is_same_pool=False):
    review = comparison.review(
        backup, target.facts, [*former_files, target.domain_file], is_same_pool=is_same_pool
    )
    return RestoreReview(**asdict(review))


def advice(review, *, is_here=True):
    """Return the exceptions' lines and the steps to a new pool, for a pool in the directory "a pool"."""
    review.hsm_name = "contoso" if is_here else ""
    partitions = [SimpleNamespace(is_here=is_here, endpoint=f"h{index}.example:1") for index in range(3)]
    gateway = SimpleNamespace(hsm_name="contoso") if is_here else None
    connection = SimpleNamespace(data_directory="a pool", partitions=partitions, gateway=gateway)
    return restore_advice.describe(review, connection), restore_advice.new_pool_steps(review, connection)


def parse(command):
    """Return the options of a printed mhsm command. Raise an error if the command line is invalid."""
    words, found = shlex.split(command)[1:], mhsm
    while isinstance(found, click.Group):
        found = found.get_command(click.Context(found), words.pop(0))
    return found.make_context("mhsm", words).params


@pytest.mark.parametrize(("name", "stricter", "weaker", "remedy"), CASES, ids=[case[0] for case in CASES])
def test_only_the_weaker_pool_gets_an_exception(describe, name, stricter, weaker, remedy):
    strict, weak = describe(**stricter), describe(**weaker)
    review = compare(strict, weak)
    assert review.exceptions == [name]
    assert review.blocking == ([] if name == "policy_assignments" else [name])
    assert compare(weak, strict).exceptions == compare(strict, strict).exceptions == []
    for is_here in (False, True):
        (line,), steps = advice(review, is_here=is_here)
        assert bool(steps) == (bool(review.blocking) and "needs a new pool" in line)
        for command in [*steps[:1], *re.findall(r"mhsm (?:up|down|clock) [^&]+", line)]:
            assert parse(command)
    assert remedy in "\n".join([line, *steps])


@pytest.mark.parametrize(("name", "first", "second"), UNRANKED, ids=[case[0] for case in UNRANKED])
def test_a_setting_without_a_rank_is_an_exception_in_both_directions(describe, name, first, second):
    for backup, target in product([describe(**first), describe(**second)], repeat=2):
        review = compare(backup, target)
        assert review.exceptions == ([] if backup is target else [name])
        assert len(advice(review)[0]) == len(review.exceptions)


def test_rules_that_the_default_only_reports_are_no_protection(describe):
    assert compare(describe(strict=True), describe()).exceptions == []


def test_adjacent_networks_cover_their_union(describe):
    halves = describe(rules("192.0.2.0/25", "192.0.2.128/25"))
    assert compare(halves, describe(rules("192.0.2.0/24"))).exceptions == []


def test_what_nobody_can_correct_or_this_pool_has_changed_does_not_block(describe):
    backup, target = describe(), describe()
    backup.facts.ClearField("admission_policy")
    target.facts.quorum, target.facts.officers[0] = 1, "another"
    assert compare(backup, target).blocking == ["quorum", "officers"]
    target.domain_file.sharing += 1
    target.domain_file.digest = b"newer"
    assert compare(backup, target).blocking == ["quorum", "officers"]
    for review in (compare(backup, target, backup.domain_file), compare(backup, target, is_same_pool=True)):
        assert (review.exceptions, review.blocking) == (["quorum", "admission_policy"], [])


def test_a_policy_assignment_is_listed_after_the_remedies_that_it_could_deny(describe):
    lines, _ = advice(compare(describe(policy(), purge_protection=True), describe()))
    assert [each.split()[0] for each in lines] == ["purge", "Azure"]


def test_every_recorded_setting_has_a_case():
    tested = {"quorum", "officers", *(case[0] for case in (*CASES, *UNRANKED))}
    assert set(Protections.DESCRIPTOR.fields_by_name) == tested
    assert restore_advice.LANDING_ZONE_ASSIGNMENT == policy_catalog.LANDING_ZONE_ASSIGNMENT


def test_the_largest_policy_fits_into_a_part_beside_the_largest_key(describe):
    excluded = tuple(f"/subscription/resourcegroups/{number:080}" for number in range(30))
    files = policy(count=limits.POLICY_ASSIGNMENTS_MAX, excluded=excluded)
    origin = describe(files=files)
    assert len(origin.facts.policy_assignments) == limits.POLICY_ASSIGNMENTS_MAX
    assert origin.ByteSize() < len(files["azure-policy.json"])
    assert limits.POOL_POLICY_BYTES_MAX + limits.KEY_STORED_BYTES_MAX < limits.BACKUP_PART_BYTES_MAX
    assert 3 * limits.POOL_POLICY_BYTES_MAX < limits.MESSAGE_BYTES_MAX, "a review has up to three copies"


def run(pool, *words, code=0, **more):
    variables = {"MHSM_DATA_DIR": str(pool.directory)}
    result = CliRunner().invoke(mhsm, list(map(str, words)), env=variables, catch_exceptions=False, **more)
    assert result.exit_code == code, result.output
    return result


def warnings(result):
    return [line.removeprefix("warning: ") for line in result.stderr.splitlines() if "warning: " in line]


@pytest.fixture(scope="module")
def lost(make_api_pool, officers, tmp_path_factory):
    """A pool with purge protection, and its backups from before and after its quorum was raised."""
    pool = make_api_pool(purge_protection=True)
    pool.activate(officers, 2)
    pool.saved = tmp_path_factory.mktemp("saved")
    run(pool, "backup", "create", "--output", pool.saved / "before")
    with pool.client("administrator") as client:
        ceremony = client.rotate_shares([officer.certificate_der for officer in officers], 3, partition=0)
        for officer in (*officers[:2], *officers):
            ceremony = client.submit_share(0, ceremony.attempt_id, pool.submission(officer, ceremony))
    (pool.saved / "former.json").write_bytes(pool.file)
    current = pool.servers[0].services.backups._header().security_domain_file
    (pool.saved / "current.json").write_text(json.dumps(json.loads(current), indent=2))
    run(pool, "backup", "create", "--output", pool.saved / "after", "--partition", 0)
    return pool


@pytest.fixture(scope="module")
def new(lost, make_api_pool, officers):
    """A pool with the lost pool's ID and former file, and without its purge protection."""
    pool = make_api_pool(pool_id=lost.connection.pool_id)
    with pool.client("administrator") as client:
        ceremony = client.init_recovery(0, lost.file)
        for officer in officers[:2]:
            client.submit_share(0, ceremony.attempt_id, pool.submission(officer, ceremony))
    pool.await_states(["SERVING"] * 3)
    return pool


def test_the_commands_fail_until_the_exceptions_are_accepted(lost, new):
    source = ("--from", lost.saved / "after")
    created = json.loads((lost.saved / "after/manifest.json").read_text())["created"]
    before = new.records()
    rejected = run(new, "backup", "restore", *source, "--yes", code=1)
    assert new.records() == before
    assert f"taken at {created}" in rejected.stderr
    quorum, purge = warnings(rejected)
    assert quorum.startswith('quorum: changed from "3" to "2"')
    assert "rotate-shares --required 3" in quorum
    assert "mhsm up --purge-protection" in purge
    accept = shlex.split(rejected.stderr.rpartition("next: mhsm ")[2])
    document = json.loads(run(new, *accept, "--yes", "--json").stdout)
    assert (document["created"], document["exceptions"]) == (created, [quorum, purge])
    checked = run(new, "backup", "check", *source, "--json", code=1)
    assert json.loads(checked.stdout)["exceptions"] == [quorum, purge], "the restore changed a setting"
    assert "--accept-exceptions" in run(new, "backup", "check", *source, "--accept-exceptions").stderr


def test_the_partition_rejects_a_restore_into_a_weaker_pool(lost, new):
    location = open_location(str(lost.saved / "before"))
    manifest, part = backups.manifest_of(location), (lost.saved / "before/part-00000").read_bytes()
    before = new.records()
    with new.client("administrator") as client:
        with pytest.raises(BackupRefused, match="purge_protection") as rejected:
            client.call(backup_calls.start_restore(manifest, first_part=part))
        assert rejected.value.metadata["cause"] == BackupRefused.WEAKER_POOL
        with pytest.raises(BackupRefused, match="mhsm up --purge-protection"):
            backups.restore(client, location, lambda *_: None)
        assert new.records() == before
        restore_id = client.call(backup_calls.start_restore(manifest)).restore_id
        with pytest.raises(BackupRefused, match="purge_protection"):
            client.call(backup_calls.stage_restore_part(restore_id, 0, part))
        assert not backups.cancel(client, lambda *_: None).staged_parts


@pytest.mark.parametrize("backup", ["before", "after"])
def test_a_restore_into_the_same_pool_gets_no_warning(lost, backup):
    restored = run(lost, "backup", "restore", "--from", lost.saved / backup, "--yes", "--json")
    assert warnings(restored) == json.loads(restored.stdout)["exceptions"] == []


def test_the_check_fails_for_a_superseded_file(lost, new):
    for (pool, backup), file in product(
        [(lost, "before"), (lost, "after"), (new, "after")], ["former", "current"]
    ):
        options = ("--from", lost.saved / backup, "--security-domain", lost.saved / f"{file}.json", "--json")
        checked = run(pool, "backup", "check", *options, "--accept-exceptions", code=int(file == "former"))
        assert json.loads(checked.stdout)["security_domain_superseded"] is (file == "former")
        assert ("is superseded" in checked.stderr) is (file == "former")


def test_a_backup_without_settings_is_unknown_only_in_another_pool(lost, new, tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(origins, "write", lambda *_: None)
        run(lost, "backup", "create", "--output", tmp_path / "old")
    assert warnings(run(lost, "backup", "check", "--from", tmp_path / "old")) == []
    checked = run(new, "backup", "check", "--from", tmp_path / "old", code=1)
    (unknown,) = warnings(checked)
    assert "does not record its pool's settings" in unknown
    run(new, *shlex.split(checked.stderr.rpartition("next: mhsm ")[2]))


def test_settings_that_were_not_compared_are_no_all_clear(lost, tmp_path):
    backup = shutil.copytree(lost.saved / "after", tmp_path / "backup")
    (backup / "part-00000").write_bytes(b"changed")
    rejected = run(lost, "backup", "restore", "--from", backup, "--yes", code=1)
    assert "part-00000 is missing or modified" in warnings(rejected)[0]


def test_an_azure_job_has_the_same_exceptions_as_details_and_notices(lost, new, tmp_path, monkeypatch):
    notices = []
    monkeypatch.setattr(
        backup_work.job_routes, "report_exception", lambda _, message: notices.append(message)
    )
    work = backup_work.BackupWork("", [], "", tmp_path, None, first_pool=tmp_path, hsm_name="contoso")
    location = open_location(str(lost.saved / "after"))
    with lost.client("administrator") as client:
        assert (work._restore(client, location, lambda *_: None), notices) == ("", [])
    with new.client("administrator") as client:
        date, *details = work._restore(client, location, lambda *_: None).splitlines()
    assert "taken at" in date
    checked = run(new, "backup", "check", "--from", lost.saved / "after", code=1)
    assert [line.partition(";")[0] for line in details] == [
        line.partition(";")[0] for line in warnings(checked)
    ]
    assert all(notice.endswith(line) for notice, line in zip(notices, details, strict=True))


@pytest.mark.pool
@pytest.mark.full
@pytest.mark.independent
def test_the_printed_command_turns_on_purge_protection_in_a_running_pool(lost, make_pool, officers):
    pool = make_pool()
    shutil.copy(lost.directory / "policy/admission-policy.json", pool.directory / "policy")
    with pool.client("administrator") as client:
        ceremony = client.init_recovery(0, lost.file)
        for officer in officers[:2]:
            client.submit_share(0, ceremony.attempt_id, pool.submission(officer, ceremony))
    pool.await_states(["SERVING"] * 3)
    restore = (
        "backup",
        "restore",
        f"--from={lost.saved / 'before'}",
        "--yes",
        f"--data-dir={pool.directory}",
    )
    rejected = running_pool.mhsm(*restore, check=False)
    (exception,) = warnings(rejected)
    assert rejected.returncode == 1
    running_pool.mhsm(*shlex.split(exception.partition("run: mhsm ")[2]))
    assert warnings(running_pool.mhsm(*restore)) == []
    with pool.client() as client:
        client.create_key("ledger", key_type="EC", curve="P-256")
        client.delete_key("ledger")
        with pytest.raises(PurgeProtected):
            client.purge_deleted_key("ledger")
    cloud = CloudClient.of_principal(pool.connection, "development")
    subscription = f"/subscriptions/{pool.connection.gateway.subscription_id}"
    hsms = f"{subscription}/providers/Microsoft.KeyVault/managedHSMs?api-version=2023-07-01"
    running_pool.until(
        lambda: cloud.call("GET", hsms)["value"][0]["properties"]["enablePurgeProtection"],
        60,
        "Resource Manager shows the protection",
    )
