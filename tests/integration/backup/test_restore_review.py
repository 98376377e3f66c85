"""A restore shows a backup's date, and each protection of the backup's pool that its own pool lacks."""

from __future__ import annotations

import json
import shutil
from dataclasses import replace
from itertools import product
from pathlib import Path

import pytest
from click.testing import CliRunner

from hsm_pool import limits
from hsm_pool.cli.main import mhsm
from hsm_pool.client.locations import open_location
from hsm_pool.cloud.process import backup_work
from hsm_pool.cloud.resource_manager import policy_catalog
from hsm_pool.common import settings
from hsm_pool.common.azure import cloud_identity
from hsm_pool.common.azure.azure_policy.object_rules import OBJECT_DEFINITIONS
from hsm_pool.common.azure.azure_policy.pool_policy import PoolPolicy, ScopedRules
from hsm_pool.common.azure.firewall import Firewall
from hsm_pool.node.provisioning.layout import ExternalIssuer, NewPool, provision
from hsm_pool.partition.attestation import admission_policy
from hsm_pool.partition.backup import disk_review, protections
from hsm_pool.partition.core.model import POOL
from hsm_pool.partition.core.state import State
from hsm_pool.partition.runtime import activation
from hsm_pool.partition.services.admin.backups import Backups
from security_domain import domain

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
CASES = [
    # The setting, its stricter and its weaker value, and a part of the remedy.
    ("attended", {"attended": True}, {}, "new pool, created with --attended"),
    ("token issuer", {"tokens": None}, {}, "--token-issuer none"),
    ("initial administrators", {}, {"administrators": (GUID,)}, "no --administrator"),
    ("attestation authorities", {}, {"attestation_authorities": (AUTHORITY,)}, "without --attestation"),
    ("external key manager", {}, {"external_key_manager": "localhost:1"}, "--external-key-manager none"),
    ("firmware repository", {}, {"firmware_repository": Path("repository")}, "without --firmware"),
    ("on an audit failure", {}, {"audit_failure": "continue"}, "mhsm up --audit-failure stop"),
    ("purge protection", {"purge_protection": True}, {}, "--enable-purge-protection true"),
    ("purge protection", {"record": {"purge_protection": True}}, {}, "--hsm-name contoso"),
    ("retention of deleted keys in days", {}, {"recoverable_days": 7}, "--recoverable-days 90"),
    ("key limits", {"keys_max": 5}, {}, "--keys-max 5"),
    ("strict mode", {"strict": True}, {}, "mhsm up --strict"),
    ("strict mode", {"strict": True}, {"strict": True, "strict_except": ("a",)}, "mhsm up --strict"),
    ("Payment HSM", {}, {"payment": True}, "--no-payment"),
    ("test controls", {}, {"testing": True}, "without --testing"),
    ("test clock", {"record": {"clock_offset_ms": 86_400_000}}, {}, "mhsm clock advance 1d"),
    ("minimum security version", {"record": {"security_version_floor": 2}}, {}, "mhsm-fabric patch"),
    (
        "key management through Resource Manager",
        {},
        {"record": {"key_management_through_arm": True}},
        "false",
    ),
    ("network rules", {"files": rules("192.0.2.0/24")}, {}, '[{"value": "192.0.2.0/24"}]'),
    ("network rules", {"files": rules()}, {"files": rules("192.0.2.0/24")}, '"ipRules": []'),
    ("network rules", {"files": rules(trusted_services=False)}, {"files": rules()}, '"bypass": "None"'),
    ("network rules", {"files": {"firewall.json": b"damaged"}}, {}, '"defaultAction": "Deny"'),
    ("Azure Policy assignment expiry", {"files": policy()}, {}, f"--policy {DAYS_LEFT.name}"),
    ("Azure Policy assignment expiry", {"files": policy()}, {"files": policy(enforced=False)}, "create"),
]
UNRANKED = [
    ("admission policy", {"files": ADMISSION}, {}),
    ("Azure Policy assignment expiry", {"files": policy(30)}, {"files": policy(60)}),
    ("token issuer", {"tokens": ExternalIssuer("https://issuer.example", "audience", "/keys.json")}, {}),
]


@pytest.fixture(scope="module")
def domain_file(officers):
    return domain.create("pool", 1, [officer.certificate_der for officer in officers], 2).file


@pytest.fixture
def describe(tmp_path, monkeypatch, domain_file):
    """Create a pool's directory in a cloud. Return its settings, and what its backup would record."""
    monkeypatch.chdir(tmp_path)
    Path("repository/metadata").mkdir(parents=True)
    Path("repository/metadata/1.root.json").write_text("{}")

    def create(files=None, record=None, payment=False, **choices):
        directory = tmp_path / str(len(list(tmp_path.iterdir())))
        provision(directory, replace(NewPool(False, 90, "etcd"), **choices))
        for name, content in (files or {}).items():
            (directory / "policy" / name).write_bytes(content)
        partition = settings.load(settings.PartitionSettings, directory / "nodes/0/partition.json")
        if payment:
            partition = replace(partition, payment=settings.PaymentSettings("127.0.0.1:1", "127.0.0.1:2"))
        identity, certificate = cloud_identity.files(partition)
        identity.write_text(json.dumps({"tenant_id": GUID, "hsm_name": "contoso"}))
        certificate.touch()
        state = State().apply(activation.first_records(partition))
        state = state.apply({POOL: replace(state.pool(), **record or {})})
        return partition, protections.origin(partition, state, domain_file)

    return create


def compare(backup, target):
    return protections.exceptions(backup[1], target[1], target[0], is_same_pool=False)


@pytest.mark.parametrize(("name", "stricter", "weaker", "remedy"), CASES, ids=[case[0] for case in CASES])
def test_only_the_weaker_pool_gets_an_exception(describe, name, stricter, weaker, remedy):
    strict, weak = describe(**stricter), describe(**weaker)
    (exception,) = compare(strict, weak)
    assert exception.startswith(f"{name}: changed from ")
    assert remedy in exception
    assert compare(weak, strict) == compare(strict, describe(**stricter)) == []


@pytest.mark.parametrize(("name", "first", "second"), UNRANKED, ids=[case[0] for case in UNRANKED])
def test_a_setting_without_a_rank_is_an_exception_in_both_directions(describe, name, first, second):
    for backup, target in product([describe(**first), describe(**second)], repeat=2):
        names = [line.partition(":")[0] for line in compare(backup, target)]
        assert names == ([] if backup is target else [name])


def test_a_policy_assignment_is_listed_after_the_remedies_that_it_could_deny(describe):
    backup = describe(policy(), purge_protection=True)
    found = compare(backup, describe())
    assert [each.split()[0] for each in found] == ["purge", "Azure"]


def test_every_recorded_setting_has_a_case(describe):
    partition, origin = describe(files=policy())
    assert set(origin.protections) == {case[0] for case in (*CASES, *UNRANKED)}
    assert set(origin.protections) >= set(disk_review.access_settings(partition))
    assert protections.LANDING_ZONE_ASSIGNMENT == policy_catalog.LANDING_ZONE_ASSIGNMENT


def test_the_largest_policy_fits_into_a_part_beside_the_largest_key(describe):
    excluded = tuple(f"/subscription/resourcegroups/{number:080}" for number in range(30))
    files = policy(count=limits.POLICY_ASSIGNMENTS_MAX, excluded=excluded)
    _, origin = describe(files=files)
    assert len(origin.protections) > limits.POLICY_ASSIGNMENTS_MAX
    assert origin.ByteSize() + limits.KEY_STORED_BYTES_MAX < limits.BACKUP_PART_BYTES_MAX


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


def test_a_restore_shows_the_date_and_the_exceptions_before_its_confirmation(lost, new):
    restore = ("backup", "restore", "--from", lost.saved / "after")
    created = json.loads((lost.saved / "after/manifest.json").read_text())["created"]
    declined = CliRunner().invoke(mhsm, [*map(str, restore), f"--data-dir={new.directory}"], input="n\n")
    assert declined.exit_code
    assert f"taken at {created}" in declined.stderr
    quorum, purge = warnings(declined)
    assert quorum.startswith('quorum: changed from "3" to "2"')
    assert "rotate-shares --required 3" in quorum
    assert purge.endswith("this needs a new pool, created with --purge-protection")
    document = json.loads(run(new, *restore, "--yes", "--json").stdout)
    assert (document["created"], document["exceptions"]) == (created, [quorum, purge])
    checked = run(new, "backup", "check", "--from", lost.saved / "after", "--json")
    assert json.loads(checked.stdout)["exceptions"] == [quorum, purge], "the restore changed a setting"


@pytest.mark.parametrize("backup", ["before", "after"])
def test_a_restore_into_the_same_pool_gets_no_warning(lost, backup):
    restored = run(lost, "backup", "restore", "--from", lost.saved / backup, "--yes", "--json")
    assert warnings(restored) == json.loads(restored.stdout)["exceptions"] == []


def test_the_check_warns_of_a_superseded_file(lost, new):
    for (pool, backup), file in product(
        [(lost, "before"), (lost, "after"), (new, "after")], ["former", "current"]
    ):
        options = ("--from", lost.saved / backup, "--security-domain", lost.saved / f"{file}.json", "--json")
        checked = run(pool, "backup", "check", *options)
        assert json.loads(checked.stdout)["security_domain_superseded"] is (file == "former")
        assert ("is superseded" in checked.stderr) is (file == "former")


def test_a_backup_without_settings_is_unknown_only_in_another_pool(lost, new, tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(protections, "origin", lambda *_: None)
        run(lost, "backup", "create", "--output", tmp_path / "old")
    assert warnings(run(lost, "backup", "check", "--from", tmp_path / "old")) == []
    (unknown,) = warnings(run(new, "backup", "check", "--from", tmp_path / "old"))
    assert "does not record its pool's settings" in unknown


def test_settings_that_were_not_compared_are_no_all_clear(lost, tmp_path, monkeypatch):
    backup = shutil.copytree(lost.saved / "after", tmp_path / "backup")
    with monkeypatch.context() as patch:
        patch.setattr(Backups, "_review", lambda *_: None)
        assert "firmware is too old" in warnings(run(lost, "backup", "check", "--from", backup))[0]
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
    assert details == warnings(run(new, "backup", "check", "--from", lost.saved / "after"))
    assert all(notice.endswith(line) for notice, line in zip(notices, details, strict=True))
