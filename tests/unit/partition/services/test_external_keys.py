"""External keys at one partition, tested against local well-behaved and misbehaving key managers."""

from __future__ import annotations

import os
import socket
import ssl
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from hsm_pool import limits
from hsm_pool.common import host_names
from hsm_pool.errors import (
    AlgorithmNotSupported,
    DecryptionFailed,
    ExternalKeyManagerExists,
    ExternalKeyManagerMissing,
    ExternalKeyManagerRefused,
    ExternalKeyManagerUnavailable,
    InvalidField,
    KeyNotUsable,
    LimitExceeded,
    MHSMError,
    NotFresh,
    OperationNotPermitted,
    Overloaded,
    PayloadTooLarge,
    PermissionDenied,
)
from hsm_pool.node.provisioning.pki import Authority
from hsm_pool.partition.backup import contents
from hsm_pool.partition.backup.contents import StoredObject
from hsm_pool.partition.core.commands import (
    ChangeExternalKeyManager,
    UpdateRotationPolicy,
)
from hsm_pool.partition.core.model import (
    EXTERNAL_ENDPOINTS,
    KeyOperation,
    ObjectVersion,
    RotationPolicy,
    principal_name,
)
from hsm_pool.partition.core.objects import lifecycle
from hsm_pool.partition.services.keys.crypto import Crypto, Use
from hsm_pool.partition.services.keys.external import external_key_identity, external_key_proxy
from hsm_pool.partition.services.keys.external.external_endpoints import ExternalEndpoints
from hsm_pool.partition.services.keys.external.external_keys import Connection, ExternalKeys
from hsm_pool.partition.services.keys.key_creation import NewKey
from hsm_pool.partition.services.pipeline.call import Call, ObjectReference
from hsm_pool.partition.services.pipeline.mutations import Request
from hsm_pool.partition.store import codec
from hsm_pool.tools.external_key_manager.server import ExternalKeyManager, Key
from tests.support.core_commands import create, oid, update_command
from tests.support.expensive_inputs.certificates import diffie_hellman_certificate
from tests.support.served import Served, call_of
from tests.support.states import ReplicaState

pytestmark = pytest.mark.slow

USER, ADMINISTRATOR = "client/user", "client/administrator"
SECRET = b"key to wrap, of 32 octets long.."
SERVICE = "/mhsm.external_keys.v1.ExternalKeyManagerService/"


@pytest.fixture(autouse=True)
def long_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Raise the timeouts for busy machines; deliberately slow servers still exceed them."""
    monkeypatch.setattr(limits, "EXTERNAL_KEY_ANSWER_SECONDS", 20.0)
    monkeypatch.setattr(limits, "EXTERNAL_KEY_CONNECT_SECONDS", 20.0)


class Pool:
    """One partition that may reach an external key manager, and helpers to call it."""

    def __init__(self) -> None:
        self.served = Served()
        self.served.assign_role(USER, "Crypto User", "/")
        self.served.assign_role(ADMINISTRATOR, "Administrator", "/")
        self.settings = SimpleNamespace(
            external_key_manager=None, pool_id=self.served.serving.keyring().pool_id
        )
        self.partition: Any = SimpleNamespace(serving=lambda: self.served.serving, settings=self.settings)
        self.keys = ExternalKeys(self.partition)
        self.crypto = Crypto(self.partition, self.keys)

    def connect(self, host: str, authority: bytes, *, update: bool = False, **more: str) -> None:
        self.settings.external_key_manager = host
        call = call_of(ADMINISTRATOR, SERVICE + "CreateEkmConnection")
        connection = Connection(host, [authority], **more)
        if not update:
            self.keys.connect(call, connection)
        else:
            self.keys.update_connection(call, lambda _: connection)

    def create(self, name: str, external_key_id: str, vault: str = "") -> ObjectVersion:
        call = call_of(USER, "/mhsm.keys.v1.KeyService/CreateKey")
        call.vault = vault
        created: list[Any] = []
        request: Request[Any] = Request(
            lambda: None, b"", created.append, lambda _: b"", lambda _: created[-1]
        )
        self.keys.create(call, NewKey(ObjectReference(oid(name)), external_key_id=external_key_id), request)
        version: ObjectVersion = created[-1].version
        return version

    def wrap(self, name: str, algorithm: str, *keys: bytes) -> list[bytes]:
        call = call_of(USER, "/mhsm.crypto.v1.CryptoService/WrapKey")
        return self.crypto.wrap_key(
            call, Use(ObjectReference(oid(name)), algorithm), keys or (SECRET,)
        ).results

    def unwrap(self, name: str, algorithm: str, *keys: bytes) -> list[bytes]:
        call = call_of(USER, "/mhsm.crypto.v1.CryptoService/UnwrapKey")
        return self.crypto.unwrap_key(call, Use(ObjectReference(oid(name)), algorithm), keys).results


@pytest.fixture
def pool() -> Pool:
    return Pool()


@pytest.fixture(scope="module")
def external() -> dict[str, Key]:
    return {"aes": os.urandom(32), "rsa": rsa.generate_private_key(65_537, 2048)}


@pytest.fixture
def manager(pool: Pool, external: dict[str, Key]) -> Iterator[ExternalKeyManager]:
    """An external key manager that the pool is connected to and that trusts the pool's client certificate."""
    known = pool.keys.client_certificate(call_of(ADMINISTRATOR, SERVICE + "GetEkmCertificate"))
    with ExternalKeyManager(dict(external), known.ca_certificates, known.subject_common_name) as running:
        pool.connect(running.host, running.server_ca_certificate)
        yield running


def run_during_wrap(
    manager: ExternalKeyManager, monkeypatch: pytest.MonkeyPatch, action: Callable[[], None]
) -> None:
    """Run a callback during the external key manager's first wrap or unwrap request."""
    original, done = manager.answer, list[None]()

    def respond(path: str, question: Mapping[str, Any]) -> Mapping[str, Any]:
        if path.endswith("wrapkey") and not done:
            done.append(action())
        return original(path, question)

    monkeypatch.setattr(manager, "answer", respond)


@pytest.mark.parametrize(
    ("key", "algorithm"),
    [("aes", "A256KW"), ("aes", "A256KWP"), ("rsa", "RSA-OAEP"), ("rsa", "RSA-OAEP-256")],
)
def test_external_key_is_used_at_the_external_key_manager(
    pool: Pool, manager: ExternalKeyManager, external: dict[str, Key], key: str, algorithm: str
) -> None:
    """G3: none of the key's material is in the pool."""
    created = pool.create("a", key)
    assert (created.key.external_key_id, created.key.key_operations) == (
        key,
        (KeyOperation.WRAP_KEY, KeyOperation.UNWRAP_KEY),
    )
    (wrapped,) = pool.wrap("a", algorithm)
    assert pool.unwrap("a", algorithm, wrapped) == [SECRET]
    assert len(pool.served.serving.open_material(created)) == 0
    kind, body = codec.encode(created)
    assert codec.decode(kind, body) == created
    record = pool.served.replica.snapshot.state.get(("key", "a"))
    backup = contents.serialize_part(
        pool.served.serving.keyring(), [StoredObject(cast("Any", record), (created,))]
    )
    (restored,) = contents.parse_part(pool.served.serving.keyring(), backup)
    assert cast("StoredObject", restored).versions[0].key.external_key_id == key
    manager.keys.clear()
    with pytest.raises(ExternalKeyManagerRefused, match="404, KeyNotFound"):
        pool.unwrap("a", algorithm, wrapped)


def test_result_is_withheld_if_a_concurrent_change_forbids_it(
    pool: Pool, manager: ExternalKeyManager, monkeypatch: pytest.MonkeyPatch
) -> None:
    """G2: the key, roles and connection are checked again after the external key manager responds."""
    pool.create("a", "aes")
    state = ReplicaState(pool.served.replica)

    def disable() -> None:
        pool.served.do(update_command(2_000, oid("a"), enabled=False))

    def disconnect() -> None:
        pool.served.do(ChangeExternalKeyManager(None, must_exist=True))

    def take_the_role() -> None:
        state.apply({principal_name(USER): None})

    changes: list[tuple[Callable[[], None], type[MHSMError]]] = [
        (disable, KeyNotUsable),
        (disconnect, NotFresh),
        (take_the_role, PermissionDenied),
    ]
    for change, error_type in changes:
        before = {name: state.get(name) for name in state.names()}
        run_during_wrap(manager, monkeypatch, change)
        with pytest.raises(error_type):
            pool.wrap("a", "A256KW")
        state.apply(before)
        assert pool.wrap("a", "A256KW")


def test_unsupported_operations_fail_with_a_clear_error(pool: Pool, manager: ExternalKeyManager) -> None:
    """G8: covers operations that need a pool key, and conversions between external and pool keys."""
    pool.create("a", "aes")
    pool.served.do(create("own", 1))
    use = Use(ObjectReference(oid("a")), "A256GCM")
    with pytest.raises(OperationNotPermitted, match="only wrapKey, unwrapKey"):
        pool.crypto.sign(call_of(USER, "/mhsm.crypto.v1.CryptoService/Sign"), use, [bytes(32)])
    with pytest.raises(AlgorithmNotSupported, match="A256KW and A256KWP"):
        pool.wrap("a", "CKM_AES_KEY_WRAP")
    with pytest.raises(OperationNotPermitted, match="cannot rotate key"):
        lifecycle.rotatable_version(pool.served.replica.snapshot.state, oid("a"))
    with pytest.raises(OperationNotPermitted, match="cannot rotate key"):
        pool.served.do(UpdateRotationPolicy(2_000, oid("a"), RotationPolicy(time_after_create="P30D")))
    with pytest.raises(OperationNotPermitted, match="is stored in the external key manager"):
        pool.served.do(create("a", 2))
    with pytest.raises(OperationNotPermitted, match="is stored in the pool"):
        pool.create("own", "aes")
    with pytest.raises(InvalidField, match="only the wrap and unwrap operations"):
        pool.served.do(update_command(2_000, oid("a"), key_operations=(KeyOperation.ENCRYPT,)))
    with pytest.raises(DecryptionFailed):
        pool.unwrap("a", "A256KW", b"not what was wrapped")
    with pytest.raises(PayloadTooLarge):
        pool.wrap("a", "A256KW", *[SECRET] * (limits.EXTERNAL_KEY_ITEMS_MAX + 1))
    with pytest.raises(PayloadTooLarge):
        pool.wrap("a", "A256KW", bytes(limits.WRAPPED_KEY_BYTES_MAX + 8))
    with pytest.raises(InvalidField, match="external keys are not supported in a vault"):
        pool.create("b", "aes", vault="kv1")
    for name in ("", "a/b", "a" * 65, "../info"):
        with pytest.raises(InvalidField, match="external key id"):
            pool.create("b", name)


def test_a_pool_has_one_connection(pool: Pool, manager: ExternalKeyManager) -> None:
    """It is created once and must exist to be replaced or deleted. External keys cannot work without it."""
    authority = manager.server_ca_certificate
    pool.create("a", "aes")
    with pytest.raises(ExternalKeyManagerExists):
        pool.connect(manager.host, authority)
    pool.connect(manager.host, authority, update=True, path_prefix="/api/v1")
    assert pool.wrap("a", "A256KW")
    call = call_of(ADMINISTRATOR, SERVICE + "DeleteEkmConnection")
    assert pool.keys.disconnect(call).path_prefix == "/api/v1"
    for refused in (
        lambda: pool.keys.disconnect(call),
        lambda: pool.connect(manager.host, authority, update=True),
        lambda: pool.wrap("a", "A256KW"),
        lambda: pool.create("b", "aes"),
    ):
        with pytest.raises(ExternalKeyManagerMissing):
            refused()


def test_only_the_host_that_the_operator_named_is_reached(pool: Pool, manager: ExternalKeyManager) -> None:
    """G8: permission to set up the connection does not allow pointing partitions at other hosts."""
    authority, host = manager.server_ca_certificate, manager.host
    connection = Connection("other.example.com", [authority])
    call = call_of(ADMINISTRATOR, SERVICE + "UpdateEkmConnection")
    with pytest.raises(InvalidField, match=f"may reach is {host}"):
        pool.keys.update_connection(call, lambda _: connection)
    for allowed, words in ((None, "mhsm up --external-key-manager"), ("other:1", "may reach is other:1")):
        pool.settings.external_key_manager = allowed
        with pytest.raises(InvalidField, match=words):
            pool.keys.update_connection(call, lambda _: Connection(host, [authority]))
        with pytest.raises(ExternalKeyManagerMissing, match=words):
            pool.create("a", "aes")


def test_the_connection_may_use_a_private_endpoint(pool: Pool, manager: ExternalKeyManager) -> None:
    """The endpoint is an alias for the host and cannot be deleted while the connection uses it."""
    endpoints = ExternalEndpoints(pool.partition)
    call = call_of(ADMINISTRATOR, SERVICE + "CreateEkmPrivateEndpoint")
    created = endpoints.create(call, "near", manager.host)
    assert endpoints.change_of(call, created.job_id) == created
    pool.keys.update_connection(
        call, lambda _: Connection("near", [manager.server_ca_certificate], private_endpoint=True)
    )
    pool.create("a", "aes")
    assert pool.wrap("a", "A256KW")
    record = pool.served.replica.snapshot.state.get(EXTERNAL_ENDPOINTS)
    assert record
    assert codec.decode(*codec.encode(record)) == record
    with pytest.raises(ExternalKeyManagerExists, match="is in use by"):
        endpoints.delete(call, "near")
    with pytest.raises(ExternalKeyManagerExists):
        endpoints.create(call, "near", manager.host)
    with pytest.raises(InvalidField, match="may reach is"):
        endpoints.create(call, "far", "other.example.com")
    for name in ("", "-a", "a" * 25, "a.b"):
        with pytest.raises(InvalidField, match="1-24"):
            endpoints.create(call, name, manager.host)
    endpoints.create(call, "second", manager.host)
    with pytest.raises(LimitExceeded):
        endpoints.create(call, "third", manager.host)
    pool.connect(manager.host, manager.server_ca_certificate, update=True)
    endpoints.delete(call, "near")
    assert [found.name for found in endpoints.all(call)] == ["second"]
    for missing in (
        lambda: endpoints.delete(call, "near"),
        lambda: endpoints.get(call, "near"),
        lambda: endpoints.change_of(call, "0" * 32),
        lambda: pool.keys.update_connection(
            call, lambda _: Connection("near", [manager.server_ca_certificate], private_endpoint=True)
        ),
    ):
        with pytest.raises(ExternalKeyManagerMissing):
            missing()


@pytest.mark.parametrize(
    ("more", "field"),
    [
        ({"host": "localhost/path"}, "host"),
        ({"host": "user@localhost"}, "host"),
        ({"host": "127.0.0.1"}, "host"),
        ({"host": ""}, "host"),
        ({"path_prefix": "/a/../b"}, "path_prefix"),
        ({"path_prefix": "/a?b"}, "path_prefix"),
        ({"path_prefix": "/" + "a" * 64}, "path_prefix"),
        ({"server_subject_common_name": "a\r\nb"}, "server_subject_common_name"),
        ({"server_ca_certificates": [diffie_hellman_certificate()]}, "server_ca_certificates"),
        ({"server_ca_certificates": []}, "server_ca_certificates"),
        ({"server_ca_certificates": [b"no certificate"]}, "server_ca_certificates"),
        ({"server_ca_certificates": [bytes(100_000)]}, "server_ca_certificates"),
    ],
)
def test_invalid_connection_is_rejected_with_its_field(
    pool: Pool, manager: ExternalKeyManager, more: dict[str, Any], field: str
) -> None:
    """G8: the stored connection is unchanged."""
    before = pool.keys.connection(call_of(ADMINISTRATOR, SERVICE + "GetEkmConnection"))
    given = {"host": manager.host, "server_ca_certificates": [manager.server_ca_certificate], **more}
    call = call_of(ADMINISTRATOR, SERVICE + "UpdateEkmConnection")
    with pytest.raises(InvalidField) as refused:
        pool.keys.update_connection(call, lambda _: Connection(**given))
    assert refused.value.metadata == {"field": field}
    assert pool.keys.connection(call_of(ADMINISTRATOR, SERVICE + "GetEkmConnection")) is before


@pytest.mark.parametrize(
    ("text", "endpoint"),
    [
        ("localhost", ("localhost", 443)),
        ("Keys.Example.com:8443", ("keys.example.com", 8443)),
        ("1-a.xn--p1ai", ("1-a.xn--p1ai", 443)),
        *(
            (text, None)
            for text in (
                "127.0.0.1",
                "127.1",
                "0x7f000001",
                "2130706433",
                "[::1]",
                "::1",
                "a:b",
                "a:",
                "a:0",
                "a:99999",
                "a:1:2",
                "a b",
                "a\n",
                "a..b",
                ".a",
                "-a",
                "a_b",
                "https://a",
                "a/",
                "a#",
                "a%00",
                "ä.example",
                "a" * 64,
                "a." * 127 + "a",
            )
        ),
    ],
)
def test_host_must_be_a_dns_name_with_an_optional_port(text: str, endpoint: tuple[str, int] | None) -> None:
    """G8: IP addresses in any notation, user names and paths are rejected."""
    if endpoint:
        assert host_names.endpoint(text) == endpoint
    else:
        with pytest.raises(InvalidField):
            host_names.endpoint(text)


def test_all_partitions_derive_the_same_client_ca(pool: Pool) -> None:
    """The CA is derived from the pool's keys, so a new epoch has a new CA for new connections."""
    keys = pool.served.serving.keyring()
    first, again = (external_key_identity.authority(keys, 1) for _ in range(2))
    assert first == again
    newer = external_key_identity.authority(keys.with_epoch(2), 2)
    assert newer.public_key() != first.public_key()
    first.verify_directly_issued_by(first)


# -- misbehaving key managers -------------------------------------------------------------


class Misbehaving:
    """A local TLS server that handles each connection with a given function."""

    def __init__(self, directory: Path, behave: Callable[[ssl.SSLSocket], None]) -> None:
        authority = Authority("misbehaving")
        certificate = x509.load_pem_x509_certificate(authority.certificate_pem)
        self.authority = certificate.public_bytes(serialization.Encoding.DER)
        identity = directory / "identity.pem"
        identity.write_bytes(b"".join(authority.issue("urn:misbehaving", server=True)))
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._context.load_cert_chain(identity)
        self._behave = behave
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.host = f"localhost:{self._listener.getsockname()[1]}"
        self.over = threading.Event()
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        while True:
            try:
                plain, _ = self._listener.accept()
            except OSError:
                return
            threading.Thread(target=self._respond, args=(plain,), daemon=True).start()

    def _respond(self, plain: socket.socket) -> None:
        try:
            with self._context.wrap_socket(plain, server_side=True) as connection:
                connection.recv(65_536)
                self._behave(connection)
        except OSError:
            pass

    def close(self) -> None:
        self.over.set()
        self._listener.close()


@contextmanager
def misbehaving(
    directory: Path, behave: Callable[[Misbehaving, ssl.SSLSocket], None]
) -> Iterator[Misbehaving]:
    server = Misbehaving(directory, lambda connection: behave(server, connection))
    try:
        yield server
    finally:
        server.close()


def sends(data: bytes) -> Callable[[Misbehaving, ssl.SSLSocket], None]:
    return lambda _, connection: connection.sendall(data)


def is_silent(server: Misbehaving, _: ssl.SSLSocket) -> None:
    server.over.wait(60)


def drips(server: Misbehaving, connection: ssl.SSLSocket) -> None:
    """Send one header byte at a time, for far longer than the pool may wait."""
    connection.sendall(b"HTTP/1.1 200 OK\r\nX: ")
    for _ in range(1000):
        if server.over.wait(0.02):
            return
        connection.sendall(b"x")


def http(status: str, body: bytes) -> bytes:
    return b"HTTP/1.1 %s\r\nContent-Length: %d\r\n\r\n%s" % (status.encode(), len(body), body)


@pytest.mark.parametrize(
    ("behave", "error_type", "words"),
    [
        (is_silent, ExternalKeyManagerUnavailable, "not respond in time"),
        (drips, ExternalKeyManagerUnavailable, "not respond in time"),
        (sends(b""), ExternalKeyManagerUnavailable, "not a valid external key manager"),
        (sends(b"\x00\xff" * 100), ExternalKeyManagerUnavailable, "not a valid external key manager"),
        (sends(b"x" * 200_000), ExternalKeyManagerUnavailable, "too long"),
        (sends(http("200 OK", b"[1]")), ExternalKeyManagerUnavailable, "not a valid external key manager"),
        (sends(http("200 OK", b"{}")), ExternalKeyManagerUnavailable, "EKM proxy API"),
        (sends(http("200 OK", b'{"api_version":1}')), ExternalKeyManagerUnavailable, "EKM proxy API"),
        (sends(http("302 Found", b"{}")), ExternalKeyManagerUnavailable, "not a valid external key manager"),
        (sends(http("503 Later", b"")), ExternalKeyManagerUnavailable, "503"),
        (sends(http("429 Later", b"{}")), ExternalKeyManagerUnavailable, "429"),
        (sends(http("403 No", b'{"code":"KeyDisabled"}')), ExternalKeyManagerRefused, "403, KeyDisabled"),
        (sends(http("403 No", b'{"code":"<b>\\n"}')), ExternalKeyManagerRefused, "403, no code"),
    ],
)
def test_misbehaving_key_manager_causes_a_typed_error(
    pool: Pool,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    behave: Callable[[Misbehaving, ssl.SSLSocket], None],
    error_type: type[MHSMError],
    words: str,
) -> None:
    """G8: the error is definite because the request changes nothing, and a slow server holds no thread."""
    if behave in (is_silent, drips):
        monkeypatch.setattr(limits, "EXTERNAL_KEY_ANSWER_SECONDS", 0.25)
    with misbehaving(tmp_path, behave) as server:
        pool.connect(server.host, server.authority)
        with pytest.raises(error_type, match=words) as refused:
            pool.keys.check(call_of(ADMINISTRATOR, SERVICE + "CheckEkmConnection"))
    assert refused.value.definite


def test_a_deadline_that_passes_between_reads_is_a_timeout(
    pool: Pool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A socket timeout of zero means non-blocking, which would be reported as a TLS failure."""

    def after(seconds: float) -> SimpleNamespace:
        remaining = iter([20.0, 0.001] if seconds == limits.EXTERNAL_KEY_ANSWER_SECONDS else [20.0] * 9)
        return SimpleNamespace(remaining=lambda: next(remaining, 0.0))

    monkeypatch.setattr(limits, "EXTERNAL_KEY_ANSWER_SECONDS", 0.25)
    monkeypatch.setattr(external_key_proxy, "Deadline", SimpleNamespace(after=after))
    with misbehaving(tmp_path, is_silent) as server:
        pool.connect(server.host, server.authority)
        with pytest.raises(ExternalKeyManagerUnavailable, match="not respond in time"):
            pool.keys.check(call_of(ADMINISTRATOR, SERVICE + "CheckEkmConnection"))


def test_untrusted_or_unreachable_key_manager_causes_a_typed_error(
    pool: Pool, manager: ExternalKeyManager, monkeypatch: pytest.MonkeyPatch
) -> None:
    """G8: covers a wrong CA, a wrong name, a closed port and a DNS timeout."""
    check = call_of(ADMINISTRATOR, SERVICE + "CheckEkmConnection")
    assert pool.keys.check(check)["api_version"] == external_key_proxy.API_VERSION
    other = x509.load_pem_x509_certificate(Authority("other").certificate_pem)
    pool.connect(manager.host, other.public_bytes(serialization.Encoding.DER), update=True)
    with pytest.raises(ExternalKeyManagerUnavailable, match="certificate is not accepted"):
        pool.keys.check(check)
    authority = manager.server_ca_certificate
    pool.connect(manager.host, authority, update=True, server_subject_common_name="other")
    with pytest.raises(ExternalKeyManagerUnavailable, match="does not match server_subject_common_name"):
        pool.keys.check(check)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        free = taken.getsockname()[1]
    pool.connect(f"localhost:{free}", authority, update=True)
    with pytest.raises(ExternalKeyManagerUnavailable, match="no connection"):
        pool.keys.check(check)
    release = threading.Event()
    monkeypatch.setattr(limits, "EXTERNAL_KEY_CONNECT_SECONDS", 0.05)
    monkeypatch.setattr(external_key_proxy.socket, "getaddrinfo", lambda *_, **__: release.wait(60) and [])
    before = threading.active_count()
    for _ in range(5):
        with pytest.raises(ExternalKeyManagerUnavailable, match="in time"):
            pool.keys.check(check)
    assert threading.active_count() <= before + 1
    release.set()
    assert external_key_proxy._lookup
    external_key_proxy._lookup.join(60)  # the next test would otherwise share this lookup


def test_calls_waiting_for_the_key_manager_release_their_slots(
    pool: Pool, manager: ExternalKeyManager, monkeypatch: pytest.MonkeyPatch
) -> None:
    """G8: a limited number of calls may wait, each releasing its slot; the next is rejected immediately."""
    pool.create("a", "aes")
    arrived, release = threading.Semaphore(0), threading.Event()
    paused: list[str] = []
    original = manager.answer

    def slow(path: str, question: Mapping[str, Any]) -> Mapping[str, Any]:
        arrived.release()
        release.wait(60)
        return original(path, question)

    monkeypatch.setattr(manager, "answer", slow)
    place = SimpleNamespace(pause=lambda: paused.append("pause"), resume=lambda: paused.append("resume"))

    def wrap() -> None:
        call: Call = call_of(USER, "/mhsm.crypto.v1.CryptoService/WrapKey")
        call.deadline = call.deadline._replace(slot=cast("Any", place))
        pool.crypto.wrap_key(call, Use(ObjectReference(oid("a")), "A256KW"), (SECRET,))

    threads = [threading.Thread(target=wrap) for _ in range(limits.EXTERNAL_KEY_CALLS_MAX)]
    for thread in threads:
        thread.start()
    try:
        for _ in threads:
            assert arrived.acquire(timeout=60)
        assert paused == ["pause"] * len(threads)
        with pytest.raises(Overloaded):
            pool.wrap("a", "A256KW")
    finally:
        release.set()
        for thread in threads:
            thread.join(60)
    assert paused.count("resume") == len(threads)
    assert pool.wrap("a", "A256KW")
