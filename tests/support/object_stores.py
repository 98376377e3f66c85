"""Object stores for tests: real servers of the two protocols on 127.0.0.1, with throwaway credentials.

S3 is moto's server, in a thread of the test; Azure Blob Storage is Azurite, a process (an optional npm
package). The drivers read the address and credentials from their usual locations: ``~/.aws`` and
``~/.config/fsspec`` of a home directory that exists for the test only.
"""

from __future__ import annotations

import base64
import json
import os
import secrets
import shutil
import signal
import subprocess
import threading
import uuid
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from hsm_pool.common.settings import Identity
from tests.support.reserved_ports import reserved_ports
from tests.support.running_pool import ROOT, until

BUCKET = "backups"


class ObjectStore:
    """A running store.

    Args:
        url: The URL of the bucket or container.
        home: Home directory with the driver's own configuration.
        filesystem: The fsspec file system, for inspecting and corrupting objects.
    """

    def __init__(self, url: str, home: Path, filesystem: Any) -> None:
        self.url = url
        self.home = home
        self.filesystem = filesystem
        self.kill_at_next: tuple[str, Future[int]] | None = None
        """Name of an object, and the process that is killed when half of it has arrived."""
        self.written: list[str] = []

    def place(self) -> str:
        """Return the URL of a new, empty location."""
        return f"{self.url}/{uuid.uuid4().hex}"

    def path(self, location: str, name: str) -> str:
        """Return an object's fsspec path."""
        return f"{location.partition('://')[2]}/{name}"

    def names(self, location: str) -> list[str]:
        """Return the names of the objects in a location."""
        self.filesystem.invalidate_cache()
        try:
            found = self.filesystem.ls(location.partition("://")[2], detail=False)
        except FileNotFoundError:
            return []
        return sorted(path.rsplit("/", 1)[-1] for path in found)

    def environment(self) -> dict[str, str]:
        """Return the environment of a command that uses the store."""
        inherited = {
            key: value for key, value in os.environ.items() if not key.startswith(("AWS_", "AZURE_"))
        }
        # Otherwise the driver would query the EC2 metadata service for credentials.
        return {**inherited, "HOME": str(self.home), "AWS_EC2_METADATA_DISABLED": "true"}


Application = Callable[[dict[str, Any], Any], Iterable[bytes]]


@contextmanager
def s3(home: Path) -> Iterator[ObjectStore]:
    """Run moto's S3 server; a PUT can be made to kill the client when half of it has arrived."""
    pytest.importorskip("s3fs", reason="scripts/setup object-store was not run")
    server_module = pytest.importorskip("moto.server", reason="scripts/setup object-store was not run")
    import s3fs
    from werkzeug.serving import make_server

    application: Application = server_module.DomainDispatcherApplication(server_module.create_backend_app)
    stores: list[ObjectStore] = []
    writing = threading.Lock()

    def watched(environ: dict[str, Any], respond: Any) -> Iterable[bytes]:
        name = environ["PATH_INFO"].rsplit("/", 1)[-1]
        if environ["REQUEST_METHOD"] != "PUT" or not stores:
            return application(environ, respond)
        wanted = stores[0].kill_at_next
        if wanted and wanted[0] == name:
            stores[0].kill_at_next = None
            environ["wsgi.input"].read(int(environ["CONTENT_LENGTH"]) // 2)
            os.kill(wanted[1].result(60), signal.SIGKILL)
            raise ConnectionAbortedError
        stores[0].written.append(name)
        with writing:  # moto's existence check and write are not atomic
            return application(environ, respond)

    server = make_server("127.0.0.1", 0, watched, threaded=True)
    thread = threading.Thread(target=server.serve_forever, args=(0.01,))
    thread.start()
    try:
        address = f"http://127.0.0.1:{server.server_port}"
        key_id, key = secrets.token_hex(10), secrets.token_hex(20)
        (home / ".aws").mkdir(parents=True)
        (home / ".aws" / "config").write_text(
            f"[default]\nregion = us-east-1\nendpoint_url = {address}\nmax_attempts = 1\n"
        )
        (home / ".aws" / "credentials").write_text(
            f"[default]\naws_access_key_id = {key_id}\naws_secret_access_key = {key}\n"
        )
        filesystem = s3fs.S3FileSystem(key=key_id, secret=key, endpoint_url=address, skip_instance_cache=True)
        filesystem.mkdir(BUCKET)
        stores.append(ObjectStore(f"s3://{BUCKET}", home, filesystem))
        yield stores[0]
    finally:
        server.shutdown()
        thread.join(10)
        server.server_close()


@dataclass(frozen=True)
class Azurite:
    """A running emulator of Azure Blob Storage, with one account."""

    url: str
    """The account's URL."""
    key: str = field(repr=False)

    ACCOUNT = "tests"

    @property
    def connection(self) -> str:
        """The connection string."""
        scheme = self.url.partition(":")[0]
        account = f"AccountName={self.ACCOUNT};AccountKey={self.key};BlobEndpoint={self.url};"
        return f"DefaultEndpointsProtocol={scheme};{account}"

    def shared_access_signature(self, container: str, permission: str = "rcdw") -> str:
        """Return a one-hour SAS for a container; without list permission, as in Azure's backup docs."""
        from azure.storage.blob import generate_container_sas

        expiry = datetime.now(UTC) + timedelta(hours=1)
        return generate_container_sas(
            self.ACCOUNT, container, account_key=self.key, permission=permission, expiry=expiry
        )


@contextmanager
def azurite(directory: Path, identity: Identity | None = None) -> Iterator[Azurite]:
    """Run Azurite, if it is installed on PATH or in .azurite/ (scripts/setup azurite).

    Args:
        directory: Its working directory.
        identity: A server identity; if given, Azurite serves HTTPS and accepts managed identity tokens.
    """
    local_install = ROOT / ".azurite" / "node_modules" / ".bin" / "azurite-blob"
    program = shutil.which("azurite-blob") or (str(local_install) if local_install.exists() else None)
    if program is None or shutil.which("node") is None:
        pytest.skip("azurite is not on this machine")
    (port,) = reserved_ports(1)
    key = base64.b64encode(secrets.token_bytes(64)).decode()
    options = ["--blobHost", "127.0.0.1", "--blobPort", str(port), "--inMemoryPersistence"]
    options += ["--skipApiVersionCheck", "--disableTelemetry", "--silent"]
    if identity:
        options += ["--cert", identity.certificate_file, "--key", identity.key_file, "--oauth", "basic"]
    process = subprocess.Popen(
        [program, *options],
        env={**os.environ, "AZURITE_ACCOUNTS": f"{Azurite.ACCOUNT}:{key}"},
        cwd=directory,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )
    try:
        until(lambda: _is_listening(port), 60, "a response from Azurite")
        yield Azurite(f"http{'s' if identity else ''}://127.0.0.1:{port}/{Azurite.ACCOUNT}", key)
    finally:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait(10)


@contextmanager
def azure(home: Path) -> Iterator[ObjectStore]:
    """Run Azurite, with its address where fsspec's driver looks for it."""
    pytest.importorskip("adlfs", reason="scripts/setup object-store was not run")
    import adlfs

    with azurite(home.parent) as running:
        (home / ".config" / "fsspec").mkdir(parents=True)
        (home / ".config" / "fsspec" / "azure.json").write_text(
            json.dumps({"abfs": {"connection_string": running.connection}})
        )
        filesystem = adlfs.AzureBlobFileSystem(connection_string=running.connection, skip_instance_cache=True)
        filesystem.mkdir(BUCKET)
        yield ObjectStore(f"abfs://{BUCKET}", home, filesystem)


def _is_listening(port: int) -> bool:
    import socket

    try:
        socket.create_connection(("127.0.0.1", port), 1).close()
    except OSError:
        return False
    return True
