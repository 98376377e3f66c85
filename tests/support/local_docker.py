"""Stands in for the Docker client of Testcontainers, and runs the image's command as a local process.

The process listens on 127.0.0.2, which the pool treats like any address that other machines can reach.
Paths and ports of the container are mapped to a directory and to free ports.
"""

from __future__ import annotations

import io
import os
import subprocess
import sys
import tarfile
from pathlib import Path
from types import SimpleNamespace

from testcontainers.core.config import ConnectionMode

from hsm_pool.node.process_control.processes import with_parent_death_signal
from tests.support.reserved_ports import reserved_ports

ADDRESS = "127.0.0.2"


class LocalContainer:
    """The methods of ``docker.models.containers.Container`` that Testcontainers calls."""

    id = short_id = "local"

    def __init__(self, root: Path, environment: dict[str, str], ports: dict[str, None]) -> None:
        self.root = root
        self.ports = dict(zip(map(int, ports), reserved_ports(len(ports)), strict=True))
        self.variables = {
            **os.environ,
            **environment,
            "MHSM_DATA_DIR": str(root / "pool"),
            "MHSM_EXPORT_CA": str(root / "certs"),
            "MHSM_LISTEN": ADDRESS,
            "MHSM_PORT": str(self.ports[8443]),
            "MHSM_GRPC_PORT": str(self.ports[8451]),
            "MHSM_PROXY_PORT": str(self.ports[8080]),
        }
        if "MHSM_SEED_FILE" in environment:
            self.variables["MHSM_SEED_FILE"] = f"{root}{environment['MHSM_SEED_FILE']}"

    def start(self) -> None:
        with (self.root / "log").open("wb") as log:
            command = with_parent_death_signal([sys.executable, "-m", "hsm_pool.cli.container"])
            self.process = subprocess.Popen(command, env=self.variables, stdout=log, stderr=log)

    @property
    def status(self) -> str:
        return "running" if self.process.poll() is None else "exited"

    def reload(self) -> None:
        pass

    def logs(self, **_streams: bool) -> bytes:
        return (self.root / "log").read_bytes()

    def exec_run(self, command: list[str], *, demux: bool) -> tuple[int, tuple[bytes | None, bytes | None]]:
        assert demux
        program = Path(sys.executable).with_name(command[0])
        done = subprocess.run([program, *command[1:]], env=self.variables, capture_output=True, check=False)
        return done.returncode, (done.stdout or None, done.stderr or None)

    def put_archive(self, path: str, data: bytes) -> bool:
        with tarfile.open(fileobj=io.BytesIO(data)) as archive:
            for member in archive:
                Path(f"{self.root}{path}{member.name}").write_bytes(archive.extractfile(member).read())
        return True

    def get_archive(self, path: str) -> tuple[list[bytes], dict[str, str]]:
        content = io.BytesIO()
        with tarfile.open(fileobj=content, mode="w") as archive:
            archive.add(f"{self.root}{path}", Path(path).name)
        return [content.getvalue()], {}

    def remove(self, **_options: bool) -> None:
        self.process.kill()
        self.process.wait()


class LocalDocker:
    """The methods of ``testcontainers.core.docker_client.DockerClient`` for one container in ``root``."""

    client = SimpleNamespace(close=lambda: None)

    def __init__(self, root: Path) -> None:
        self._root = root

    def create(self, _image: str, *, environment: dict[str, str], ports: dict[str, None], **_: object):
        self._container = LocalContainer(self._root, environment, ports)
        return self._container

    def start(self, container: LocalContainer) -> None:
        container.start()

    def get_connection_mode(self) -> ConnectionMode:
        return ConnectionMode.docker_host

    def host(self) -> str:
        return ADDRESS

    def port(self, _container_id: str, port: int) -> int:
        return self._container.ports[port]
