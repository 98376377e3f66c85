"""The access report's counting, suggestions, comparison and formats, on real logs without a pool."""

import json
import subprocess
from contextlib import closing

import pytest
import yaml

from hsm_pool import seed
from hsm_pool.common.audit.audit_record import AuditRecord
from hsm_pool.partition.audit import files, query
from hsm_pool.partition.audit.log import AuditLog
from hsm_pool.partition.audit.reader import LogReader
from hsm_pool.partition.audit.record import CheckedAccess, HttpFields, Operation, timestamp
from hsm_pool.partition.core.access.roles import DataAction
from hsm_pool.partition.core.access.vault_access import SECRETS_USER, VaultAction
from hsm_pool.tools.access_report import formats, report, usage
from hsm_pool.tools.access_report.grants import BUILT_IN, Grant, Vault, narrowest_roles
from hsm_pool.tools.access_report.logs import Logs
from mhsm.audit.v1 import audit_pb2
from security_domain.errors import UnreadableFile

APP = "00000000-0000-0000-0000-00000000000a"
GET, LIST = VaultAction.SECRETS_GET, VaultAction.SECRETS_READ_METADATA
DENIED = {"code": "PERMISSION_DENIED", "reason": "PERMISSION_DENIED"}
SUBSCRIPTION = f"/subscriptions/{APP}"
LATER_MS = 4_000_000_000_000


def call(name="SecretGet", action=GET, scope="/vaults/kv1/secrets/db", **fields):
    checked = CheckedAccess((action.full_name,), (scope,) if scope else ())
    return Operation(name, f"token/{APP}", **{"checked": checked, **fields})


def build(*calls, run_id="", **inventory):
    counted = usage.Usage(run_id=run_id)
    for operation in calls:
        counted.add("hsm", AuditRecord.parse(operation.record()))
    return report.build(counted, report.Inventory(**{"names": {APP: "app"}, **inventory}), "hsm")


def resource_of(built):
    (resource,) = built["principals"][0]["resources"]
    return resource


@pytest.mark.parametrize(
    ("actions", "names"),
    [
        ([GET], ["Secrets User"]),
        ([VaultAction.KEYS_READ], ["Reader"]),
        ([GET, VaultAction.KEYS_UNWRAP], ["Crypto Service Encryption User", "Secrets User"]),
        (VaultAction, ["Administrator"]),
        ([DataAction.KEYS_READ], ["Crypto Auditor"]),
        ([DataAction.KEYS_DELETE, DataAction.DELETED_KEYS_DELETE], ["Crypto Officer", "Crypto User"]),
    ],
)
def test_narrowest_roles(actions, names):
    guids = narrowest_roles(frozenset(action.full_name for action in actions))
    assert [BUILT_IN[guid].name.split(" ", 2)[2] for guid in guids] == names


@pytest.mark.parametrize(
    "fields",
    [
        DENIED,
        {"code": "UNAVAILABLE"},
        {"code": "INVALID_ARGUMENT", "scope": "", "vault": "kv1"},
        {"management_action": "Microsoft.KeyVault/vaults/secrets/read"},
        {"http": HttpFields("https://kv1", "mhsm-run/" + "b" * 12)},
    ],
)
def test_only_this_runs_authorized_data_plane_calls_become_suggestions(fields):
    built = build(call(), call("SecretSet", VaultAction.SECRETS_SET, **fields), run_id="a" * 12)
    assert resource_of(built)["used"] == {GET.full_name: 1}
    assert list(resource_of(built)["built_in_roles"]) == ["Key Vault Secrets User"]


@pytest.mark.parametrize(("fields", "name"), [({}, "kv1"), ({"checked": CheckedAccess((), ())}, "hsm")])
def test_a_firewall_denial_is_not_a_missing_action(fields, name):
    resource = resource_of(build(call(details={"deniedBy": "firewall"}, **DENIED, **fields)))
    assert (resource["name"], resource["denied"]) == (name, {"network access (firewall)": 1})


def test_a_backup_also_needs_the_status_that_it_polls():
    used = resource_of(build(call("BeginBackup", DataAction.BACKUP_START, "/")))["used"]
    assert DataAction.BACKUP_STATUS.full_name in used


def test_the_peak_is_the_busiest_window():
    sign = ("KeySign", VaultAction.KEYS_SIGN, "/vaults/kv1/keys/k")
    calls = [call(*sign, items=25, throttling_units=16, time_ms=1000 * at) for at in (0, 19, 21, 29, 60)]
    (rate,) = resource_of(build(*calls))["rates"]
    assert (rate["peak_units"], rate["limit_units"], rate["throttled_copies"]) == (800, 4000, 6)


@pytest.mark.parametrize(
    ("scope", "prefix", "is_used"),
    [
        (SUBSCRIPTION, "", True),
        (f"{SUBSCRIPTION}/resourceGroups/SHOP", "", True),
        (f"{SUBSCRIPTION}/resourceGroups/bank", "", False),
        ("/vaults/kv1/secrets/DB", "", True),
        ("/vaults/kv1/secrets/d", "", False),
        ("/vaults/kv2", "", False),
        ("/", "d", True),
        ("/", "x", False),
    ],
)
def test_a_groups_grant_is_used_if_its_scope_and_condition_match(scope, prefix, is_used):
    condition = prefix and f"@Resource[Microsoft.KeyVault/vaults/secrets:name] StringStartsWith '{prefix}'"
    grant = Grant(BUILT_IN[SECRETS_USER.role_definition_id], scope, condition=condition)
    built = build(call(), groups={APP: ["team"]}, grants={"team": [grant]}, vaults={"kv1": Vault("shop")})
    assert [grant["group"] for grant in built["principals"][0]["unused_grants"]] == ["team"] * (not is_used)


def test_limits_never_hide_a_used_grant_or_a_gap(monkeypatch):
    monkeypatch.setattr(usage, "SCOPES_MAX", 0)
    monkeypatch.setattr(usage, "RESOURCES_MAX", 1)
    grant = Grant(BUILT_IN[SECRETS_USER.role_definition_id], "/vaults/kv1/secrets/db")
    built = build(call(), call(scope="/vaults/kv2"), grants={APP: [grant]})
    assert built["principals"][0]["unused_grants"] == []
    assert "only the first 1 " in built["incomplete"][0]


@pytest.mark.parametrize(
    ("calls", "problem"),
    [
        ([call(), call(), call("SecretList", LIST, **DENIED)], None),
        ([call(**DENIED)], f"app was denied {GET.full_name} on vault kv1"),
        ([call(), call(**DENIED)], f"app was denied {GET.full_name} on vault kv1"),
        ([call("SecretList", LIST)], f"app used {LIST.full_name} on vault kv1"),
        ([call(scope="/vaults/kv2", **DENIED)], f"app was denied {GET.full_name} on vault kv2"),
        ([call(), call(checked=CheckedAccess())], "a version that does not record actions"),
        ([], "no requests were recorded"),
    ],
)
def test_check(calls, problem):
    allowed = report.allowance(build(call(), call("SecretList", LIST, **DENIED)))
    assert [problem in line for line in report.check(build(*calls), allowed)] == [True] * bool(problem)


def test_an_empty_report_fails_even_against_an_empty_one():
    assert report.check(build(), report.allowance(build())) == ["no requests were recorded"]


def test_check_distinguishes_get_from_list_in_an_access_policy():
    vaults = {"kv1": Vault(uses_access_policies=True)}
    saved, new = (build(call(name, VaultAction.KEYS_READ), vaults=vaults) for name in ("KeyGet", "KeyList"))
    assert report.check(new, report.allowance(saved)) == ["app needs the permission keys/list on vault kv1"]


@pytest.mark.parametrize(
    "document", [[], {}, {"format": 2, "principals": []}, {"format": 1, "principals": [1]}]
)
def test_another_document_is_not_a_saved_report(document):
    with pytest.raises(UnreadableFile, match="must be an access report"):
        report.allowance(document)


def test_merged_reports_equal_one_report_of_all_calls():
    calls = call(), call("SecretSet", VaultAction.SECRETS_SET)
    grants = {APP: [Grant(role, "/") for role in BUILT_IN.values()]}
    assert report.merge([build(part, grants=grants) for part in calls]) == build(*calls, grants=grants)


def test_names_stay_text(tmp_path):
    built = build(call(), names={APP: 'O\'Neil ${x} "=@file"\necho second line\x1b'}, seed_names={APP: "007"})
    script = ["az() { printf '%s\\n' \"$5\"; }", *formats.render(built, "az", exact=True)]
    definition, role = subprocess.check_output(["sh", "-c", "\n".join(script)], text=True).splitlines()
    assert json.loads(definition)["Name"] == role
    assert "@" not in role
    assert r"""O\'Neil \${x} "=@file"\\necho""" in "".join(formats.render(built, "bicep"))
    (file := tmp_path / "seed.yaml").write_bytes(formats.to_bytes(formats.render(built, "seed")))
    seed.load(file)
    assert yaml.safe_load(file.read_text())["principals"] == ["007"]
    assert all(line.isprintable() for form in formats.FORMATS for line in formats.render(built, form))


class StoredLogs:
    """Serves three logs with one call each second, as a pool does."""

    def __init__(self, directory, seconds=3000):
        self.directory, self.readers, self.sizes, self.gaps = directory, {}, {}, []
        for partition in range(3):
            calls = (call(partition=partition, time_ms=LATER_MS + 1000 * second) for second in range(seconds))
            self.append(partition, *(operation.record() for operation in calls))

    def append(self, partition, *records):
        with closing(AuditLog(self.directory / str(partition), "", partition, file_bytes=400_000)) as log:
            for start in range(0, len(records), 100):
                log.append(*records[start : start + 100])
            self.sizes[partition] = log.size

    def call(self, call, partition):
        path, size, request = self.directory / str(partition), self.sizes[partition], call.request
        if call.method == "GetCheckpoint":
            return audit_pb2.GetCheckpointResponse(size=size, first_index=query.first_index(path))
        wanted = query.Filter(request.from_time, request.until_time, request.operation_name)
        reader = self.readers.setdefault(path, LogReader(path))
        page = query.page(reader, request.start_index, size, request.page_size, wanted)
        records = [{"index": index, "json": record} for index, record in page.records]
        token = str(page.next_index) if page.more else ""
        return audit_pb2.QueryRecordsResponse(
            records=records, next_page_token=token, next_index=page.next_index
        )

    def read(self, first_second):
        logs = Logs(self, self.gaps.append)
        examined = logs.select(timestamp(LATER_MS + 1000 * first_second), timestamp(LATER_MS + 2_900_000))
        return examined, [record.time for record in logs.read(lambda _: None)]


@pytest.fixture
def stored(tmp_path):
    return StoredLogs(tmp_path)


def test_a_period_is_read_in_order_without_scanning_the_older_records(stored):
    examined, times = stored.read(1900)
    assert times == [timestamp(LATER_MS + 1000 * second) for second in range(1900, 2900) for _ in range(3)]
    assert (examined < 5000, stored.gaps) == (True, [])


def test_a_period_is_complete_although_the_clock_stepped_back(stored):
    stored.append(0, *(call(time_ms=LATER_MS - 10**9 + step).record() for step in range(4000)))
    assert (len(stored.read(1900)[1]), stored.gaps) == (3000, [])


def test_the_search_for_a_reset_parses_only_the_blocks_that_have_one(stored, monkeypatch):
    parsed, parse = [], AuditRecord.parse_or_none
    monkeypatch.setattr(AuditRecord, "parse_or_none", lambda line: parsed.append(line) or parse(line))
    assert (Logs(stored, stored.gaps.append).after_last_reset(""), parsed) == ("", [])
    stored.append(0, Operation("Reset", "", time_ms=LATER_MS).record(1, 1))
    assert Logs(stored, stored.gaps.append).after_last_reset("") == timestamp(LATER_MS + 1)


@pytest.mark.exhaustive
@pytest.mark.parametrize(("number", "gap"), [(0, "has no records before"), (1, "records are missing")])
def test_a_removed_file_is_a_gap_only_in_its_period(stored, number, gap):
    files.list_files(stored.directory / "1", files.RECORDS)[number].unlink()
    if number == 0:
        stored.read(2800)
    assert stored.gaps == []
    stored.read(0)
    assert [gap in line for line in stored.gaps] == [True]


@pytest.mark.parametrize(
    ("operation", "gap"),
    [
        (Operation("PartitionServe", "spiffe://pool/partition/0", time_ms=0), None),
        (Operation("Heal", "spiffe://pool/partition/2", time_ms=0), "partition 2 has no records before"),
        (Operation("SubmitShare", "", partition=2, time_ms=0), "partition 2 has no records before"),
        (Operation("AuditLogResume", "", details={"lostRecords": 1}), "partition 0 lost records"),
    ],
)
def test_a_replaced_disk_and_lost_records_are_gaps_but_a_late_start_is_not(tmp_path, operation, gap):
    stored = StoredLogs(tmp_path, seconds=0)
    stored.append(0, operation.record())
    stored.read(-LATER_MS // 1000)
    gaps = [line for line in stored.gaps if "log of partition 0" not in line]  # its record is backdated
    assert [gap in line for line in gaps] == [True] * bool(gap)
