"""Each rule reports a program's mistake, rejects it if the rule is enforced, and accepts its correction."""

from __future__ import annotations

import json
import time
from contextlib import nullcontext
from datetime import UTC, datetime
from typing import Any

import pytest
from azure.keyvault.keys import KeyRotationLifetimeAction, KeyRotationPolicy

pytest.importorskip("azure.keyvault.secrets", reason="Azure's SDK is not installed (scripts/setup azure)")

import requests
from azure.core.exceptions import HttpResponseError, ResourceNotFoundError
from click.testing import CliRunner

from hsm_pool import limits
from hsm_pool.cli.pool.programs import run_report
from hsm_pool.cli.tools.compat_commands import compat_group
from hsm_pool.client.pool import Pool
from hsm_pool.common.azure.compat_rules import RULES
from hsm_pool.data_directory.cloud_settings import hosted_directory
from hsm_pool.errors import PermissionDenied, Unauthenticated
from hsm_pool.partition.runtime.peer_broadcast import PeerBroadcast
from hsm_pool.partition.services.compat import budgets
from hsm_pool.partition.store.clock import system_time_ms
from tests.integration.compat.programs import CASES, EC_POLICY, JSON, VALUE, Azure, Case, WrongResult
from tests.support.rest_client import RestClient
from tests.support.running_pool import mhsm, until

pytestmark = pytest.mark.slow
SECRETS_OFFICER = "b86a8fe4-44ce-4948-aee5-eccb2c155cd7"
each_case = pytest.mark.parametrize("case", CASES, ids=lambda case: case.rule)


def test_every_rule_has_a_case() -> None:
    rules = [name for name, rule in RULES.items() if not rule.service]
    rules.remove("region-lag")  # needs two regions; see tests/integration/regions/test_replication.py
    rules.remove("newer-api-version")  # a notice, which has its own test
    rules.remove("rotation-without-expiry")  # likewise
    assert [case.rule for case in CASES] == rules


@each_case
def test_the_mistake_passes_unenforced_with_a_finding(azure: Azure, case: Case) -> None:
    case.program(azure, False)
    assert azure.findings() == ({case.rule} if RULES[case.rule].detectable else set())
    vault = "" if case.rule == "management-host" else azure.vault
    assert {finding.vault for finding in azure.administrator.compat_findings()} <= {vault}
    assert VALUE not in str(azure.administrator.compat_report())


@each_case
def test_the_mistake_fails_if_its_rule_is_enforced(azure: Azure, case: Case) -> None:
    azure.enforce(case.rule)
    expected = (HttpResponseError, requests.HTTPError) if case.status else WrongResult
    with pytest.raises(expected) as raised:
        case.program(azure, False)
    if case.status:
        response = raised.value.response
        assert response.status_code == case.status
        assert case.text in json.dumps(response.json())
        assert "Retry-After" not in response.headers


@each_case
@pytest.mark.sampled(count=15, others="full")
@pytest.mark.parametrize("strict", [False, True], ids=["no-strict", "strict"])
def test_the_corrected_program_passes_without_a_finding(
    azure: Azure, case: Case, strict: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if strict:
        azure.enforce(*RULES)
        monkeypatch.setattr(limits, "TRANSITION_SECONDS", 0.1)
    case.program(azure, True)
    assert azure.findings() == set()


def rejection(azure: Azure, method: str, path: str, body: Any = None) -> tuple[int, str]:
    with pytest.raises(requests.HTTPError) as raised:
        azure.send(method, path, body)
    return raised.value.response.status_code, raised.value.response.json()["error"]["message"]


def test_every_partition_reports_operations_in_progress(azure: Azure) -> None:
    azure.enforce("async-delete", "async-issuance")
    azure.secrets().set_secret("old", VALUE)
    azure.secrets().begin_delete_secret("old")
    azure.send("POST", "/certificates/web/create", {"policy": EC_POLICY})
    azure.administrator.advance_clock("2h")
    for partition in range(3):
        secrets, certificates = azure.secrets(partition), azure.certificates(partition)
        with pytest.raises(ResourceNotFoundError):
            secrets.get_deleted_secret("old")
        assert list(secrets.list_deleted_secrets()) == []
        assert certificates.get_certificate_operation("web").status == "inProgress"
        assert not certificates.get_certificate("web").cer
        assert list(certificates.list_properties_of_certificates()) == []
    assert azure.findings() == set(), "polling is not a mistake"
    assert rejection(azure, "POST", "/certificates/web/create", {})[0] == 409


def test_grpc_changes_neither_start_nor_outlast_a_transition(azure: Azure) -> None:
    azure.enforce(*RULES)
    azure.secrets().set_secret("db-password", VALUE)
    azure.secrets().begin_delete_secret("db-password")
    token = azure.authorization()["Authorization"].split()[1]
    with Pool(azure.pool.connection, token=token) as client:
        client.purge_deleted_secret(f"vaults/{azure.vault}/secrets/db-password")
    azure.secrets().set_secret("db-password", VALUE)
    assert azure.findings() == set()


@pytest.mark.parametrize("is_enforced", [False, True])
@pytest.mark.parametrize("host", ["vault.azure.net", "managedhsm.azure.net", "storage.azure.com"])
def test_grpc_needs_a_token_for_a_vault_or_a_managed_hsm(azure: Azure, host: str, is_enforced: bool) -> None:
    azure.enforce(*["token-audience"] * is_enforced)
    is_wrong = host.startswith("storage")
    token = azure.credential.get_token(f"https://{host}/.default").token
    outcome = pytest.raises(Unauthenticated, match=host) if is_wrong and is_enforced else nullcontext()
    with Pool(azure.pool.connection, token=token) as client, outcome:
        client.set_secret(f"vaults/{azure.vault}/secrets/db-password", VALUE)
    assert azure.findings() == ({"token-audience"} if is_wrong else set())


def test_resource_manager_checks_the_audience_at_the_pools_own_url(azure: Azure) -> None:
    azure.enforce("token-audience")
    azure.manage("GET", None)
    with pytest.raises(requests.HTTPError, match="401"):
        azure.manage("GET", None, scope="https://storage.azure.com/.default")


def test_a_rejected_request_changes_nothing_and_names_its_rule(azure: Azure) -> None:
    azure.new_vault("standard")
    azure.enforce(*RULES)
    before = azure.pool.records()
    policy = {**EC_POLICY, "key_props": {"kty": "EC-HSM", "exportable": False}}
    status, message = rejection(azure, "POST", "/certificates/web/create", {"policy": policy})
    assert (status, "rule standard-sku" in message) == (403, True)
    status, message = rejection(
        azure, "POST", "/keys/k/create", {"kty": "EC", "attributes": {"exportable": True}}
    )
    assert (status, message[:12]) == (400, "AKV.SKR.1001")
    assert azure.pool.records() == before


def test_the_rules_for_keys_apply_through_resource_manager(azure: Azure) -> None:
    azure.new_vault("standard")
    azure.manage("PUT", {"properties": {"kty": "EC-HSM"}}, "/keys/first")
    assert azure.findings() == {"standard-sku"}
    azure.enforce(*RULES)
    with pytest.raises(requests.HTTPError, match="403"):
        azure.manage("PUT", {"properties": {"kty": "EC-HSM"}}, "/keys/second")


def test_cross_tenant_protection_cannot_be_disabled(azure: Azure) -> None:
    for enabled in (True, False):
        vault = azure.manage("PATCH", {"properties": {"enableCrossTenantAccessProtection": enabled}})
        assert vault["properties"]["enableCrossTenantAccessProtection"] is True
    assert azure.findings() == {"cross-tenant-protection"}


def test_a_wrapping_key_is_rejected_as_unsupported(azure: Azure) -> None:
    with pytest.raises(requests.HTTPError) as raised:
        azure.manage("PATCH", {"properties": {"protectionKeysWrappingKey": {"keyValue": {"kty": "oct"}}}})
    assert "wrapping is not supported" in raised.value.response.text


def test_a_key_reports_its_platform(azure: Azure) -> None:
    keys = [azure.keys().create_ec_key("signer", hardware_protected=hsm) for hsm in (False, True)]
    assert [key.properties.hsm_platform for key in keys] == ["0", "2"]


def test_a_notice_does_not_fail_the_check(azure: Azure) -> None:
    azure.pool.servers[1].services.compatibility.record(RULES["retiring-api-version"], "", "used it")
    assert azure.findings() == set()
    report = mhsm("compat", "report", "--check", "--data-dir", str(azure.pool.directory)).stdout
    assert "1 Azure compatibility notice:" in report
    assert "1x Resource Manager: used it" in report


@pytest.mark.parametrize("version", ["2026-07-01", "2027-01-01-preview", "2099-01-01"])
def test_an_api_version_after_all_known_ones_is_a_notice_even_in_strict_mode(azure: Azure, version) -> None:
    azure.enforce(*RULES)
    azure.secrets(api_version=version).set_secret("db-password", VALUE)
    assert azure.findings() == set()
    notices = [(notice.rule, notice.message) for notice in azure.administrator.compat_report().notices]
    assert notices == [("newer-api-version", f"used api-version {version}")]


@pytest.mark.parametrize("expires", [None, datetime(2100, 1, 1, tzinfo=UTC)])
@pytest.mark.parametrize("trigger", ["time_before_expiry", "time_after_create"])
@pytest.mark.parametrize("over_rest", [True, False])
def test_a_rotation_policy_that_can_never_run_is_a_notice(
    azure: Azure, expires: datetime | None, trigger: str, over_rest: bool
) -> None:
    azure.keys().create_ec_key("signer", expires_on=expires)
    if over_rest:
        actions = [KeyRotationLifetimeAction("Rotate", **{trigger: "P30D"})]
        azure.keys().update_key_rotation_policy(
            "SIGNER", KeyRotationPolicy(lifetime_actions=actions, expires_in="P90D")
        )
    else:
        with Pool(azure.pool.connection, token=azure.authorization()["Authorization"].split()[1]) as client:
            name = f"vaults/{azure.vault}/keys/signer"
            client.update_key_rotation_policy(name, expiry_time="P90D", **{trigger: "P30D"})
    notices = [(notice.rule, notice.vault) for notice in azure.administrator.compat_report().notices]
    never_runs = trigger == "time_before_expiry" and expires is None
    assert notices == [("rotation-without-expiry", azure.vault)] * never_runs
    assert azure.findings() == set()


def test_a_failed_request_is_not_a_finding(azure: Azure) -> None:
    assert rejection(azure, "POST", "/keys/k/create", {"kty": "oct", "key_size": 7})[0] == 400
    assert azure.findings() == set()


def test_a_caller_learns_nothing_about_objects_outside_its_scope(azure: Azure) -> None:
    azure.enforce(*RULES)
    azure.secrets().set_secret("hidden", VALUE)
    azure.secrets().begin_delete_secret("hidden")
    caller = RestClient(azure.pool, name="neighbor")
    officer = "b86a8fe4-44ce-4948-aee5-eccb2c155cd7"
    azure.administrator.create_role_assignment(
        caller.principal, officer, scope=f"/vaults/{azure.vault}/secrets/own"
    )
    reply = caller.call(
        "PUT", "/secrets/hidden", {"value": "x"}, Host=f"{azure.vault}.vault.localhost", **JSON
    )
    assert (reply.status, azure.findings()) == (403, set())


def test_a_restore_during_a_purge_respects_role_conditions(azure: Azure) -> None:
    caller, backups = RestClient(azure.pool, name="restorer"), {}
    action = "Microsoft.KeyVault/vaults/secrets/restore/action"
    condition = (
        f"((!(ActionMatches{{'{action}'}})) OR "
        "(@Request[Microsoft.KeyVault/vaults/secrets:name] StringEquals 'own'))"
    )
    azure.administrator.create_role_assignment(
        caller.principal, SECRETS_OFFICER, scope=f"/vaults/{azure.vault}", condition=condition
    )
    for name in ("own", "other"):
        azure.secrets().set_secret(name, VALUE)
        backups[name] = azure.send("POST", f"/secrets/{name}/backup")
        azure.secrets().begin_delete_secret(name).wait()
        azure.secrets().purge_deleted_secret(name)
    azure.enforce("async-purge")
    headers = {"Host": f"{azure.vault}.vault.localhost", **JSON}
    statuses = [caller.call("POST", "/secrets/restore", body, **headers).status for body in backups.values()]
    assert statuses == [409, 403]


def test_reads_are_charged_by_the_weight_of_their_key(azure: Azure) -> None:
    azure.enforce("throttling")
    azure.keys().create_ec_key("signer", hardware_protected=True)
    compatibility = azure.pool.servers[0].services.compatibility
    assert compatibility.budgets.spend(azure.vault, budgets.KEY_OPERATIONS, 3_995, time.monotonic())
    sign = ("POST", "/keys/signer/sign", {"alg": "ES256", "value": "A" * 43})
    azure.send("GET", "/keys/signer")
    azure.send(*sign)
    assert rejection(azure, *sign)[0] == 429
    azure.keys(1).get_key("signer")  # each partition has the full budget
    azure.send("GET", "/secrets")  # and other operations have their own


def test_a_new_algorithm_needs_a_new_version(azure: Azure) -> None:
    azure.keys().create_oct_key("mac", hardware_protected=True, key_operations=["sign"])
    azure.enforce("api-features")
    body = {"alg": "HS256", "value": "A" * 43}
    azure.send("POST", "/keys/mac/sign", body)
    assert rejection(azure, "POST", f"{azure.url()}/keys/mac/sign?api-version=7.5", body)[0] == 400


def test_the_check_names_what_it_did_not_read(azure: Azure, monkeypatch: pytest.MonkeyPatch) -> None:
    where = ("--data-dir", str(azure.pool.directory))
    monkeypatch.setattr(PeerBroadcast, "call", lambda *_: ([], [2]))
    other_hsm = hosted_directory(azure.pool.directory, "second")
    other_hsm.mkdir(parents=True)
    try:
        checked = CliRunner().invoke(compat_group, ["report", "--check", *where])
    finally:
        other_hsm.rmdir()
    assert checked.exit_code == 5
    assert "the report is incomplete: no response from partition 2" in checked.stdout
    assert "not checked: the Managed HSM second" in checked.stdout
    assert CliRunner().invoke(compat_group, ["clear", *where]).exit_code == 5


def test_the_report_merges_partitions_and_is_the_same_on_every_api(azure: Azure) -> None:
    def make_mistake(partition: int) -> None:
        azure.secrets(partition, api_version="2024-01-01").set_secret("db-password", VALUE)

    make_mistake(0)
    first_ms = system_time_ms()
    until(lambda: system_time_ms() > first_ms, 60, "the next millisecond")  # the resolution of ``since``
    since = datetime.now(UTC)
    make_mistake(1)
    make_mistake(2)
    (finding,) = azure.administrator.compat_findings()
    assert (finding.vault, finding.message, finding.count) == (azure.vault, "used api-version 2024-01-01", 3)
    assert azure.administrator.compat_findings(since)[0].count == 2
    where = ("--data-dir", str(azure.pool.directory))
    over_http = RestClient(azure.pool, 1).call("GET", "/_mhsm/compat/findings", version="").value
    from_command = json.loads(mhsm("compat", "report", "--json", *where).stdout)
    assert from_command == over_http | {"not_checked": ["requests from before each partition's last start"]}
    checked = mhsm("compat", "report", "--check", *where, check=False)
    assert checked.returncode == 1
    assert f"3x {azure.vault}: {finding.message}\n  Remedy: {finding.remedy}" in checked.stdout
    mhsm("compat", "clear", *where)
    assert azure.findings() == set()


@pytest.mark.parametrize(
    ("failures", "expected"),
    [(1, []), (2, ["compatibility findings may be missing: no response from partition 2"])],
)
def test_the_summary_of_a_run_retries_once_and_then_reports_a_missing_partition(
    azure: Azure, monkeypatch: pytest.MonkeyPatch, failures: int, expected: list[str]
) -> None:
    missing = iter([[2]] * failures)
    monkeypatch.setattr(PeerBroadcast, "call", lambda *_: ([], next(missing, [])))
    monkeypatch.setattr(run_report, "_FINDINGS_TIMEOUT_SECONDS", 60.0)
    assert run_report.summarize_findings(azure.pool.connection, 0) == expected


@pytest.mark.parametrize("paused", [[0], [1], [0, 1]])
def test_the_summary_of_a_run_does_not_ask_a_paused_partition(
    azure: Azure, monkeypatch: pytest.MonkeyPatch, paused: list[int]
) -> None:
    for partition in range(3):
        azure.secrets(partition, api_version="2024-01-01").set_secret("db-password", VALUE)
    monkeypatch.setattr(run_report, "_paused_partitions", lambda _: paused)
    monkeypatch.setattr(run_report, "_FINDINGS_TIMEOUT_SECONDS", 60.0)
    report = run_report._fetch_findings(azure.pool.connection, 0, "")
    assert report["missing_partitions"] == paused
    assert [finding["count"] for finding in report["findings"]] == [3 - len(paused)]
    assert RestClient(azure.pool).call("GET", "/_mhsm/compat/findings?skip=3", version="").status == 400


def test_findings_need_a_role(azure: Azure) -> None:
    with azure.pool.client() as application:
        for call in (application.compat_findings, application.clear_compat_findings):
            with pytest.raises(PermissionDenied):
                call()
    for method in ("GET", "POST", "DELETE"):
        assert RestClient(azure.pool, name="nobody").call(method, "/_mhsm/compat/findings").status == 403


def test_a_reset_clears_the_findings_and_budgets_of_every_partition(azure: Azure) -> None:
    def use_whole_budget() -> None:
        for server in azure.pool.servers:
            counted = server.services.compatibility.budgets
            assert counted.spend(azure.vault, budgets.KEY_CREATION, 20, time.monotonic())

    use_whole_budget()
    for partition in range(3):
        azure.keys(partition).create_ec_key("signer")
    assert azure.findings() == {"throttling"}
    azure.administrator.reset()
    assert azure.findings() == set()
    use_whole_budget()
