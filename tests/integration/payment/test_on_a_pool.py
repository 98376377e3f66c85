"""The Payment HSM on real processes. The tests share one pool, whose LMK 00 they load from components."""

from __future__ import annotations

import contextlib
import json
import os
import random
import signal
import socket
import ssl
import subprocess
import sys
from collections import Counter

import grpc
import pytest
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase

from hsm_pool.client import backups
from hsm_pool.client.connection import NoClient
from hsm_pool.client.locations import open_location
from hsm_pool.client.payment import PaymentAdmin, PaymentHost
from hsm_pool.client.transport.channels import credentials
from hsm_pool.partition.payment import approvals, limits
from hsm_pool.partition.payment.crypto.ciphers import tdes, xor
from hsm_pool.partition.payment.lmks import KeyBlockLmk
from hsm_pool.tools.chaos.checkers import secrets
from mhsm.payment.v1 import payment_pb2 as pb
from security_domain.officers import load_private_key
from tests.integration.payment import vectors
from tests.integration.payment.hsm import ACCOUNT, ACTIVITIES, PAN, Hsm, iso_0
from tests.integration.payment.requests import KEYS, PIN, valid_requests
from tests.support.process_memory import read_memory, scan_process
from tests.support.reserved_ports import reserved_ports
from tests.support.retries import report_retry
from tests.support.running_pool import ROOT, TestOfficer, mhsm, until

pytestmark = pytest.mark.pool
COMPONENTS = (os.urandom(32), os.urandom(32))
LMK = KeyBlockLmk(0, xor(*COMPONENTS), test=True)


def officer_keys(pool):
    files = sorted((pool.directory / "own-officers").glob("*.key"))
    return [load_private_key(file.read_bytes()) for file in files[:2]]


def complete(pool, components=(b"", b""), **fields):
    """Run a ceremony whose steps each go to another partition."""
    with pool.client("administrator", partition=0) as client:
        ceremony = PaymentAdmin(client).begin(pb.Proposal(**fields))
    for index, (key, component) in enumerate(zip(pool.keys, components, strict=True), start=1):
        with pool.client("administrator", partition=index) as client:
            signature = approvals.sign(key, ceremony, component)
            ceremony = PaymentAdmin(client).approve(ceremony.ceremony_id, signature, component)
    return ceremony


def run(pool, *arguments, check=True):
    return mhsm("payment", *map(str, arguments), "--data-dir", str(pool.directory), "--json", check=check)


def pipelined(pool, requests, **options):
    """Send requests as a host does: after error 41 or a lost connection, reconnect and retry."""

    def attempt():
        with contextlib.suppress(OSError), PaymentHost(pool.connection, **options) as host:
            host.send(*requests)
            responses = [host.receive() for _ in requests]
            return None if any(response[2:4] == b"41" for response in responses) else responses

    return until(attempt, 30, "a response")


def exchange(pool, request, **options):
    return pipelined(pool, [request.encode("latin-1")], **options)[0].decode("latin-1")


@pytest.fixture(scope="module")
def pool(make_pool):
    (port,) = reserved_ports(1)
    pool = make_pool(
        attended=False, options=("--activate", "--testing", "--payment", "--payment-plain-port", str(port))
    )
    pool.keys = officer_keys(pool)
    assert [exchange(pool, request)[:5] for request in ("A00FFFS#P0T2B00E00", "A00001U")] == [
        "A100S",
        "A100U",
    ]
    assert exchange(pool, "A00FFFS#K1A3B00E00") == "A117"
    complete(pool, COMPONENTS, create_lmk=pb.CreateLmk(test=True, components=2, replace=True))
    for lmk_id in (0, 1):
        complete(pool, lmk_id=lmk_id, authorize=pb.Authorize(activities=ACTIVITIES, seconds=3_600))
    return pool


@pytest.fixture
def hsm(pool):
    with PaymentHost(pool.connection) as host:

        def send(request):
            with contextlib.suppress(OSError):
                if (response := host.command(request.encode("latin-1")).decode("latin-1"))[2:4] != "41":
                    return response
            return exchange(pool, request)  # a lease can lapse on a busy machine

        yield Hsm(send, LMK)


def plain(pool):
    host, _, port = pool.connection.payment.plain_endpoint.rpartition(":")
    return socket.create_connection((host, int(port)), 60)


def frame(body):
    return len(body).to_bytes(2) + body


def send_and_close(pool, data):
    """Return all that the pool sends before it closes the connection."""
    with plain(pool) as connection, contextlib.suppress(ConnectionError):
        connection.sendall(data)
        connection.shutdown(socket.SHUT_WR)
        return connection.makefile("rb").read()
    return b""


def test_public_vectors_pass_over_the_wire(hsm, shared_vectors):
    assert dict(vectors.check_commands(shared_vectors, hsm)) == vectors.BY_COMMANDS


def test_every_partition_runs_every_command_and_answers_pipelined_requests_in_order(pool, hsm):
    requests = [request.encode("latin-1") for request in valid_requests(hsm)]
    expected = [request[:1] + bytes([request[1] + 1]) for request in requests]
    expected = [code + (b"02" if code in (b"DB", b"DF", b"EB", b"EF") else b"00") for code in expected]
    for index in range(3):
        assert [response[:4] for response in pipelined(pool, requests, partition=index)] == expected


def test_a_host_needs_a_certificate_of_the_pool_and_the_role(pool):
    payment = pool.connection.payment
    host, _, port = payment.endpoint.rpartition(":")
    context = ssl.create_default_context(cafile=payment.ca_file)
    with (
        context.wrap_socket(
            socket.create_connection((host, int(port)), 60), server_hostname=host
        ) as anonymous,
        contextlib.suppress(OSError),
    ):
        anonymous.sendall(frame(b"0000NC"))
        assert anonymous.recv(100) == b""
    assert (
        exchange(pool, "NC", client="application")
        == exchange(pool, "XX", client="administrator").replace("XY", "ND")
        == "ND17"
    )
    data_dir = ("--data-dir", str(pool.directory))
    mhsm("client", "create", "new-host", *data_dir)
    assert exchange(pool, "NC", client="new-host") == "ND17"
    mhsm("role", "assignment", "create", "--role=Payment HSM Host", "--assignee=client/new-host", *data_dir)
    assert exchange(pool, "NC", client="new-host").startswith("ND00" + LMK.check_value)


@pytest.mark.parametrize("client", ["application", "payment-host"])
def test_only_administrators_may_call_the_administration_service(pool, client):
    service = pb.DESCRIPTOR.services_by_name["PaymentService"]
    endpoint = pool.connection.partitions[0].endpoint
    with grpc.secure_channel(endpoint, credentials(pool.connection, client)) as channel:
        for method in service.methods:
            with pytest.raises(grpc.RpcError) as denied:
                channel.unary_unary(f"/{service.full_name}/{method.name}")(b"", timeout=60)
            assert denied.value.code() is grpc.StatusCode.PERMISSION_DENIED, method.name


def test_bad_frames_get_an_error_or_a_closed_connection_and_change_nothing(pool, hsm, seed, full):
    before, chance = run(pool, "status").stdout, random.Random(seed)
    process_ids = pool.processes()
    echo, echoed = frame(b"\x00\xff01B20002hi\x19end"), frame(b"\x00\xff01B300hi\x19end")
    assert send_and_close(pool, echo * 3) == echoed * 3
    oversized = frame(b"0000B27FFF" + bytes(limits.MESSAGE_BYTES_MAX))
    for bad in (echo[:-1], echo[:1], frame(b""), frame(b"0000N"), oversized[:100]):
        assert send_and_close(pool, echo + bad) == echoed
    assert send_and_close(pool, oversized + echo) == b""
    requests = [request.encode("latin-1") for request in valid_requests(hsm) if not request.startswith("EI")]
    requests = [request for request in requests if request[:2] not in (b"BE", b"DA", b"DC", b"EA", b"EC")]
    for _ in range(200 if full else 10):
        send_and_close(pool, chance.randbytes(chance.randrange(1, 300)))
        batch = []
        for request in chance.choices(requests, k=50):
            at = chance.randrange(2, len(request) + 1)
            batch.append(
                request[:at] + chance.randbytes(chance.randrange(3)) + request[at + chance.choice((1, 999)) :]
            )
        assert [response[:1] for response in pipelined(pool, batch)] == [request[:1] for request in batch]
    assert (run(pool, "status").stdout, pool.processes()) == (before, process_ids)
    assert not any(
        "internal error" in log.read_text() for log in pool.directory.glob("nodes/*/logs/partition*")
    )


def test_send_shows_the_fields_and_names_a_malformed_one(pool):
    assert json.loads(run(pool, "send", "B20002<00FF>").stdout)["response"][-1] == {
        "offset": 4,
        "field": "echo",
        "value": "<00FF>",
    }
    sent = mhsm("payment", "send", "JA12345678901X", "--data-dir", str(pool.directory), check=False)
    assert sent.returncode == 1
    assert "2  account is invalid: expected 12N" in sent.stdout
    assert "response 15: the request is malformed" in sent.stdout
    with pytest.raises(NoClient, match="no client client/switch"):
        PaymentHost.connect(pool.directory, "client/switch")


def test_officers_load_and_change_an_lmk_with_the_command_line(pool, tmp_path):
    run(pool, "lmk", "create", "--lmk", 2, "--test", "--components", 2)
    for number in (1, 2):
        file = tmp_path / f"component-{number}"
        check_value = json.loads(
            mhsm("payment", "component", "create", "--output", str(file), "--json").stdout
        )["check_value"]
        approve = (
            "approve",
            "--yes",
            "--officer-key",
            pool.directory / f"own-officers/officer-{number}.key",
            "--component",
            file,
        )
        if number == 1:
            assert run(pool, *approve, "--check-value", "ZZZZZZ", check=False).returncode == 4
            other = run(pool, *approve, "--check-value", check_value, "another-ceremony", check=False)
            assert "is not the pending one" in other.stdout + other.stderr
        run(pool, *approve, "--check-value", check_value)
    run(pool, "transcript", "--output", tmp_path / "transcript.json")
    transcript = json.loads((tmp_path / "transcript.json").read_text())
    assert transcript["approvals"][1]["component_check_value"].startswith(check_value)
    assert exchange(pool, "NC%02")[4:20] == transcript["check_value"]
    created = exchange(pool, "A00FFFS%02#C0T2C00N00")
    key, check_value = created[4:-6], created[-6:]
    run(pool, "lmk", "change", "--lmk", 2, "--own-officers")
    assert exchange(pool, f"BUFFF{key}") == "BVA4"
    moved = exchange(pool, f"BWFFF{key}")[4:]
    run(pool, "lmk", "delete", "--old", "--lmk", 2, "--own-officers")
    assert (exchange(pool, f"BUFFF{moved}"), exchange(pool, f"BWFFF{key}")) == (f"BV00{check_value}", "BX13")


def test_reflection_describes_the_administration_service(pool):
    endpoint, service = pool.connection.partitions[0].endpoint, "mhsm.payment.v1.PaymentService"
    with grpc.secure_channel(endpoint, credentials(pool.connection, "administrator")) as channel:
        described = ProtoReflectionDescriptorDatabase(channel)
        assert service in described.get_services()
        assert described.FindFileContainingSymbol(service).name == pb.DESCRIPTOR.name


def test_a_reset_keeps_the_lmks_and_the_hosts(pool):
    with pool.client("administrator") as client:
        client.reset()
    assert exchange(pool, "NC").startswith("ND00" + LMK.check_value)


@pytest.mark.full
def test_the_example_runs(pool):
    command = [
        sys.executable,
        str(ROOT / "examples/payment/main.py"),
        str(pool.directory / "connection.json"),
    ]
    lines = subprocess.run(
        command, capture_output=True, text=True, timeout=150, check=True
    ).stdout.splitlines()
    assert lines == (ROOT / "examples/payment/expected.txt").read_text().splitlines()


def test_a_killed_partition_costs_its_hosts_only_the_requests_in_flight(pool, hsm):
    source, target = (tdes(bytes.fromhex(KEYS[usage])) for usage in ("P0", "D0"))
    keys = hsm.key(KEYS["P0"], "P0") + hsm.key(KEYS["D0"], "P0")
    pins = [f"{number:04}" for number in range(20)]
    requests = [f"CA{keys}12{iso_0(source, pin)}0101{ACCOUNT}".encode() for pin in pins]
    expected = [f"CB0004{iso_0(target, pin)}01".encode() for pin in pins]
    with pool.client("administrator") as client:
        client.rotate_key_encryption_key()  # the restarted partition must open LMKs of an earlier epoch
    victim = pool.process_id(1, "partition")
    hosts = [PaymentHost(pool.connection, partition=index) for index in range(3)]
    lost = Counter()
    for turn in range(30):
        for number, host in enumerate(hosts):
            try:
                host.send(*requests)
                if (turn, number) == (10, 1):
                    os.kill(victim, signal.SIGKILL)
                for response in expected:
                    if (received := host.receive()) == b"CB41":
                        report_retry("host command after error 41")
                        raise ConnectionAbortedError
                    assert received == response
            except OSError as error:
                lost[number] += not isinstance(error, ConnectionAbortedError)
                host.close()
                hosts[number] = until(lambda: reconnect(pool), 30, "a connection")
    for host in hosts:
        host.close()
    assert +lost == {1: 1}
    assert exchange(pool, requests[0].decode(), partition=1) == expected[0].decode()
    assert pool.process_id(1, "partition") != victim
    pool.await_states(["SERVING"] * 3)


def test_a_host_connects_while_a_partition_is_paused(pool, monkeypatch):
    """The kernel assigns one in three connections on the shared port to the paused partition."""
    monkeypatch.setattr("hsm_pool.client.payment._SHORT_ATTEMPT_SECONDS", 0.2)
    with pool.paused(1, "partition"):
        for _ in range(20):
            with PaymentHost(pool.connection, timeout_seconds=20) as host:
                assert host.command(b"NC").startswith(b"ND")
    pool.await_states(["SERVING"] * 3)


def reconnect(pool):
    with contextlib.suppress(OSError):
        return PaymentHost(pool.connection)


def test_the_audit_log_names_commands_but_no_file_or_other_process_holds_a_secret(pool, hsm, tmp_path, full):
    requests = valid_requests(hsm)
    for request in (*requests, *(request[:-1] for request in requests[1:] if request != "JK"), PAN + PIN):
        hsm.exchange(request)
    with pool.client("administrator") as client:
        backups.take(client, open_location(str(tmp_path / "backup")), lambda *_: None)
    files = [*secrets.files_under(pool.directory), *secrets.files_under(tmp_path)]
    clear = {usage: bytes.fromhex(key) for usage, key in KEYS.items()}
    scanner = secrets.Scanner(
        clear | {"LMK": xor(*COMPONENTS), "first": COMPONENTS[0], "second": COMPONENTS[1]}
    )
    pin_block = iso_0(tdes(clear["P0"]), PIN)
    digits = [form for text in (PIN, ACCOUNT, pin_block) for form in (text.encode(), bytes.fromhex(text))]
    audit = b""
    for file in files:
        with contextlib.suppress(FileNotFoundError):
            data = file.read_bytes().rstrip(b"\0")  # etcd preallocates its logs
            assert not scanner.scan(data), file
            assert not any(form in data for form in digits), file
            audit += data if "audit" in file.parts else b""
    check_value = tdes(clear["P0"]).check_value()
    properties = f'"command":"CC","errorCode":"00","keyCheckValues":"{check_value},{check_value}"'
    properties += ',"lmk":"00","lmkStatus":"test"'
    assert properties.encode() in audit
    assert b'"command":"CC","errorCode":"15"' in audit
    assert b"Load test LMK 00 from 2 components" in audit
    if full:
        partitions = {pool.process_id(index, "partition") for index in range(3)}
        for process_id in set(pool.processes()) - partitions:
            assert not scan_process(scanner, process_id)[0]
            assert not any(form in chunk for chunk in read_memory(process_id) for form in digits[::2])


@pytest.mark.full
@pytest.mark.pool(count=2)
def test_key_blocks_work_in_a_new_pool_after_disaster_recovery(pool, hsm, make_pool, tmp_path):
    request = f"CW{hsm.key(KEYS['C0'], 'C0')}{PAN};2912201"
    before, backup = hsm.exchange(request), open_location(str(tmp_path / "backup"))
    with pool.client("administrator") as client:
        backups.take(client, backup, lambda *_: None)
    new = make_pool()
    assert "payment" not in json.loads((new.directory / "connection.json").read_text())
    with new.client("administrator") as client:
        begun = client.init_recovery(0, (pool.directory / "own-officers/security-domain.json").read_bytes())
        for key in pool.keys:
            client.submit_share(0, begun.attempt_id, new.submission(TestOfficer(b"", key), begun))
        new.await_states(["SERVING"] * 3)
        backups.restore(client, backup, lambda *_: None)  # without the Payment HSM's code
    assert mhsm("up", "--payment", "--data-dir", str(new.directory), check=False).returncode == 1
    new.down()
    mhsm("up", "--payment", "--data-dir", str(new.directory))
    new.unlock([TestOfficer(b"", key) for key in pool.keys])
    assert [exchange(new, request, partition=index) for index in range(3)] == [before] * 3
    assert exchange(new, "A00FFFS#K1A3B00E00") == "A117"  # authorizations are not restored


def test_a_pool_without_the_option_loads_no_payment_code():
    modules = (
        "hsm_pool.partition.__main__, hsm_pool.node.supervisor.__main__, hsm_pool.cli.pool.up.up_command"
    )
    program = f"import sys, {modules}; print([name for name in sys.modules if 'payment' in name])"
    assert subprocess.run([sys.executable, "-c", program], capture_output=True, check=True).stdout == b"[]\n"
