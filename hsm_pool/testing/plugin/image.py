"""Implements ``mhsm_image``: runs the simulator in a container that shares no directory with the host."""

from __future__ import annotations

import hashlib
import json
import os
import re
import secrets
import shlex
import shutil
import socket
import subprocess
import tempfile
from contextlib import closing
from pathlib import Path
from typing import Any, Final

from . import SimulatorError, host_files
from .channel import PROTOCOL
from .launcher import Launcher

_COMMAND_SECONDS: Final = 120
_PORT_GROUPS: Final = [[first, first + 1, first + 2] for first in range(9000, 9012, 3)]
"""Each run needs three ports. Concurrent runs share a container of reusable pools."""
_KEEP_POOLS: Final = "while sleep 30; ls -d /tmp/mhsm-reuse-*/* || ! flock -n /data true; do :; done"
"""Keeps that container running while it has a pool, or while a server holds a shared lock on /data."""
_INHERITED: Final = re.compile(
    r"MHSM_(START_TIMEOUT|DISABLE_HARDENING)"
    r"|\w*JAVA_(TOOL_)?OPTIONS|(AZURE|ARM)_(SUBSCRIPTION_ID|KEYVAULT_URL|MANAGEDHSM_URL)"
    r"|(?i:(https?|all|no)_proxy)|MHSM_(GATEWAY_URL|OUTER_(NO_)?PROXY)"
)
"""The variables that affect the pool's start, or the variables that it returns."""
_HTTPS_PROXIES: Final = ("HTTPS_PROXY", "ALL_PROXY", "MHSM_OUTER_PROXY")
_LOOPBACK_URL: Final = re.compile(r"(.*[/@])?(localhost|127\.[0-9.]+|\[::1\])(:[0-9]+)?/?")
_PORT: Final = re.compile(r"(127\.0\.0\.1:|localhost:|https\.proxyPort=)([0-9]+)")
_ENGINES: Final = {
    "docker": ("winget install Docker.DockerDesktop", "docker desktop start"),
    "podman": ('brew install podman" or "apt install podman', "podman machine start"),
}


class ImageLauncher(Launcher):
    """Runs the server in a container that ends with it, or else in one that keeps reusable pools."""

    is_local = False

    def __init__(self, image: str, options: dict[str, Any]) -> None:
        super().__init__([])
        for pattern in options["allowed_hosts"]:
            if re.match(r"localhost(:|$)|127\.", pattern.lower()):
                raise SimulatorError(
                    f"with mhsm_image, the allowed host {pattern} would be the container itself. Remove it, "
                    "and connect to localhost or 127.0.0.1, which bypass the proxy"
                )
        self._groups = _PORT_GROUPS[:1]
        self._ports: dict[str, str] = {}
        self._pool_path: re.Pattern[str] | None = None
        image_id = self._find(image)
        variables = [self._pass_variable(name) for name in self.environment if _INHERITED.fullmatch(name)]
        if options["reuse"]:
            self._groups = _PORT_GROUPS
            owner = json.dumps([image_id, os.environ.get("HOME"), os.environ.get("PYTEST_XDIST_WORKER")])
            self._name = f"mhsm-reuse-{hashlib.sha256(owner.encode()).hexdigest()[:16]}"
            created = self._call(*self._run_arguments(), "--detach", image_id, "sh", "-c", _KEEP_POOLS)
            if created.returncode and self._call("start", self._name).returncode:
                raise SimulatorError(f"the container {self._name} did not start: {created.stderr}")
            arguments = ["exec", "--interactive", *variables, self._name, "flock", "-s", "-o", "/data"]
        else:
            self._name = f"mhsm-pytest-{secrets.token_hex(8)}"
            arguments = [*self._run_arguments(), "--interactive", *variables, image_id]
        self.command = [self._engine, *arguments, "mhsm", "pytest-server"]
        self._files = tempfile.TemporaryDirectory(prefix="mhsm-image-", ignore_cleanup_errors=True)

    def _pass_variable(self, name: str) -> str:
        """Return the engine's option for a variable. A proxy on this machine's loopback is not reachable."""
        value = self.environment[name]
        is_gateway = value == self.environment.get("MHSM_GATEWAY_URL")  # the server must recognize it
        if name.upper() in _HTTPS_PROXIES and _LOOPBACK_URL.fullmatch(value) and not is_gateway:
            return f"--env={name}="
        return f"--env={name}"

    def _find(self, image: str) -> str:
        """Select the first engine that has the image, and return the image's id."""
        problems = []
        for name, (install, start) in _ENGINES.items():
            self._engine = shutil.which(name) or ""
            self.remedy = (
                f'Run "{name} build --file deploy/Dockerfile --tag {image} ." in the source tree of this '
                f'plugin, or "{name} pull {image}" if a registry has the image'
            )
            if not self._engine:
                problems.append(f'{name} is not on the PATH. Install it, such as with "{install}"')
            elif (found := self._call("image", "inspect", "--", image)).returncode == 0:
                description = json.loads(found.stdout)[0]
                if (description["Config"].get("Labels") or {}).get("mhsm.pytest-protocol") == str(PROTOCOL):
                    return str(description["Id"])
                problems.append(f"{name}'s image is too old or too new for this plugin. {self.remedy}")
            elif (status := self._call("ps")).returncode:
                problems.append(f'{name} failed. Start it, such as with "{start}": {status.stderr.strip()}')
            else:
                problems.append(f"{name} does not have the image. {self.remedy}")
        raise SimulatorError(
            "\n".join([f"mhsm_image needs Docker or Podman, with the image {image}", *problems])
        )

    def _run_arguments(self) -> list[str]:
        ports = [f"--publish=127.0.0.1::{port}" for group in self._groups for port in group]
        # A log would store the server's responses, which contain secrets.
        options = ["--rm", "--cap-drop=all", "--no-healthcheck", "--log-driver=none"]
        return ["run", f"--name={self._name}", *options, *ports]

    def pool_started(self, session: Any) -> None:
        session.inherit_trust(host_files.read_trust(self.environment))
        pool = session.publish(self._groups)
        listing = self._call("port", self._name).stdout
        host_ports = dict(re.findall(r"([0-9]{1,5})/tcp -> 127\.0\.0\.1:([0-9]+)", listing))
        for container_port, pool_port in pool["ports"].items():
            self._ports[str(pool_port)] = host_ports.get(str(container_port), "0")
            _check_reachable(int(self._ports[str(pool_port)]))
        self._pool_path = re.compile(rf"(=?){re.escape(pool['directory'])}/?([\w./-]*)")
        for name, content in pool["files"].items():
            file = Path(self.localize(name))
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(content)

    def localize(self, text: str) -> str:
        if self._pool_path is None:
            return text
        text = _PORT.sub(lambda found: found[1] + self._ports.get(found[2], found[2]), text)
        return self._pool_path.sub(self._local_path, text)

    def _local_path(self, found: re.Match[str]) -> str:
        path = str(Path(self._files.name, found[2]))
        if found[1]:  # a Java option
            return f"={shlex.quote(path)}"
        return path

    def close(self) -> None:
        self._files.cleanup()
        if self.command[1] == "run":
            self._call("rm", "--force", self._name)  # it remains only if the server did not exit

    def _call(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        try:
            return subprocess.run(
                [self._engine, *arguments],
                env=self.environment,
                capture_output=True,
                encoding="utf-8",
                errors="replace",
                timeout=_COMMAND_SECONDS,
                check=False,
            )
        except (OSError, subprocess.TimeoutExpired) as error:
            return subprocess.CompletedProcess(arguments, returncode=1, stdout="", stderr=str(error))


def _check_reachable(port: int) -> None:
    with closing(socket.SocketType()) as probe:  # pytest-socket replaces socket.socket
        probe.settimeout(_COMMAND_SECONDS)
        if probe.connect_ex(("127.0.0.1", port)):
            raise SimulatorError(
                "the container's ports are not reachable at 127.0.0.1. Use an engine on this machine, "
                "or install mhsm and remove the option mhsm_image"
            )
