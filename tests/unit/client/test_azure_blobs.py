"""Backups in Azure Blob Storage: accepted URLs and error messages (G8)."""

from __future__ import annotations

import socket
import ssl
import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import ClassVar

import pytest

pytest.importorskip("azure.storage.blob", reason="installed with the product")

from azure.core.credentials import AzureSasCredential

from hsm_pool.client.azure.azure_blobs import BlobFolder, parse_url
from hsm_pool.errors import InvalidField, KeyExists

pytestmark = pytest.mark.slow

SIGNATURE = "sv=2026&sig=c2VjcmV0"


def folder(url: str) -> BlobFolder:
    return BlobFolder(url, AzureSasCredential(SIGNATURE), ssl.get_default_verify_paths().cafile or "")


@pytest.mark.parametrize(
    ("url", "blob"),
    [
        ("https://one.blob.core.windows.net/two/three", "https://one.blob.core.windows.net/two/three/name"),
        ("https://one.blob.core.windows.net/two/", "https://one.blob.core.windows.net/two/name"),
        ("http://127.0.0.1:10000/one/two/three/four", "http://127.0.0.1:10000/one/two/three/four/name"),
        ("http://localhost:10000/one/two", "http://localhost:10000/one/two/name"),
    ],
)
def test_an_emulator_has_the_account_in_its_path(url: str, blob: str) -> None:
    """Azure has it in the host name."""
    assert folder(url)._blob("name").url.partition("?")[0] == blob


@pytest.mark.parametrize(
    "url",
    [
        "",
        "two",
        "ftp://one.blob.core.windows.net/two",
        "https://one.blob.core.windows.net",
        "http://127.0.0.1:10000/one",
        "https://one.blob.core.windows.net/two?sig=x",
        "https://a:b@one.blob.core.windows.net/two",
        "https://[::1/two",
        "https://one%2eblob.core.windows.net/two",
        "https://one:99999/two",
        "https://one/two" + "/a" * 20,
    ],
)
def test_a_url_that_is_not_a_container_is_rejected(url: str) -> None:
    """Before any request is sent."""
    with pytest.raises(InvalidField, match="must be a blob container URL"):
        folder(url)


@pytest.mark.full
def test_unreachable_storage_fails_fast_without_leaking_the_signature(tmp_path: Path) -> None:
    """The error includes the operating system's cause."""
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        port = free.getsockname()[1]
        began = time.monotonic()
        with pytest.raises(OSError, match="Connection refused") as refused:
            folder(f"http://127.0.0.1:{port}/one/two").check()
        assert time.monotonic() - began < 30, "the library's own pauses are longer than a minute"
    assert "c2VjcmV0" not in str(refused.value)


class _Storage(BaseHTTPRequestHandler):
    """Stores uploads, and closes the connection after the first request without responding."""

    kept: ClassVar[dict[str, bytes]] = {}

    def do_PUT(self) -> None:
        content = self.rfile.read(int(self.headers["Content-Length"]))
        path = self.path.partition("?")[0]
        if path in self.kept:
            self._respond(409, b"", "BlobAlreadyExists")
        elif path.endswith("taken"):
            self.kept[path] = b"another one"
            self._respond(409, b"", "BlobAlreadyExists")
        else:
            self.kept[path] = content
            self.close_connection = True

    def do_GET(self) -> None:
        self._respond(206, self.kept[self.path.partition("?")[0]])

    def _respond(self, status: int, content: bytes, code: str = "") -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(content)))
        if code:
            self.send_header("x-ms-error-code", code)
        else:
            self.send_header("Content-Range", f"bytes 0-{len(content) - 1}/{len(content)}")
        self.end_headers()
        self.wfile.write(content)

    def log_message(self, *_: object) -> None:
        """Suppress logging."""


def test_a_blob_write_succeeds_when_the_first_response_is_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    """The SDK retries and learns that the blob exists, because its first request wrote it."""
    monkeypatch.setattr("hsm_pool.client.azure.azure_blobs._PAUSE_SECONDS", 0)
    with HTTPServer(("127.0.0.1", 0), _Storage) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            location = folder(f"http://127.0.0.1:{server.server_port}/one/two")
            location.write("part-00000", b"first")
            assert _Storage.kept == {"/one/two/part-00000": b"first"}
            with pytest.raises(KeyExists):
                location.write("taken", b"first")
        finally:
            server.shutdown()
            thread.join()


def test_a_redirect_is_not_followed() -> None:
    paths = []

    class Redirecting(_Storage):
        def do_HEAD(self) -> None:
            paths.append(self.path.partition("?")[0])
            self.send_response(307)
            self.send_header("Location", "/elsewhere")
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Redirecting) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            with pytest.raises(OSError, match="status 307"):
                folder(f"http://127.0.0.1:{server.server_port}/one/two").check()
        finally:
            server.shutdown()
    assert paths == ["/one/two/manifest.json"]


def test_a_sas_in_the_url_is_explained_but_not_shown() -> None:
    with pytest.raises(InvalidField, match="SAS in token") as raised:
        parse_url("https://127.0.0.1:10000/account/hsm?sig=hunter2")
    assert "hunter2" not in str(raised.value)
