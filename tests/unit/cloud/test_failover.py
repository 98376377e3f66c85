"""The choice of a region for an extended Managed HSM, with TLS servers in place of partitions."""

from __future__ import annotations

import asyncio
import base64
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest
import uvloop

from hsm_pool.cloud.gateway import Gateway
from hsm_pool.cloud.routing import balancer
from hsm_pool.cloud.routing.routes import FirstPool, HsmRoute, PartitionPorts, RegionRoute, Routes
from tests.unit.cloud.fake_partitions import FakePartition, ask, await_close, tls_contexts

HSM, VAULT = "first.managedhsm.azure.net", "kv1.vault.azure.net"
PRIMARY, EXTENSION = 0, 1
SHARED_PORT = 5
"""Added to a region's number if its shared port responds."""


class Regions:
    """A gateway and two regions. Each partition responds with its region's number."""

    def __init__(self, stack, server_tls, client_tls):
        self.stack, self.server_tls, self.client_tls = stack, server_tls, client_tls
        self.partitions = [[FakePartition(region) for _ in range(3)] for region in (PRIMARY, EXTENSION)]
        self.servers, self.regions = [[], []], []
        self.gateway = Gateway(self.routes)

    async def start(self):
        for number, name in enumerate(("local", "uksouth")):
            fakes = [FakePartition(number + SHARED_PORT), *self.partitions[number]]
            for fake in fakes:
                server = await asyncio.start_server(fake.serve, "127.0.0.1", 0, ssl=self.server_tls)
                self.servers[number].append(server)
            shared, *own = map(self.port_of, self.servers[number])
            ports = tuple(PartitionPorts(port, 0) for port in own)
            self.regions.append(RegionRoute(name, "Succeeded", shared, ports, accepts_requests=True))
        loop = asyncio.get_running_loop()
        self.port = self.port_of(await loop.create_server(self.gateway.protocol, "127.0.0.1", 0))

    def port_of(self, server):
        self.stack.callback(server.close)
        return server.sockets[0].getsockname()[1]

    def routes(self):
        primary = self.regions[PRIMARY]
        route = HsmRoute("active", primary.port, partitions=primary.partitions, regions=tuple(self.regions))
        return Routes(1, FirstPool("first", primary.port), 0, hsms={"first": route})

    def respond(self, region, status):
        for partition in self.partitions[region]:
            partition.status = status

    def accept(self, region, *, accepts):
        self.regions[region] = replace(self.regions[region], accepts_requests=accepts)

    async def connect(self, host=HSM, credentials=""):
        """Return a tunnel, or the gateway's error."""
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
        self.stack.callback(writer.close)
        header = f"Proxy-Authorization: Basic {base64.b64encode(credentials.encode()).decode()}\r\n"
        writer.write(f"CONNECT {host}:443 HTTP/1.1\r\n{header * bool(credentials)}\r\n".encode())
        head = await reader.readuntil(b"\r\n\r\n")
        if b" 200 " not in head:
            return (head + await reader.read()).decode()
        await writer.start_tls(self.client_tls, server_hostname="127.0.0.1")
        return reader, writer

    async def serving(self, *arguments, **options):
        return await ask(await self.connect(*arguments, **options))


@pytest.fixture
def run(tmp_path, monkeypatch):
    monkeypatch.setattr(balancer, "_REGION_SILENCE_SECONDS", 1.0)
    monkeypatch.setattr(balancer, "_INTERVAL_SECONDS", 0.02)
    server_tls, client_tls = tls_contexts(tmp_path)

    async def main(scenario):
        async with asyncio.timeout(30), AsyncExitStack() as stack:
            regions = Regions(stack, server_tls, client_tls)
            await regions.start()
            await scenario(regions)

    return lambda scenario: uvloop.run(main(scenario))


def test_a_caller_reaches_its_own_region_but_vaults_stay_in_the_primary(run):
    async def scenario(regions):
        assert await regions.serving() == PRIMARY
        assert await regions.serving(credentials="uksouth:region") == EXTENSION
        assert await regions.serving(credentials="uksouth:password") == PRIMARY
        assert await regions.serving(credentials="ukwest:region") == PRIMARY
        regions.gateway.region = "uksouth"
        assert await regions.serving() == EXTENSION
        assert await regions.serving(credentials="local:region") == PRIMARY
        assert await regions.serving(VAULT) == PRIMARY
        regions.respond(PRIMARY, 503)
        assert await regions.serving(VAULT) == PRIMARY + SHARED_PORT

    run(scenario)


@pytest.mark.exhaustive
@pytest.mark.parametrize("own", [PRIMARY, EXTENSION])
@pytest.mark.parametrize("fault", ["unready", "silent", "withdrawn"])
def test_open_connections_leave_a_failed_region_and_new_ones_fail_back(run, own, fault):
    async def scenario(regions):
        regions.gateway.region = regions.regions[own].name
        tunnel = await regions.connect()
        assert await ask(tunnel) == own
        regions.respond(own, {"unready": 503, "silent": None, "withdrawn": 200}[fault])
        regions.accept(own, accepts=fault != "withdrawn")
        await await_close(tunnel)
        moved = await regions.connect()
        assert await ask(moved) == 1 - own
        regions.respond(own, 200)
        regions.accept(own, accepts=True)
        while await regions.serving() != own:  # noqa: ASYNC110 - each attempt triggers a probe
            await asyncio.sleep(0.05)
        assert await ask(moved) == 1 - own

    run(scenario)


@pytest.mark.slow
def test_a_tunnel_stays_while_its_region_has_a_ready_partition_or_the_other_has_none(run):
    async def scenario(regions):
        async def survives_probes():
            watched = regions.partitions[PRIMARY][0]
            enough = watched.probes + 4
            while watched.probes < enough:
                assert await ask(tunnel) == PRIMARY

        tunnel = await regions.connect()
        regions.respond(PRIMARY, 503)
        regions.partitions[PRIMARY][2].status = 200
        await survives_probes()
        assert all(partition.was_woken for partition in regions.partitions[PRIMARY])
        assert await regions.serving() == PRIMARY
        regions.respond(EXTENSION, 503)
        regions.respond(PRIMARY, 503)
        await survives_probes()
        assert await regions.serving(credentials="uksouth:region") == PRIMARY + SHARED_PORT

    run(scenario)


def test_stopped_regions_are_named_in_errors(run):
    async def scenario(regions):
        regions.accept(PRIMARY, accepts=False)
        assert "vaults are not replicated, and their region, local, is stopped" in await regions.connect(
            VAULT
        )
        regions.respond(EXTENSION, 503)
        assert await regions.serving() == EXTENSION + SHARED_PORT
        regions.accept(EXTENSION, accepts=False)
        error = await regions.connect()
        assert error.startswith("HTTP/1.1 503 ")
        assert "neither region, local or uksouth, accepts requests" in error

    run(scenario)


def test_the_cloud_process_finds_a_ready_partition_in_either_region(run):
    async def scenario(regions):
        async def ready_port():
            return await asyncio.to_thread(balancer.ready_port, regions.routes().hsms["first"])

        assert await ready_port() == regions.regions[PRIMARY].partitions[0].rest
        for server in regions.servers[PRIMARY]:
            server.close()
        assert await ready_port() == regions.regions[EXTENSION].partitions[0].rest
        regions.accept(EXTENSION, accepts=False)
        assert await ready_port() == 0

    run(scenario)
