"""Applying seeds to a pool."""

from __future__ import annotations

import os
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from hsm_pool import seed
from hsm_pool.client import audit_calls
from hsm_pool.data_directory import development_client
from hsm_pool.errors import PermissionDenied
from hsm_pool.seed import turns
from mhsm.audit.v1 import audit_pb2
from tests.integration.testing.seeding import changed, write_files
from tests.support.in_process.pool import InProcessPool

pytestmark = pytest.mark.exhaustive

ONLY_APP = (
    "(!(ActionMatches{'Microsoft.KeyVault/vaults/secrets/getSecret/action'})) OR "
    "(@Resource[Microsoft.KeyVault/vaults/secrets:name] StringStartsWith 'app-')"
)
EVERYTHING = f"""
vaults:
  every:
    recoverable_days: 7
    secrets:
      pin: 007
      old: {{value: x, enabled: false, expires: 2030-01-31, content_type: text/plain, tags: {{a: no}}}}
    keys:
      signer: P-384
      rotated: {{type: EC, rotation: {{time_after_create: P30D, expiry_time: P90D}}}}
      imported: {{file: key.pem, operations: [sign], not_before: 2020-01-01}}
    certificates:
      web: {{dns_names: [web.example], key_type: EC, valid_months: 3, tags: {{a: b}}}}
      custom: {{policy: {{key_props: {{kty: EC, reuse_key: true}}, x509_props: {{subject: CN=custom}}}}}}
      from-pem: {{file: certificate.pem, key_file: key.pem}}
      from-pfx: {{file: both.pfx, password: 007}}
  legacy:
    purge_protection: true
    access_policies: {{app: [secrets/get, keys/wrapKey]}}
    secrets: {{a: b}}
keys:
  wrapper: {{file: aes.hex}}
  generated: oct-128
principals: [app]
role_assignments:
  - principal: app
    role: Secrets User
    scope: /vaults/every
    condition: "{ONLY_APP}"
  - {{principal: client/reports, role: Crypto User, scope: /keys/wrapper}}
"""


@pytest.mark.slow
def test_a_seed_creates_everything_once_and_follows_its_files(
    api_pool: InProcessPool, tmp_path: Path
) -> None:
    file = tmp_path / "seed.yaml"
    file.write_text(EVERYTHING)
    certificate = write_files(tmp_path)
    first = seed.apply(api_pool, file)
    assert {item.action for item in first.changes} == {"created"}
    assert first.principals == {"app": development_client.object_id(api_pool.connection.pool_id, "app")}
    with api_pool.client() as pool, api_pool.client("administrator") as administrator:
        assert pool.get_secret("vaults/every/secrets/pin").value == b"007"
        assert pool.get_secret("vaults/legacy/secrets/a").value == b"b"
        assert pool.get_key("vaults/every/keys/signer").size_bits == 384
        assert pool.get_key_rotation_policy("vaults/every/keys/rotated").expiry_time == "P90D"
        assert pool.get_certificate("vaults/every/certificates/web").subject == "CN=web.example"
        assert pool.get_certificate("vaults/every/certificates/from-pfx").certificate_der == certificate
        (assigned,) = administrator.list_role_assignments("", first.principals["app"])
        assert (assigned.scope, assigned.condition) == ("/vaults/every", ONLY_APP)
        assert administrator.get_vault("legacy").purge_protection

    before = api_pool.records()
    assert not seed.apply(api_pool, file).changed
    assert api_pool.records() == before

    write_files(tmp_path)
    assert changed(seed.apply(api_pool, file)) == dict.fromkeys(
        ("imported", "from-pem", "from-pfx", "wrapper"), "updated"
    )


@pytest.mark.parametrize("operation", ["unwrapKey", "encrypt", "sign"])
def test_a_changed_symmetric_key_is_noticed(api_pool: InProcessPool, tmp_path: Path, operation: str) -> None:
    data = {"keys": {operation: {"file": tmp_path / "key", "operations": [operation]}}}
    for _ in range(2):
        (tmp_path / "key").write_text(os.urandom(16).hex() + "\n")
        assert [seed.apply(api_pool, data).changed for _ in range(2)] == [True, False]


def test_differences_are_corrected_and_other_objects_stay(api_pool: InProcessPool) -> None:
    assignment: dict[str, Any] = {"principal": "client/x", "role": "Secrets User", "scope": "/vaults/drift"}
    vault = {"secrets": {"changed": "1", "deleted": "2", "same": "3"}, "keys": {"disabled": "EC"}}
    data = {"vaults": {"drift": vault}, "role_assignments": [assignment]}
    seed.apply(api_pool, data)
    with api_pool.client() as pool, api_pool.client("administrator") as administrator:
        pool.set_secret("vaults/drift/secrets/changed", "other")
        pool.set_secret("vaults/drift/secrets/extra", "4")
        pool.delete_secret("vaults/drift/secrets/deleted")
        key = pool.update_key("vaults/drift/keys/disabled", tags={"a": "b"})
        administrator.delete_vault("drift")
        assignment["condition"] = ONLY_APP

        assert changed(seed.apply(api_pool, data)) == dict.fromkeys(
            ("drift", "changed", "deleted", "disabled"), "updated"
        )
        names = ("changed", "deleted", "same", "extra")
        assert b"".join(pool.get_secret(f"vaults/drift/secrets/{name}").value for name in names) == b"1234"
        after = pool.get_key("vaults/drift/keys/disabled")
        assert (after.name, dict(after.tags)) == (key.name, {})
        assert [item.condition for item in administrator.list_role_assignments("", "client/x")] == [ONLY_APP]


def test_an_ordinary_pool_is_sent_no_test_control(api_pool: InProcessPool) -> None:
    seed.apply(api_pool, {})
    query = audit_calls.query_records(audit_pb2.QueryRecordsRequest(operation_name="SetBaseline"))
    with api_pool.client("administrator") as administrator:
        assert [record for index in range(3) for record in administrator.call(query, index).records] == []


def test_an_existing_vault_gets_the_default_access(api_pool: InProcessPool) -> None:
    with api_pool.client() as pool, api_pool.client("administrator") as administrator:
        administrator.create_vault("bare")
        with pytest.raises(PermissionDenied):
            pool.set_secret("vaults/bare/secrets/a", "b")
        seed.apply(api_pool, {"vaults": {"bare": {"secrets": {"a": "b"}}}})
        assert pool.get_secret("vaults/bare/secrets/a").value == b"b"


@pytest.mark.parametrize(
    ("vault", "scope", "problem"),
    [
        ({"recoverable_days": 8}, "/", "cannot be changed"),
        ({"certificates": {"taken": {"subject": "CN=a"}}}, "/", "belongs to a key or secret"),
        ({}, "/vaults/missing", "neither in the seed nor in the pool"),
        ({"access_policies": {}}, "/vaults/conflict", "roles have no effect"),
        ({"secrets": {"bad_name": "x"}}, "/", "a name must have"),
    ],
)
def test_a_conflict_is_found_before_anything_is_written(
    api_pool: InProcessPool, vault: dict[str, Any], scope: str, problem: str
) -> None:
    seed.apply(api_pool, {"vaults": {"conflict": {"secrets": {"taken": "x"}}}})
    before = api_pool.records()
    data = {
        "vaults": {"first": {"secrets": {"a": "b"}}, "conflict": vault},
        "role_assignments": [{"principal": "development", "role": "Reader", "scope": scope}],
    }
    with pytest.raises(seed.InvalidSeed, match=problem):
        seed.apply(api_pool, data)
    assert api_pool.records() == before


@pytest.mark.slow
def test_concurrent_seeds_create_and_update_everything_once(api_pool: InProcessPool, tmp_path: Path) -> None:
    file = tmp_path / "seed.yaml"
    content = EVERYTHING
    for name in ("every", "legacy", "wrapper", "generated", "app"):  # the pool is shared
        content = re.sub(rf"\b{name}\b", f"{name}2", content)
    file.write_text(content)
    together = threading.Barrier(3)

    def apply(loaded: seed.Seed) -> seed.Applied:
        together.wait(60)
        return seed.apply(api_pool, loaded)

    for action in ("created", "updated"):
        write_files(tmp_path)
        with ThreadPoolExecutor(together.parties) as jobs:
            results = list(jobs.map(apply, [seed.load(file)] * together.parties))
        (writer,) = (result for result in results if result.changed)
        assert set(changed(writer).values()) == {action}
    with api_pool.client() as pool:
        assert len(list(pool.list_key_versions("keys/generated2"))) == 1
        assert len(list(pool.list_secret_versions("vaults/every2/secrets/pin"))) == 1
        assert len(list(pool.list_certificate_versions("vaults/every2/certificates/web"))) == 1
        assert len(list(pool.list_key_versions("keys/wrapper2"))) == 2


@pytest.mark.slow
def test_a_seed_waits_for_its_turn_only_for_a_limited_time(
    api_pool: InProcessPool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(turns, "_WAIT_SECONDS", 0.0)
    content = {"keys": {"waiting": "oct"}}
    with turns.turn(api_pool.connection, lambda: None), pytest.raises(TimeoutError):
        seed.apply(api_pool, content)
    assert changed(seed.apply(api_pool, content)) == {"waiting": "created"}
