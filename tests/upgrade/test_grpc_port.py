"""A data directory of release 1.0 gains a gRPC port, and its clients keep the CA that they have copied."""

from __future__ import annotations

import pytest

from hsm_pool.client.connection import Connection
from hsm_pool.client.pool import Pool
from hsm_pool.node.provisioning.ports import own_ports
from tests.support.gateway_client import GatewayClient
from tests.support.reserved_ports import reserved_ports
from tests.support.running_pool import mhsm
from tests.upgrade.released import VERSION_1_0

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full]


def test_the_port_can_be_added_and_removed(program_of, tmp_path):
    directory, exported = tmp_path / "mhsm", tmp_path / "new"
    up = ("up", "--activate", f"--data-dir={directory}", f"--export-ca={exported}")
    try:
        program_of(VERSION_1_0).commands(
            "mhsm up --activate --listen 127.0.0.2 --export-ca old",
            "mhsm key create signer --type EC --curve P-256",
            "mhsm down",
            home=tmp_path,
        )
        used = own_ports(directory)
        assert "already uses port" in mhsm(*up, f"--grpc-port={min(used)}", check=False).stderr
        (port,) = reserved_ports(1, used)
        assert f"gRPC with a bearer token: 127.0.0.2:{port}\n" in mhsm(*up, f"--grpc-port={port}").stdout
        token = GatewayClient(directory).token("https://managedhsm.azure.net")
        for host in ("127.0.0.1", "127.0.0.2"):
            with Pool(
                Connection.to_grpc_port(f"{host}:{port}", tmp_path / "old/mhsm-ca.crt"), token=token
            ) as client:
                assert client.sign("keys/signer", "ES256", bytes(32))
        assert (exported / "mhsm-grpc.json").stat().st_mode & 0o777 == 0o644
        mhsm("down", f"--data-dir={directory}")
        assert "bearer token" not in mhsm(*up, "--grpc-port=0").stdout
        assert not (exported / "mhsm-grpc.json").exists()
    finally:
        mhsm("down", f"--data-dir={directory}", check=False)
