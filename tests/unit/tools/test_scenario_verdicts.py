"""The verdicts of ``mhsm demo`` and ``mhsm rehearse`` fail when the pool is wrong or nothing was compared."""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from hsm_pool.client.pool import Pool
from hsm_pool.tools.demo import __main__ as demo
from hsm_pool.tools.demo import files, maintenance
from hsm_pool.tools.demo.workload import KeyState, Ledger, Workload
from hsm_pool.tools.harness import attended_pool, local_pool, operator_command
from hsm_pool.tools.rehearsal import __main__ as rehearsal
from hsm_pool.tools.rehearsal import keys
from tests.support.in_process.pool import InProcessPool


def quiet(*_: object) -> None:
    """Report no progress."""


@pytest.fixture(scope="module")
def client(api_pool: InProcessPool) -> Iterator[Pool]:
    with api_pool.client() as connected:
        yield connected


@pytest.fixture
def scenario(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> demo.Demo:
    monkeypatch.setattr(local_pool, "RECOVERY_SECONDS", 0.0)
    return demo.Demo(tmp_path, seed=1, seconds=0, quiet=True)


def test_the_demo_finds_lost_creations_and_deletions(client: Pool) -> None:
    ledger = Ledger()
    for name in ("intact", "undeleted", "replaced"):
        ledger.note(
            name, KeyState.ACTIVE, client.create_key(name, key_type="EC", curve="P-256").public_key_der
        )
    ledger.note("absent", KeyState.ACTIVE, b"public key")
    ledger.note("undeleted", KeyState.DELETED)
    ledger.note("undecided", KeyState.UNKNOWN)
    client.create_key("replaced", key_type="EC", curve="P-256")
    assert ledger.lost(client) == ["absent", "replaced", "undeleted"]
    assert sorted(ledger.known()) == ["absent", "intact", "replaced", "undeleted"]


def test_the_demo_fails_without_a_write_to_compare(client: Pool) -> None:
    ledger = Ledger()
    ledger.note("undecided", KeyState.UNKNOWN)
    with pytest.raises(RuntimeError, match="lost writes were not checked"):
        ledger.lost(client)


def test_the_demo_fails_if_the_load_does_not_continue(scenario: demo.Demo, tmp_path: Path) -> None:
    stopped = Workload(tmp_path, "keys/signer", seed=1)
    stopped.crypto.success()
    with pytest.raises(RuntimeError, match="a signature after the kill"):
        scenario._await_load(stopped, "the kill")


def test_the_demo_fails_if_it_has_no_process_to_kill(
    scenario: demo.Demo, monkeypatch: pytest.MonkeyPatch
) -> None:
    connection = SimpleNamespace(partitions=[SimpleNamespace(process_ids={"partition": None})])
    monkeypatch.setattr(local_pool, "load_connection", lambda _: connection)
    with pytest.raises(RuntimeError, match="it is not running"):
        scenario._pool.kill(0, "partition")


def test_the_demo_fails_if_a_locked_pool_serves(
    client: Pool, scenario: demo.Demo, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    client.create_key("signing-ec", key_type="EC", curve="P-256")
    monkeypatch.setattr(scenario._pool, "directory", Path(client.connection.data_directory))
    monkeypatch.setattr(scenario._pool, "lock", quiet)
    with pytest.raises(RuntimeError, match="served a request although it was locked"):
        scenario._lock_and_unlock(attended_pool.Domain(tmp_path / "unused", []))


def test_the_demo_fails_if_the_partitions_contradict_the_controller(monkeypatch) -> None:
    partitions = [{"firmware_version": min(index, 1), "housekeeper": index == 0} for index in range(3)]
    results = {"patch": {}, "failover": {"from": 0, "to": 1}, "status": {"partitions": partitions}}
    monkeypatch.setattr(maintenance, "_POLL_SECONDS", 3600)  # this pool has no status file
    pool = SimpleNamespace(mhsm=lambda *command: results[command[1]])
    with pytest.raises(RuntimeError, match=r"run versions \[0, 1, 1\]"):
        maintenance.patch(pool, 1, print)
    with pytest.raises(RuntimeError, match=r"the housekeepers are \[0\]"):
        maintenance.fail_over(pool)


def test_the_demo_fails_if_a_process_is_left(scenario: demo.Demo, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scenario, "_run_scenario", dict)
    monkeypatch.setattr(scenario._pool, "processes", lambda: [os.getpid()])
    with pytest.raises(RuntimeError, match="still running"):
        scenario.run()


def test_the_demo_fails_on_a_wrong_signature_or_file(
    client: Pool, scenario: demo.Demo, tmp_path: Path
) -> None:
    plain = tmp_path / "plain"
    plain.write_bytes(b"original")
    key = client.create_key("signing-rsa", key_type="RSA", size_bits=2048)
    signature = client.sign(key.name, "RS256", files.sha256(plain))
    client.create_key("wrapping-aes", key_type="oct", size_bits=256)
    data_key = bytes(32)
    wrapped = client.wrap_key("keys/wrapping-aes", "A256KW", data_key)
    files.encrypt_file(plain, tmp_path / "sealed", data_key)
    files.verify_with_openssl(key.public_key_der, signature, plain, tmp_path)

    plain.write_bytes(b"changed")
    with pytest.raises(RuntimeError, match="openssl rejected the signature"):
        files.verify_with_openssl(key.public_key_der, signature, plain, tmp_path)
    with pytest.raises(RuntimeError, match="differs from the original"):
        scenario._check_file(client, wrapped, plain, tmp_path / "sealed")


def test_the_rehearsal_finds_changed_attributes_signatures_and_ciphertexts(client: Pool) -> None:
    client.create_key("retagged", key_type="EC", curve="P-256")
    client.create_key("signer", key_type="EC", curve="P-256")
    client.create_key("cipher", key_type="oct", size_bits=256)
    before = {entry.key_id: entry for entry in keys.record(client, quiet, use=True)}
    assert keys.mismatches(list(before.values()), client, quiet) == []

    client.update_key("keys/retagged", tags={"changed": "yes"})
    signature = client.sign("keys/signer", "ES256", hashlib.sha256(b"other").digest())
    before["signer"] = replace(before["signer"], signature=signature)
    before["cipher"] = replace(
        before["cipher"], ciphertext=client.encrypt("keys/cipher", "A256GCM", b"other")
    )
    assert sorted(keys.mismatches(list(before.values()), client, quiet)) == [
        "cipher: InvalidSignature",
        "retagged has different versions or attributes",
        "signer: SignatureInvalid",
    ]


@pytest.mark.parametrize(("listed", "wrong"), [(0, []), (3, ["a key differs"])])
def test_the_rehearsal_fails_on_a_mismatch_or_an_unlisted_key(
    tmp_path: Path, listed: int, wrong: list[str]
) -> None:
    summary = rehearsal.Rehearsal(tmp_path, count=3, seed=1, quiet=True).summarize(listed, 9, wrong)
    assert (summary["ok"], summary["compared"], summary["mismatches"]) == (False, True, 1)


@pytest.mark.parametrize(
    ("module", "expected"),
    [(demo, {"ok": False}), (rehearsal, {"ok": False, "compared": False})],
    ids=["demo", "rehearsal"],
)
def test_a_run_that_ends_early_exits_with_1(
    module, expected: dict[str, bool], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def fail(*_: str) -> None:
        raise RuntimeError("the pool did not start")

    monkeypatch.setattr(demo, "mhsm", fail)
    monkeypatch.setattr(operator_command, "mhsm", fail)
    monkeypatch.setattr("sys.argv", ["scenario", "--json"])
    assert module.main() == 1
    assert json.loads(capsys.readouterr().out).items() >= expected.items()
