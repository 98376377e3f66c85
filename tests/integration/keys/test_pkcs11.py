"""The pool as PKCS #11 tokens: the guarantees for clients also hold for programs (G2, G3, G7, G8).

Most tests speak the protocol directly, since old modules pass few mechanisms through; the last ones run a
program with this machine's module.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import socket
import struct
import subprocess
import sys
import threading
from collections.abc import Iterator

import pytest

from hsm_pool.cli.tools.pkcs11_commands import client_module
from hsm_pool.client import calls
from hsm_pool.partition.audit import query
from hsm_pool.pkcs11.constants import Attribute, Mechanism, ObjectClass, ReturnValue
from hsm_pool.pkcs11.encoding import RequestedMechanism
from hsm_pool.pkcs11.tokens import LABEL
from tests.support.gateway_client import GatewayClient
from tests.support.pkcs11_caller import (
    P256,
    READS,
    SPACE,
    TEXT,
    USER,
    WRITES,
    Caller,
    SocketCaller,
    attribute,
    certificate_der,
    found,
    generate_key_pair,
    returned,
    sign,
    verify,
)
from tests.support.policy_rules import ASSIGNMENT, HSM_KEY_EXPIRY
from tests.support.running_pool import ROOT, RunningPool, mhsm, until

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.shared_pool("keys")]


class Served:
    """``mhsm pkcs11 serve`` for a pool."""

    def __init__(self, pool: RunningPool, *options: str, socket_name: str = "test.socket") -> None:
        self.pool, self._options = pool, options
        self.socket = pool.directory / socket_name
        self.start()

    def start(self) -> None:
        """Start it, and wait until it serves."""
        command = [sys.executable, "-m", "hsm_pool.cli", "pkcs11", "serve", "--json"]
        options = ["--socket", str(self.socket), "--data-dir", str(self.pool.directory), *self._options]
        self.process = subprocess.Popen([*command, *options], stdout=subprocess.PIPE, text=True)
        assert self.process.stdout
        self.address = json.loads(self.process.stdout.readline())["address"]

    def end(self, number: signal.Signals = signal.SIGTERM) -> None:
        """Stop the server with a signal."""
        self.process.send_signal(number)
        self.process.wait(60)

    def pin(self, client: str) -> str:
        """Return a client's PIN."""
        return mhsm("pkcs11", "pin", client, "--data-dir", str(self.pool.directory)).stdout.split()[0]

    def program(self, client: str = "application", slot: int = 0) -> tuple[Caller, int]:
        """Return a caller and a read/write session in which a client is logged in."""
        call = SocketCaller(self.socket)
        session = call("OpenSession", slot, WRITES)
        call("Login", session, USER, self.pin(client).encode())
        return call, session


@pytest.fixture(scope="module")
def served(pool: RunningPool) -> Iterator[Served]:
    running = Served(pool)
    yield running
    running.end()


@pytest.mark.full
def test_azure_policy_prohibits_key_generation(served: Served) -> None:
    owner, (call, session) = GatewayClient(served.pool.directory), served.program()
    properties = {"policyDefinitionId": HSM_KEY_EXPIRY.id, "parameters": {"effect": {"value": "Deny"}}}
    assert owner.call("PUT", owner.subscription + ASSIGNMENT, {"properties": properties}).status == 201
    try:
        pair = ({Attribute.EC_PARAMS: P256, Attribute.TOKEN: True}, {Attribute.TOKEN: True})
        result = returned(call, "GenerateKeyPair", session, Mechanism.EC_KEY_PAIR_GEN, *pair)
        assert result is ReturnValue.ACTION_PROHIBITED
    finally:
        owner.call("DELETE", owner.subscription + ASSIGNMENT)


def test_a_program_has_its_clients_permissions_and_is_audited_as_that_client(served: Served) -> None:
    """G2, G7: a sign-only client cannot create, change or delete keys, or use another key."""
    data = ("--data-dir", str(served.pool.directory))
    mhsm("client", "create", "signer", *data)
    owner, owned = served.program()
    for label in ("roles", "other"):
        generate_key_pair(owner, owned, label)
    with served.pool.client("administrator") as administrator:
        role = administrator.create_role_definition("signs", ["keys/read/action", "keys/sign/action"])
        given = administrator.create_role_assignment("client/signer", role.role_definition_id, "/keys/roles")
        call, session = served.program("signer")
        public, private = sorted(found(call, session, label=b"roles"), reverse=True)
        verify(call, session, public, sign(call, session, private))
        no = ReturnValue.KEY_FUNCTION_NOT_PERMITTED
        pair = ({Attribute.EC_PARAMS: P256, Attribute.TOKEN: True}, {Attribute.TOKEN: True})
        assert returned(call, "GenerateKeyPair", session, Mechanism.EC_KEY_PAIR_GEN, *pair) is no
        assert returned(call, "DestroyObject", session, private) is no
        assert returned(call, "SetAttributeValue", session, private, {Attribute.LABEL: b"mine"}) is no
        assert returned(call, "FindObjectsInit", session, {Attribute.LABEL: b"other"}) is no
        administrator.delete_role_assignment(given.name, "/keys/roles")
        call("SignInit", session, Mechanism.ECDSA_SHA256, private)
        assert returned(call, "Sign", session, TEXT, SPACE) is no, "the role is gone, and with it the right"
        administrator.delete_role_definition(role.role_definition_id)
    signed = {
        (record["resultType"], record.get("resultDescription"))
        for index in range(3)
        for _, line in query.records_from(served.pool.directory / f"nodes/{index}/audit", 0)
        if (record := json.loads(line))["operationName"] == "KeySign"
        and record["identity"].endswith("/client/signer")
    }
    assert {("Success", None), ("Failed", "PERMISSION_DENIED")} <= signed


def audited(pool: RunningPool, client: str) -> set[tuple[str, str]]:
    """Return the operation and result of a client's audit records."""
    return {
        (record["operationName"], record["resultType"])
        for index in range(3)
        for _, line in query.records_from(pool.directory / f"nodes/{index}/audit", 0)
        if (record := json.loads(line)).get("identity", "").endswith(f"/client/{client}")
    }


def test_a_gcm_iv_needs_the_encrypt_permission_and_is_audited(served: Served) -> None:
    """G2, G7."""
    mhsm("client", "create", "encrypter", "--data-dir", str(served.pool.directory))
    gcm = RequestedMechanism(Mechanism.AES_GCM, (96, 128), (bytes(12), b""))
    with served.pool.client("administrator") as administrator, served.pool.client() as owner:
        owner.import_key("gcm", key_bytes=bytes(32))
        call, session = served.program("encrypter")
        results = []
        for action in ("read", "encrypt"):
            role = administrator.create_role_definition(f"gcm-{action}", [f"keys/{action}/action"])
            administrator.create_role_assignment("client/encrypter", role.role_definition_id, "/keys/gcm")
            call("EncryptInit", session, gcm, *found(call, session, label=b"gcm"))
            results.append(returned(call, "Encrypt", session, TEXT, SPACE))
    assert results == [ReturnValue.KEY_FUNCTION_NOT_PERMITTED, ReturnValue.OK]
    assert {("EncryptWithIv", "Failed"), ("EncryptWithIv", "Success")} <= audited(served.pool, "encrypter")


def test_listing_before_login_uses_the_public_clients_roles_and_is_audited(served: Served) -> None:
    """G2, G7: certificates that are only files are no exception."""
    mhsm("client", "create", "lister", "--data-dir", str(served.pool.directory))
    owner, owned = served.program()
    generate_key_pair(owner, owned, "listed")
    certificate = {Attribute.CLASS: ObjectClass.CERTIFICATE, Attribute.VALUE: certificate_der()}
    owner("CreateObject", owned, certificate | {Attribute.TOKEN: True, Attribute.LABEL: b"listed"})
    public = Served(served.pool, "--public-client", "lister", socket_name="public.socket")
    try:
        call = SocketCaller(public.socket)
        session = call("OpenSession", 0, READS)
        assert found(call, session, label=b"listed") == []
        with served.pool.client("administrator") as administrator:
            role = administrator.create_role_definition("lists", ["keys/read/action"])
            administrator.create_role_assignment("client/lister", role.role_definition_id, "/")
        listed = found(call, session, label=b"listed")
        kinds = [attribute(call, session, handle, Attribute.CLASS) for handle in listed]
        assert kinds == [ObjectClass.PUBLIC_KEY, ObjectClass.CERTIFICATE]
    finally:
        public.end()
    expected = {(name, result) for name in ("KeyGet", "KeyList") for result in ("Failed", "Success")}
    assert expected <= audited(served.pool, "lister")


def test_nothing_is_accessible_without_the_right_pin(served: Served) -> None:
    """G2."""
    owner, owned = served.program()
    _, private = generate_key_pair(owner, owned, "behind-a-pin")
    call = SocketCaller(served.socket)
    session = call("OpenSession", 0, WRITES)
    for pin in (b"", b"wrong", served.pin("application").encode()[:-1]):
        assert returned(call, "Login", session, USER, pin) is ReturnValue.PIN_INCORRECT
    assert found(call, session) == []
    for wrong in (private, 0, 2**64 - 1):
        assert returned(call, "SignInit", session, Mechanism.ECDSA, wrong) is not ReturnValue.OK
    assert returned(call, "GenerateRandom", session, 8) is ReturnValue.USER_NOT_LOGGED_IN


@pytest.mark.parametrize("deletes", [False, True])
def test_a_key_that_is_disabled_or_deleted_is_refused_at_once(served: Served, deletes: bool) -> None:
    """G2: even if the program found the key earlier and is in the middle of an operation."""
    call, session = served.program()
    name = f"short-lived-{deletes}"
    public, private = generate_key_pair(call, session, name)
    verify(call, session, public, sign(call, session, private))
    call("SignInit", session, Mechanism.ECDSA_SHA256, private)
    with served.pool.client() as client:
        if deletes:
            client.delete_key(f"keys/{name}")
        else:
            client.update_key(f"keys/{name}", key_attributes=calls.attributes(enabled=False))
    refused = ReturnValue.KEY_HANDLE_INVALID if deletes else ReturnValue.KEY_FUNCTION_NOT_PERMITTED
    assert returned(call, "Sign", session, TEXT, SPACE) is refused
    assert len(found(call, session, label=name.encode())) == (0 if deletes else 2)


def test_keys_of_vaults_and_of_the_managed_hsm_stay_apart(served: Served) -> None:
    """G2: each is a separate token with its own login; a handle is valid for only one token."""
    with served.pool.client("administrator") as administrator:
        for name in ("one-vault", "two-vault"):
            administrator.create_vault(name, administrators=["client/application"])
        call = SocketCaller(served.socket)
        listed = call("GetSlotList", 1, 100)
        slots = {call("GetTokenInfo", slot)[0].decode().strip(): slot for slot in listed}
        sessions = {}
        for label in (LABEL, "one-vault", "two-vault"):
            sessions[label] = call("OpenSession", slots[label], WRITES)
            assert returned(call, "GenerateRandom", sessions[label], 8) is ReturnValue.USER_NOT_LOGGED_IN
            call("Login", sessions[label], USER, served.pin("application").encode())
        keys = {label: generate_key_pair(call, session, "apart")[1] for label, session in sessions.items()}
        for label, session in sessions.items():
            pair = found(call, session, label=b"apart")
            assert keys[label] in pair
            assert len(pair) == 2
            for other in keys.keys() - {label}:
                refused = returned(call, "SignInit", session, Mechanism.ECDSA, keys[other])
                assert refused is ReturnValue.KEY_HANDLE_INVALID
                assert (
                    returned(call, "DestroyObject", session, keys[other]) is ReturnValue.OBJECT_HANDLE_INVALID
                )
        for name in ("one-vault", "two-vault"):
            administrator.delete_vault(name)
            administrator.purge_deleted_vault(name)
        assert returned(call, "OpenSession", slots["one-vault"], READS) is ReturnValue.SLOT_ID_INVALID
        assert len(sign(call, sessions[LABEL], keys[LABEL])) == 64


def test_a_certificate_of_a_vault_is_found_with_its_key(served: Served) -> None:
    with served.pool.client("administrator") as administrator, served.pool.client() as client:
        administrator.create_vault("certified", administrators=["client/application"])
        policy = {"issuer": {"name": "Self"}, "x509_props": {"subject": "CN=www.example.com"}}
        created = client.create_certificate("vaults/certified/certificates/web", policy).certificate
        call = SocketCaller(served.socket)
        slots = {call("GetTokenInfo", slot)[0].decode().strip(): slot for slot in call("GetSlotList", 1, 100)}
        session = call("OpenSession", slots["certified"], READS)
        call("Login", session, USER, served.pin("application").encode())
        wanted = [(Attribute.CLASS, 8), (Attribute.ID, 64), (Attribute.VALUE, 8192)]
        values = [
            call("GetAttributeValue", session, one, wanted)[0] for one in found(call, session, label=b"web")
        ]
        kinds = {attributes[Attribute.CLASS]: attributes for attributes in values}
        assert set(kinds) == {ObjectClass.CERTIFICATE, ObjectClass.PRIVATE_KEY, ObjectClass.PUBLIC_KEY}
        assert len({attributes[Attribute.ID] for attributes in values}) == 1, (
            "they belong together by their id"
        )
        assert kinds[ObjectClass.CERTIFICATE][Attribute.VALUE] == created.certificate_der
        administrator.delete_vault("certified")
        administrator.purge_deleted_vault("certified")


def test_a_malformed_message_closes_only_its_own_connection(served: Served) -> None:
    """G8."""
    call, session = served.program()
    _, private = generate_key_pair(call, session, "beside-a-broken-one")
    for data in (
        b"GET / HTTP/1.1\r\n\r\n",
        struct.pack(">III", 1, 0, 2**32 - 1),
        struct.pack(">III", 1, 0, 8),
    ):
        broken = SocketCaller(served.socket)
        broken.socket.sendall(data)
        broken.socket.shutdown(socket.SHUT_WR)
        with contextlib.suppress(ConnectionResetError):
            assert broken.socket.recv(1) == b""
        assert len(sign(call, session, private)) == 64


def test_a_killed_server_leaves_no_session_keys(served: Served) -> None:
    """The next server deletes them, and no other keys."""
    call, session = served.program()
    generate_key_pair(call, session, "outlives-its-server")
    generate_key_pair(call, session, "left-by-its-server", lasts=False)
    served.end(signal.SIGKILL)
    with served.pool.client() as client:

        def names() -> set[str]:
            return {key.name.split("/")[1] for key in client.list_keys()}

        assert "left-by-its-server" in names()
        served.start()
        until(lambda: "left-by-its-server" not in names(), 60, "the key of a session is deleted")
        assert "outlives-its-server" in names()


# -- with the module ---------------------------------------------------------------------


class Program:
    """A process that has loaded p11-kit's module: tests/support/pkcs11_program.py."""

    def __init__(self, served: Served, key: str) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-m", "tests.support.pkcs11_program", str(client_module()), LABEL, key],
            env={**os.environ, "P11_KIT_SERVER_ADDRESS": served.address, "PIN": served.pin("application")},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            cwd=ROOT,
        )

    def __call__(self, order: str) -> str:
        assert self._process.stdin
        assert self._process.stdout
        self._process.stdin.write(f"{order}\n")
        self._process.stdin.flush()
        return self._process.stdout.readline().strip()

    def end(self) -> None:
        """Close the program's input and wait for it to exit."""
        self._process.communicate(timeout=60)
        assert self._process.returncode == 0


def test_programs_threads_and_forks_at_once(served: Served) -> None:
    owner, owned = served.program()
    generate_key_pair(owner, owned, "module")
    programs = [Program(served, "module") for _ in range(3)]
    output: list[str] = []
    orders = [threading.Thread(target=lambda one=one: output.append(one("threads"))) for one in programs]
    for order in orders:
        order.start()
    for order in orders:
        order.join()
    assert output == ["done"] * 3
    assert [programs[0](order) for order in ("fork", "sign")] == ["done", "done"]
    for program in programs:
        program.end()


def test_a_program_recovers_after_its_server_was_killed(served: Served) -> None:
    """The module fails every call until the program finalizes and reinitializes it."""
    owner, owned = served.program()
    generate_key_pair(owner, owned, "survives")
    program = Program(served, "survives")
    assert program("sign") == "done"
    served.end(signal.SIGKILL)
    assert program("sign") == "DEVICE_ERROR"
    served.start()
    assert [program(order) for order in ("sign", "again", "sign")] == ["DEVICE_ERROR", "done", "done"]
    program.end()
