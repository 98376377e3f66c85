"""BatchWrite, and the seeds that use it."""

from __future__ import annotations

import json
import threading
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from hsm_pool import limits, seed
from hsm_pool.client import audit_calls, batch_calls, calls
from hsm_pool.client.builders import secret_calls
from hsm_pool.client.calls import Call
from hsm_pool.client.errors import from_status
from hsm_pool.errors import InvalidField, LimitExceeded, PayloadTooLarge, PermissionDenied
from hsm_pool.partition.core.access.vault_access import VAULT_ADMINISTRATOR
from hsm_pool.partition.store.committer import Committer
from mhsm.audit.v1 import audit_pb2
from mhsm.batch.v1 import batch_pb2, batch_pb2_grpc
from tests.support.in_process.pool import InProcessPool
from tests.support.running_pool import TestOfficer


@pytest.fixture(scope="module")
def pool(make_api_pool: Callable[..., InProcessPool], officers: list[TestOfficer]) -> InProcessPool:
    created = make_api_pool(testing=True, keys_max=4)
    created.activate(officers, 2)
    seed.apply(created, {"vaults": {"kv1": {}}})
    return created


def set_secrets(vault: str, *names: str) -> list[Call[Any]]:
    return [secret_calls.set_secret(f"vaults/{vault}/secrets/{name}", name) for name in names]


def audited(pool: InProcessPool, operation: str, prefix: str) -> dict[str, dict[str, Any]]:
    """Return the first partition's audit records of the objects whose path starts with ``prefix``."""
    query = audit_calls.query_records(audit_pb2.QueryRecordsRequest(operation_name=operation, page_size=1000))
    with pool.client("administrator") as administrator:
        records = [json.loads(record.json) for record in administrator.call(query, 0).records]
    names = (record["properties"].get("keyName", "") for record in records)
    return {
        name.removeprefix(prefix): r
        for name, r in zip(names, records, strict=True)
        if name.startswith(prefix)
    }


def test_each_write_is_authorized_and_audited_on_its_own(pool: InProcessPool) -> None:
    with pool.client("administrator") as administrator, pool.client(partition=0) as client:
        administrator.create_vault("partly")
        role = VAULT_ADMINISTRATOR.role_definition_id
        administrator.create_role_assignment("client/application", role, "/vaults/partly/secrets/mine")
        results = client.call(batch_calls.batch_write(set_secrets("partly", "other", "mine")))
        assert isinstance(from_status(results[0].error), PermissionDenied)
        assert client.get_secret(results[1].set_secret.secret.name).value == b"mine"
        assert administrator.get_vault("partly").object_count == 1
    records = audited(pool, "SecretSet", "partly/secrets/")
    outcomes = {name: record["resultSignature"] for name, record in records.items()}
    assert outcomes == {"mine": "OK", "other": "PERMISSION_DENIED"}
    assert all(record["identity"].endswith("/client/application") for record in records.values())
    batch = audited(pool, "BatchWrite", "")[""]  # the newest: a batch's record has no object name
    assert batch["properties"]["items"] == 2


def test_a_retried_batch_gets_the_same_results(pool: InProcessPool) -> None:
    writes = [
        *set_secrets("kv1", "once"),
        calls.create_key("once", vault="kv1", key_type="oct", size_bits=256),
    ]
    with pool.client() as client:
        assert list(batch_calls.write_all(client, writes)) == list(batch_calls.write_all(client, writes))
        assert len(list(client.list_secret_versions("vaults/kv1/secrets/once"))) == 1


@pytest.mark.parametrize("fault", [{"status": 503}, {"connection_reset": "after"}], ids=["before", "after"])
def test_a_write_with_a_transient_error_is_applied_once(pool: InProcessPool, fault: dict[str, Any]) -> None:
    writes = set_secrets("kv1", *(f"{next(iter(fault))[:6]}{number}" for number in range(3)))
    with pool.client("administrator") as administrator, pool.client() as client:
        added = administrator.add_fault(**fault, count=1, operations="SecretSet")
        for write, secret in zip(writes, batch_calls.write_all(client, writes), strict=True):
            assert [version.name for version in client.list_secret_versions(write.request.name)] == [
                secret.name
            ]
        assert [one.injected for one in administrator.list_faults() if one.id == added.id] == [1]


def test_an_invalid_batch_writes_nothing(pool: InProcessPool) -> None:
    too_long = batch_calls.batch_write(set_secrets("kv1", *["never"] * (limits.BATCH_WRITES_MAX + 1)))
    incomplete = batch_calls.batch_write(set_secrets("kv1", "never"))
    incomplete.request.writes.append(batch_pb2.Write())
    before = pool.records()
    with pool.client() as client:
        for call, error in ((too_long, PayloadTooLarge), (incomplete, InvalidField)):
            with pytest.raises(error):
                client.call(call)
    assert pool.records() == before


def test_a_full_batch_of_the_largest_secrets_fits_in_a_request() -> None:
    tags = {chr(0x1F600 + number) * 512: "\U0001f600" * 512 for number in range(15)}
    write = secret_calls.set_secret(
        "x" * 200, bytes(limits.SECRET_BYTES_MAX), content_type="x" * 1024, tags=tags
    )
    request = batch_calls.batch_write([write] * limits.BATCH_WRITES_MAX).request
    assert request.ByteSize() <= limits.REQUEST_BYTES_MAX


def test_a_seed_submits_a_whole_batch_at_once(pool: InProcessPool, monkeypatch: pytest.MonkeyPatch) -> None:
    secrets = {f"bulk{number}": "value" for number in range(30)}
    seed.apply(pool, {"vaults": {"bulk": {}}})
    submit, together = Committer.submit, threading.Barrier(32, timeout=30)

    def submit_together(committer: Committer, *arguments: Any) -> bytes:
        if threading.current_thread().name.startswith("batch-write") and not passed.is_set():
            together.wait()
            passed.set()
        return submit(committer, *arguments)

    passed = threading.Event()
    monkeypatch.setattr(Committer, "submit", submit_together)
    data = {"vaults": {"bulk": {"secrets": secrets, "keys": {"ec": "P-256", "aes": "oct"}}}}
    seed.apply(pool, data, baseline="keep")
    records = audited(pool, "SecretSet", "bulk/secrets/") | audited(pool, "KeyCreate", "bulk/keys/")
    assert records.keys() == {*secrets, "ec", "aes"}
    assert passed.is_set()


def test_a_seed_error_names_the_rejected_object(pool: InProcessPool) -> None:
    keys = dict.fromkeys(("a", "b", "c", "d"), "oct")
    seed.apply(pool, {"keys": keys})
    with pytest.raises(LimitExceeded, match=r"keys\.extra"):
        seed.apply(pool, {"keys": keys | {"b": "oct-128", "extra": "oct", "d": "oct-128"}})


def test_a_seed_works_without_batch_write(pool: InProcessPool, monkeypatch: pytest.MonkeyPatch) -> None:
    def stub(channel: Any) -> Any:
        unknown = channel.unary_unary("/mhsm.batch.v1.BatchService/Unknown", lambda _: b"")
        return SimpleNamespace(BatchWrite=unknown)

    monkeypatch.setattr(batch_pb2_grpc, "BatchServiceStub", stub)
    data = {"vaults": {"kv1": {"secrets": {"old1": "a", "old2": "b"}}}}
    assert [seed.apply(pool, data).changed for _ in range(2)] == [True, False]
