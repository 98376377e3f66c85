"""Limits on application input are generous, and exceeding one affects only that caller (G8)."""

from __future__ import annotations

import contextlib
import hashlib
import os
import socket
import struct
import subprocess
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from hsm_pool import limits
from hsm_pool.pkcs11 import application, crypto_calls, encoding, server
from hsm_pool.pkcs11.constants import Attribute, Mechanism, ObjectClass, ReturnValue
from hsm_pool.pkcs11.encoding import EMPTY, RequestedMechanism
from hsm_pool.pkcs11.server import Server
from tests.support.pkcs11_caller import READS, SPACE, Caller, SocketCaller, returned
from tests.support.running_pool import until
from tests.unit.pkcs11.partition_token import PartitionTokens

DATA = {Attribute.CLASS: ObjectClass.DATA, Attribute.VALUE: b"x"}


@pytest.fixture
def serve(tokens: PartitionTokens, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[], Path]]:
    """Start a server; return where its socket is."""
    with contextlib.ExitStack() as running:

        def start() -> Path:
            socket_path = tmp_path_factory.mktemp("s") / "s"
            started = Server(tokens, socket_path)  # type: ignore[arg-type]
            thread = threading.Thread(target=started.serve)
            thread.start()
            running.callback(thread.join, 60)
            running.callback(started.close)
            return socket_path

        yield start


def test_an_oversized_call_is_rejected_and_the_application_continues(
    serve: Callable[[], Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    call = SocketCaller(serve())
    with call.socket:
        session = call("OpenSession", 0, READS)
        large = bytes(5 * 1024 * 1024)
        call("DigestInit", session, Mechanism.SHA256)
        assert call("Digest", session, large, SPACE) == hashlib.sha256(large).digest()
        call("DigestInit", session, Mechanism.SHA256)
        monkeypatch.setattr(server, "CALL_BYTES_MAX", len(large))
        assert returned(call, "Digest", session, large, SPACE) is ReturnValue.DEVICE_MEMORY
        assert call("Digest", session, b"", SPACE) == hashlib.sha256().digest()


def test_a_stalled_call_is_disconnected_but_an_idle_client_is_not(
    serve: Callable[[], Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    socket_path = serve()
    resting = SocketCaller(socket_path)
    monkeypatch.setattr(server, "SILENCE_SECONDS", 0.05)
    for data in (b"", b"\0\0\0", b"\0" + struct.pack(">III", 1, 0, 8) + b"half"):
        with socket.socket(socket.AF_UNIX) as broken:
            broken.settimeout(60)
            broken.connect(str(socket_path))
            with contextlib.suppress(BrokenPipeError, ConnectionResetError):
                broken.sendall(data)
                while broken.recv(100):
                    pass
    with resting.socket:
        assert resting("GetSlotList", 1, 10) == [0]


def list_slots(socket_path: Path) -> subprocess.CompletedProcess[str]:
    (module,) = Path("/usr/lib").glob("*/pkcs11/p11-kit-client.so")
    environment = os.environ | {"P11_KIT_SERVER_ADDRESS": f"unix:path={socket_path}"}
    command = ["pkcs11-tool", "--module", module, "--list-slots"]
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=30, check=False)


@pytest.mark.needs("pkcs11")
def test_an_application_over_the_limit_gets_an_error(serve, monkeypatch) -> None:
    monkeypatch.setattr(server, "APPLICATIONS_MAX", 1)
    socket_path = serve()
    first = SocketCaller(socket_path)
    with first.socket:
        assert "CKR_DEVICE_ERROR" in list_slots(socket_path).stderr
        assert first("GetSlotList", 1, 10) == [0]
    until(lambda: list_slots(socket_path).returncode == 0, 30, "a free connection")


@pytest.mark.needs("pkcs11")
def test_a_process_that_leaks_connections_loses_its_oldest(serve, monkeypatch) -> None:
    monkeypatch.setattr(server, "APPLICATIONS_MAX", 2)
    socket_path = serve()
    leaked = SocketCaller(socket_path)
    newest = SocketCaller(socket_path)
    with leaked.socket, newest.socket:
        assert "token label" in list_slots(socket_path).stdout
        assert leaked.socket.recv(1) == b""
        assert newest("GetSlotList", 1, 10) == [0]


@pytest.mark.parametrize(
    ("bound", "refused", "name", "values"),
    [
        ("SESSIONS_MAX", ReturnValue.SESSION_COUNT, "OpenSession", [0, READS]),
        ("SESSION_OBJECTS_MAX", ReturnValue.DEVICE_MEMORY, "CreateObject", [1, DATA]),
        ("OBJECTS_MAX", ReturnValue.DEVICE_MEMORY, "CreateObject", [1, DATA]),
        (
            "OBJECTS_MAX",
            ReturnValue.DEVICE_MEMORY,
            "GenerateKey",
            [1, Mechanism.AES_KEY_GEN, {Attribute.VALUE_LEN: 32, Attribute.LABEL: b"too-many"}],
        ),
    ],
)
def test_session_and_object_counts_are_limited(
    tokens: PartitionTokens,
    call: Caller,
    session: int,
    monkeypatch: pytest.MonkeyPatch,
    bound: str,
    refused: ReturnValue,
    name: str,
    values: list[Any],
) -> None:
    """A rejected object leaves no key behind."""
    assert session == 1
    call("CreateObject", session, DATA)
    monkeypatch.setattr(application, bound, 1)
    assert returned(call, name, *values) is refused
    assert "too-many" not in tokens.key_names()
    monkeypatch.setattr(application, bound, 2)
    call(name, *values)


def test_list_lengths_and_value_sizes_are_limited(call: Caller, session: int) -> None:
    most = {0x80000000 + number: b"" for number in range(encoding.ITEMS_MAX)}
    more = most | {Attribute.LABEL: b""}
    call("FindObjectsInit", session, most)
    assert returned(call, "FindObjectsInit", session, more) is ReturnValue.ARGUMENTS_BAD
    data = call("CreateObject", session, DATA)
    assert returned(call, "GetAttributeValue", session, data, list(more)) is ReturnValue.ARGUMENTS_BAD

    call("CreateObject", session, DATA | {Attribute.VALUE: bytes(1024 * 1024)})
    large = {Attribute.VALUE: bytes(application.SESSION_OBJECT_BYTES_MAX)}
    assert returned(call, "CreateObject", session, DATA | large) is ReturnValue.DEVICE_MEMORY
    assert returned(call, "SetAttributeValue", session, data, large) is ReturnValue.DEVICE_MEMORY

    count = crypto_calls.RANDOM_BYTES_MAX
    assert [len(call("GenerateRandom", session, one)) for one in (EMPTY, 1, count)] == [0, 1, count]
    assert returned(call, "GenerateRandom", session, count + 1) is ReturnValue.ARGUMENTS_BAD


def test_multipart_input_is_limited_when_it_must_be_buffered(call: Caller, session: int) -> None:
    key = call("GenerateKey", session, Mechanism.AES_KEY_GEN, {Attribute.VALUE_LEN: 16})
    for data, refused in ((bytes(SPACE), ReturnValue.MECHANISM_PARAM_INVALID), (b"", ReturnValue.OK)):
        sealing = RequestedMechanism(Mechanism.AES_GCM, (0, 128), (b"", data))
        assert returned(call, "EncryptInit", session, sealing, key) is refused
    call("EncryptUpdate", session, bytes(limits.PAYLOAD_BYTES_MAX), SPACE)
    assert returned(call, "EncryptUpdate", session, b"x", SPACE) is ReturnValue.DATA_LEN_RANGE
