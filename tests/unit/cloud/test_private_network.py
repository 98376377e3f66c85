"""The credential of the private network, and who may have it presented."""

from __future__ import annotations

import os
import socket

import pytest
from joserfc.jwk import ECKey

from hsm_pool.cloud.routing import private_network
from hsm_pool.cloud.sign_in.private_sign_in import PrivateSignIn


def test_only_the_pools_credential_is_a_preamble(tmp_path):
    key, file = ECKey.generate_key(), tmp_path / private_network.FILE_NAME
    PrivateSignIn(tmp_path, key)
    preamble = private_network.Origin(file).preamble()
    public = private_network.Origin(file, "203.0.113.7").preamble()
    restarted = PrivateSignIn(tmp_path, key)
    assert file.stat().st_mode & 0o077 == 0

    def read(sent):
        client, server = socket.socketpair()
        with client, server:
            client.sendall(sent)
            client.shutdown(socket.SHUT_WR)
            return restarted.read_preamble(server), server.recv(100)

    assert read(preamble + b"GET /") == ({"mhsm_private_network": True}, b"GET /")
    assert read(public + b"GET /") == ({"mhsm_public_address": "203.0.113.7"}, b"GET /")
    assert read(b"GET /") == ({}, b"GET /")
    for wrong in (preamble[:-1], preamble[:-1] + bytes([preamble[-1] ^ 1]), public[:1] + bytes(36)):
        with pytest.raises(PermissionError):
            read(wrong)


@pytest.mark.parametrize("host", ["127.0.0.1", *["::ffff:127.0.0.1"] * socket.has_dualstack_ipv6()])
def test_only_an_open_connection_of_the_same_user_is_own(host, monkeypatch):
    """Java connects to IPv4 addresses from IPv6 sockets."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        client = socket.create_connection((host, listener.getsockname()[1]))
        with client, listener.accept()[0] as server:
            ends, other_user = (server.getpeername(), server.getsockname()), os.geteuid() + 1
            assert private_network.is_own_user(*ends)
            with monkeypatch.context() as patch:
                patch.setattr(os, "geteuid", lambda: other_user)
                assert not private_network.is_own_user(*ends)
            client.close()
            assert not private_network.is_own_user(*ends)
