"""The connections over which diagnostic settings read a partition's log."""

from __future__ import annotations

import ssl
import threading
from http.server import ThreadingHTTPServer

from hsm_pool.cloud.diagnostics.feed import Feed
from hsm_pool.cloud.diagnostics.records import Resource
from hsm_pool.cloud.resource_manager import first_pool
from hsm_pool.cloud.routing.routes import FirstPool, HsmRoute, PartitionPorts, RegionRoute, Routes
from hsm_pool.common.network.http_requests import RequestHandler
from hsm_pool.node.provisioning.pki import SHORT_VALIDITY, Authority

HOST = "contoso.managedhsm.azure.net"


def test_settings_share_a_connection(tmp_path, monkeypatch):
    monkeypatch.setattr(first_pool, "_IDLE_SECONDS_MAX", 60)
    authority = Authority("pool", domains=[HOST])
    (tmp_path / "ca.crt").write_bytes(authority.certificate_pem)
    (tmp_path / "server.pem").write_bytes(authority.issue_for_hosts([HOST], SHORT_VALIDITY))
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(tmp_path / "server.pem")
    clients = set()

    class Partition(RequestHandler):
        keep_alive = True

        def allowed_methods(self):
            return ("GET",)

        def serve(self, _body):
            clients.add(self.client_address)
            self.respond(200, b'{"records": []}', ())

    feed = Feed(None, str(tmp_path / "ca.crt"), lambda: "token")
    with ThreadingHTTPServer(("127.0.0.1", 0), Partition) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            for vault in ("kv1", "kv2", "kv3"):
                assert feed.read((HOST, server.server_port), vault, "", "") == {"records": []}
        finally:
            feed.disconnect()
            server.shutdown()
    assert len(clients) == 1


def test_a_managed_hsm_has_the_logs_of_both_regions_and_a_vault_those_of_the_primary():
    def ports(kind, state):
        extension = RegionRoute("uksouth", state, partitions=(PartitionPorts(2, 0),))
        regions = RegionRoute("local", "Succeeded"), extension
        route = HsmRoute("active", partitions=(PartitionPorts(1, 0),), regions=regions)
        feed = Feed(lambda: Routes(0, FirstPool("contoso", 0), 0, hsms={"contoso": route}), "", str)
        return [port for _, port in feed.partitions(Resource(f"/providers/{kind}/contoso", ""))]

    assert ports("managedHSMs", "Succeeded") == ports("managedHSMs", "Deleting") == [1, 2]
    assert ports("managedHSMs", "Provisioning") == ports("vaults", "Succeeded") == [1]
