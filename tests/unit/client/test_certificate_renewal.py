"""A running client whose certificate expires, with and without a renewal."""

from __future__ import annotations

import dataclasses
import itertools
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path

import pytest

from hsm_pool.client import real_clock
from hsm_pool.client.connection import ClientIdentity
from hsm_pool.client.errors import PoolUnreachable
from hsm_pool.client.pool import Pool
from hsm_pool.client.transport import certificate_watch
from hsm_pool.node.provisioning.pki import Authority
from tests.unit.client.protocol_server import POOL_ID

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("long_timeouts")]

CALLS = {
    "read": ("get_key", "keys/k"),
    "streamed": ("sign", "keys/k", "ES256", bytes(32)),
    "mutation": ("purge_deleted_key", "keys/k"),
    "one partition": ("partition_status", 1),
}
SUBJECT = f"spiffe://{POOL_ID}/client/application"


class Files:
    """The client's files and clock. The servers keep real time, so another CA stands for an expiry there."""

    def __init__(self, servers, directory, monkeypatch):
        self._servers, self._monkeypatch = servers, monkeypatch
        self.identity = ClientIdentity(str(directory / "own.crt"), str(directory / "own.key"))
        self.connection = dataclasses.replace(servers.connection, clients={"application": self.identity})

    def issue(self, days, *, is_accepted=True):
        authority = self._servers.authority if is_accepted else Authority("other")
        certificate, key = authority.issue(SUBJECT, validity=timedelta(days=days))
        Path(self.identity.certificate_file).write_bytes(certificate)
        Path(self.identity.key_file).write_bytes(key)
        return certificate

    def advance(self, days):
        self._monkeypatch.setattr(real_clock, "time", lambda: time.time() + days * 86_400)


@pytest.fixture
def files(servers, tmp_path, monkeypatch):
    return Files(servers, tmp_path, monkeypatch)


def presented_certificates(servers):
    presented = []
    servers.script(lambda _, __, context: presented.extend(context.auth_context()["x509_pem_cert"]))
    return presented


@pytest.mark.parametrize("kind", CALLS)
def test_an_expiry_is_named_and_a_renewal_ends_it(files, open_client, kind):
    files.issue(1, is_accepted=False)
    call = open_client(files.connection, timeout_seconds=3600)  # the error must not wait for this
    files.advance(2)
    with pytest.raises(PoolUnreachable, match="expired") as raised:
        call(*CALLS[kind])
    assert raised.value.metadata["expired_client"] == "application"
    files.issue(10)
    call(*CALLS[kind])


def test_each_renewal_is_loaded_before_the_expiry(files, servers, open_client):
    presented = presented_certificates(servers)
    loaded = files.issue(1)
    call = open_client(files.connection)
    for days in (1, 2):
        renewed = files.issue(days + 1)
        call(*CALLS["read"])
        assert presented[-1] == loaded
        files.advance(days - 0.01)
        call(*CALLS["read"])
        assert presented[-1] == renewed
        loaded = renewed


def test_open_connections_outlive_the_certificate_whatever_its_file_holds(files, open_client):
    pem = files.issue(1)
    call = open_client(files.connection)
    file = Path(files.identity.certificate_file)
    for index in range(3):
        call("partition_status", index)
    files.advance(3)
    for content, kind in itertools.product((pem, pem[:200], b"", files.issue(2), None), CALLS):
        file.unlink(missing_ok=True)
        if content is not None:
            file.write_bytes(content)
        call(*CALLS[kind])


def test_a_renewal_does_not_interrupt_a_call(files, servers):
    files.issue(1)
    slow = servers.partitions[0]
    slow.script = slow.hang
    with Pool(files.connection) as pool, ThreadPoolExecutor(1) as threads:
        pending = threads.submit(pool.partition_status, 0)
        assert slow.entered.wait(60)
        files.issue(10)
        files.advance(2)
        pool.partition_status(1)
        slow.release.set()
        pending.result(60)


def test_a_valid_certificate_is_not_blamed(files):
    files.issue(1)
    watch = certificate_watch.CertificateWatch(files.connection, "application")
    files.advance(0.99)
    assert watch.explain(PoolUnreachable("no connection")).metadata == {}
