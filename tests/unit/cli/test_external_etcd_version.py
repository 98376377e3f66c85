"""mhsm up rejects an external cluster whose etcd may lose data."""

import json
import ssl
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from click.testing import CliRunner

from hsm_pool.cli.pool.up import pool_start, up_command
from hsm_pool.data_directory import node_settings
from hsm_pool.node.provisioning.layout import NewPool, provision

pytestmark = pytest.mark.slow


@contextmanager
def member(identity, versions):
    """Serve etcd's /version with the last of ``versions``, and yield the endpoint."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            body = json.dumps({"etcdserver": versions[-1], "etcdcluster": "3.5.0"}).encode()
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(identity.certificate_file, identity.key_file)
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def test_a_version_that_may_lose_data_is_rejected_for_a_new_and_a_stored_pool(tmp_path, monkeypatch):
    def begin(_):
        raise SystemExit(0)

    monkeypatch.setattr(pool_start.PoolStart, "begin", begin)
    provision(tmp_path / "other", NewPool(attended=False, recoverable_days=7, etcd_binary="/etcd"))
    identity = node_settings.agent(tmp_path / "other", 0).store_member.peer_identity
    directory, file, versions = tmp_path / "pool", tmp_path / "store.json", []

    def up(version, *options):
        versions.append(version)
        return CliRunner().invoke(up_command.up, ["--data-dir", str(directory), *options])

    with member(identity, ["3.5.21"]) as first, member(identity, versions) as second:
        files = {name: getattr(identity, name) for name in ("ca_file", "certificate_file", "key_file")}
        file.write_text(json.dumps({"endpoints": [first, second], **files}))
        new = up("3.5.2", "--external-store", str(file))
        assert not directory.exists()
        assert up("3.5.21", "--external-store", str(file)).exit_code == 0
        stored = up("3.5.2")
    for result in (new, stored):
        assert result.exit_code == 1
        assert f"{second}: etcd 3.5.2 " in result.stderr
