"""The checkers of the vault workloads accept correct histories and reject each kind of violation."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
from click.testing import CliRunner
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from hsm_pool.cli.tools.chaos_command import chaos
from hsm_pool.errors import SecretNotFound
from hsm_pool.tools.chaos.checkers.certificate_parts import mismatches
from hsm_pool.tools.chaos.checkers.history import History, InvalidHistory, load
from hsm_pool.tools.chaos.checkers.linearizability import Verdict, check
from hsm_pool.tools.chaos.checkers.models import SPECIFICATIONS
from hsm_pool.tools.chaos.external_ca import ExternalCA
from hsm_pool.tools.chaos.invariants import Invariants
from hsm_pool.tools.chaos.observations import Findings, Observations
from hsm_pool.tools.chaos.workloads.recorded import RecordedWorkload
from hsm_pool.tools.chaos.workloads.secrets import Secrets
from hsm_pool.tools.chaos.workloads.workload import WorkloadContext

OK = ("ok",)
LOST = None
SET_A, SET_B = (("set", "a"), OK), (("set", "b"), OK)
DELETE = (("delete",), OK)
CREATE = ("create", True, "s", "12")
PENDING, MERGED, CANCELLED = (CREATE, ("ok", "k1")), (("merge", "k1"), OK), (("cancel",), OK)


def error(reason: str) -> tuple[str, str]:
    return ("error", reason)


# Each case: earlier calls, the last operation, its correct result, and a wrong result.
CASES: dict[str, dict[str, tuple[list[Any], Any, Any, Any]]] = {
    "secrets": {
        "stale value": ([SET_A, SET_B], ("get",), ("ok", "b"), ("ok", "a")),
        "lost secret": ([SET_A], ("get",), ("ok", "a"), error("SECRET_NOT_FOUND")),
        "lost version": ([SET_A, SET_B], ("get-version", "a"), ("ok", "a"), error("SECRET_NOT_FOUND")),
        "another version's value": ([SET_A, SET_B], ("get-version", "a"), ("ok", "a"), ("ok", "b")),
        "disabled": ([SET_A, (("update", False), OK)], ("get",), error("SECRET_DISABLED"), ("ok", "a")),
        "older version disabled": (
            [SET_A, (("update", False), OK), SET_B, (("update", True), OK)],
            ("get-version", "a"),
            error("SECRET_DISABLED"),
            ("ok", "a"),
        ),
        "deleted": ([SET_A, DELETE], ("get",), error("KEY_SOFT_DELETED"), ("ok", "a")),
        "set while deleted": ([SET_A, DELETE], ("set", "b"), error("KEY_EXISTS"), OK),
        "recovered": ([SET_A, DELETE, (("recover",), OK)], ("get",), ("ok", "a"), error("KEY_SOFT_DELETED")),
        "purged": ([SET_A, DELETE, (("purge",), OK)], ("recover",), error("DELETED_KEY_NOT_FOUND"), OK),
        "unacknowledged set is undone": (
            [SET_A, (("set", "b"), LOST), (("get",), ("ok", "b"))],
            ("get",),
            ("ok", "b"),
            ("ok", "a"),
        ),
    },
    "certificates": {
        "cancel after merge": ([PENDING, MERGED], ("cancel",), error("INVALID_FIELD"), OK),
        "merge after cancel": ([PENDING, CANCELLED], ("merge", "k1"), error("CERTIFICATE_NOT_FOUND"), OK),
        "issued reads as cancelled": (
            [PENDING, MERGED, (("cancel",), LOST)],
            ("get-operation",),
            ("ok", "completed", ""),
            ("ok", "cancelled", ""),
        ),
        "cancelled reads as issued": (
            [PENDING, CANCELLED, (("merge", "k1"), LOST)],
            ("get",),
            ("ok", "", "s", "12"),
            ("ok", "k1", "s", "12"),
        ),
        "merge of another key": ([PENDING], ("merge", "k2"), error("INVALID_FIELD"), OK),
        "create while pending": ([PENDING], CREATE, error("CERTIFICATE_IN_PROGRESS"), ("ok", "k2")),
        "key of an unacknowledged create changes": (
            [(CREATE, LOST), (("get-operation",), ("ok", "pending", "k1"))],
            ("get-operation",),
            ("ok", "pending", "k1"),
            ("ok", "pending", "k2"),
        ),
        "self-signed without a key": (
            [(("create", False, "s", "12"), LOST)],
            ("get",),
            ("ok", "k1", "s", "12"),
            ("ok", "", "s", "12"),
        ),
        "merge undoes a policy update": (
            [PENDING, (("update-policy", 1, "13"), ("ok", "s", "13")), MERGED],
            ("get",),
            ("ok", "k1", "s", "13"),
            ("ok", "k1", "s", "12"),
        ),
        "lost issuer update": (
            [(("set-issuer", 0, "a"), ("ok", "a", ""))],
            ("set-issuer", 1, "b"),
            ("ok", "a", "b"),
            ("ok", "", "b"),
        ),
    },
}


def sequential(model: str, calls: list[Any]) -> History:
    history = History(1, "replay", model)
    for operation, result in calls:
        SPECIFICATIONS[model].validate(operation, result)
        token = history.invoke(0, "object", operation)
        if result is LOST:
            history.unknown(token)
        else:
            history.complete(token, result)
    return history


@pytest.mark.parametrize(("model", "case"), [(model, case) for model in CASES for case in CASES[model]])
def test_only_the_correct_result_is_valid(model: str, case: str) -> None:
    earlier, operation, correct, wrong = CASES[model][case]
    for result, verdict in ((correct, Verdict.VALID), (wrong, Verdict.INVALID)):
        history = sequential(model, [*earlier, (operation, result)])
        assert check(history.operations(), SPECIFICATIONS[model].model).verdict is verdict


@pytest.mark.parametrize("model", CASES)
def test_judge_uses_the_model_that_the_file_names(model: str, tmp_path: Path) -> None:
    earlier, operation, correct, wrong = next(iter(CASES[model].values()))
    for result, exit_code in ((correct, 0), (wrong, 1)):
        sequential(model, [*earlier, (operation, result)]).dump(tmp_path / "history.jsonl")
        assert CliRunner().invoke(chaos, ["--judge", str(tmp_path / "history.jsonl")]).exit_code == exit_code


def write_history(path: Path, header: dict[str, Any], operation: list[Any], result: list[Any]) -> Path:
    call = {"process": 0, "key": "a", "invoked_at": 1, "returned_at": 2}
    lines = (
        {"format_version": 1, "seed": 1, "replay_command": "x", **header},
        {**call, "operation": operation, "result": result},
    )
    path.write_text("\n".join(map(json.dumps, lines)))
    return path


def test_a_file_without_a_model_is_a_key_history(tmp_path: Path) -> None:
    assert load(write_history(tmp_path / "old.jsonl", {}, ["create", True], ["ok", "v1"])).model == "keys"


@pytest.mark.parametrize(
    ("model", "operation", "result", "message"),
    [
        ("other", ["get"], ["ok", "a"], "model must be"),
        (["secrets"], ["get"], ["ok", "a"], "model must be"),
        ("secrets", ["set", []], ["ok"], "operation must be"),
        ("secrets", ["get"], ["ok"], "result is not"),
        ("certificates", ["set-issuer", 2, "a"], ["ok", "a", ""], "operation must be"),
        ("certificates", ["set-issuer", 1.0, "a"], ["ok", "", "a"], "operation must be"),
        ("certificates", list(CREATE), ["ok"], "result is not"),
        ("certificates", list(CREATE), ["ok", []], "result is not"),
    ],
)
def test_a_malformed_file_is_rejected(
    model: Any, operation: list[Any], result: list[Any], message: str, tmp_path: Path
) -> None:
    with pytest.raises(InvalidHistory, match=message):
        load(write_history(tmp_path / "bad.jsonl", {"model": model}, operation, result))


def certificate_parts() -> SimpleNamespace:
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name.from_rfc4514_string("CN=test")
    der = ExternalCA().issue(x509.CertificateSigningRequestBuilder(subject).sign(key, hashes.SHA256()))
    return SimpleNamespace(
        der=der,
        pem=x509.load_der_x509_certificate(der).public_bytes(Encoding.PEM),
        public=key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo),
        private=key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()),
    )


def test_each_part_of_another_certificate_is_reported() -> None:
    own, other = certificate_parts(), certificate_parts()
    assert mismatches(own.der, own.public, own.private + own.pem) == []
    for public, secret, expected in (
        (other.public, own.private + own.pem, "the key is not the certificate's key"),
        (own.public, other.private + own.pem, "the secret contains another private key"),
        (own.public, own.private + other.pem, "the secret contains another certificate"),
        (own.public, own.pem, "the secret does not contain a certificate and a private key"),
    ):
        assert mismatches(own.der, public, secret) == [expected]


class FakeClient:
    """A partition that stores secrets in a dictionary."""

    def __init__(self, values: dict[str, bytes]) -> None:
        self.values = values

    def set_secret(self, name: str, value: bytes, **_: Any) -> Any:
        self.values[name] = value
        return SimpleNamespace(name=name)

    def get_secret(self, name: str) -> Any:
        return SimpleNamespace(value=self.values[name])

    def list_secret_versions(self, name: str) -> list[Any]:
        if name not in self.values:
            raise SecretNotFound("no such secret")
        return [SimpleNamespace(name=name)]

    def import_key(self, *_: Any, **__: Any) -> None:
        pass


@pytest.fixture
def workload(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """A secrets workload that has written one durable secret, which its three ``partitions`` have."""
    written = FakeClient({})
    pool = SimpleNamespace(
        client=lambda partition=0: nullcontext(secrets.partitions[partition]),
        retry_while_unavailable=lambda call: call(),
        files=tmp_path,
    )
    findings = Findings(threading.Event())
    context = WorkloadContext(cast("Any", pool), Observations(), findings, 1, "", "", threading.Event())
    monkeypatch.setattr(RecordedWorkload, "client", written)
    monkeypatch.setattr(RecordedWorkload, "finish", lambda _: None)
    secrets: Any = Secrets(context)
    secrets.step(0, SimpleNamespace(random=lambda: 0.5, getrandbits=lambda _: 1))
    secrets.partitions = [FakeClient(dict(written.values)) for _ in range(3)]
    yield secrets
    secrets.close()


def test_a_secret_that_one_partition_lost_or_changed_is_reported(workload: Any) -> None:
    workload.finish()
    assert workload.context.findings.texts == []
    (name,) = workload.partitions[0].values
    del workload.partitions[1].values[name]
    workload.partitions[2].values[name] = b"other"
    workload.finish()
    assert workload.context.findings.texts == [
        "lost write: durable-1 at partition 1: SecretNotFound('no such secret')",
        "lost write: durable-1 at partition 2: the value has changed",
    ]


def test_a_secret_value_in_a_log_is_reported(workload: Any, tmp_path: Path) -> None:
    findings = workload.context.findings
    invariants = Invariants(workload.context.pool, findings)
    (value,) = workload.partitions[0].values.values()
    (tmp_path / "partition.log").write_bytes(b"set durable-1")
    invariants._check_secrecy([workload])
    assert findings.texts == []
    (tmp_path / "partition.log").write_bytes(b"set durable-1 to " + value)
    invariants._check_secrecy([workload])
    assert findings.texts == ["broken invariant: partition.log holds a secret's value (raw)"]
