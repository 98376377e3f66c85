"""What the tests' private Docker and Podman engines share. Both need root, and no image registry.

Each engine has its own storage and its own network, mount and PID namespaces, so it cannot reach the
machine's network, and all its processes end with it. The storage is in .programs, because it cannot be on
overlayfs. In a CI job's container, /tmp is on overlayfs, but the checkout is a volume.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from hsm_pool.client.waiting import wait_until
from hsm_pool.node.process_control.processes import with_parent_death_signal
from tests.support.running_pool import ROOT

CACHE = ROOT / ".programs" / "container"
COMMAND_SECONDS = 300
BUILD_SECONDS = 800
SHORT_PATH = "/tmp"  # noqa: S108 - the engines limit the length of their paths, and TMPDIR may be long
SYSTEM_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
BASE_IMAGES = {
    "debian:trixie-slim": "debian-trixie.tar",
    "debian:bookworm-slim": "debian-bookworm.tar",
    "python:3.12-slim": "python-trixie.tar",
}
"""The archives of ``scripts/setup container`` that replace the Dockerfiles' base images."""

Images = Mapping[str, tuple[Path, Path]]
"""The Dockerfile and the build context of each image, by its name."""


@contextmanager
def namespaces(setup: str, variables: Mapping[str, str], *arguments: str) -> Iterator[int]:
    """Run a script in new namespaces, and yield the id of the process that holds them."""
    unshare = ["unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
    script = f"ip link set lo up\nmount -t tmpfs none /run\n{setup}\necho ready\nread -r _"
    with subprocess.Popen(  # the namespaces end when its standard input is closed
        with_parent_death_signal([*unshare, "catatonit", "--", "sh", "-ec", script, "sh", *arguments]),
        env=variables,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as holder:
        assert holder.stdout.readline() == b"ready\n"
        yield holder.pid


class Engine:
    """Runs commands in the engine's namespaces, where ``DOCKER_HOST`` names its socket.

    On their ``PATH``, ``docker`` is this engine's client.
    """

    compose_command: tuple[str, ...]

    def __init__(self, holder_id: int, variables: Mapping[str, str]) -> None:
        namespaces = f"/proc/{holder_id}/ns"
        self._enter = ["nsenter", f"--net={namespaces}/net", f"--mount={namespaces}/mnt"]
        self._enter.append(f"--pid={namespaces}/pid_for_children")
        self.variables = variables

    def run(
        self,
        *command: str | Path,
        variables: Mapping[str, str] | None = None,
        check: bool = True,
        seconds: float = COMMAND_SECONDS,
    ) -> subprocess.CompletedProcess[str]:
        """Run a program on the engine's host, where published ports are reachable."""
        result = subprocess.run(
            [*self._enter, *command],
            env={**self.variables, **(variables or {})},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=seconds,
            check=False,
        )
        assert not check or result.returncode == 0, result.stdout + result.stderr
        return result

    def start(self, *command: str | Path) -> subprocess.Popen[bytes]:
        """Start a program on the engine's host. It ends with the engine at the latest."""
        return subprocess.Popen([*self._enter, *command], env=self.variables, stdin=subprocess.DEVNULL)

    def prefix(self, directory: Path) -> list[str]:
        """Return a command prefix that runs a program on the engine's host, in ``directory``."""
        return [*self._enter, "env", f"--chdir={directory}"]

    def docker(self, *arguments: str | Path) -> str:
        """Run the engine's client, and return its standard output."""
        return self.run("docker", *arguments).stdout.strip()

    def compose(
        self, *arguments: str | Path, variables: Mapping[str, str] | None = None, check: bool = True
    ) -> subprocess.CompletedProcess[str]:
        return self.run(*self.compose_command, *arguments, variables=variables, check=check)

    def log(self, container: str) -> str:
        """Return a container's standard output and standard error."""
        result = self.run("docker", "logs", container)
        return result.stdout + result.stderr

    def await_socket(self) -> None:
        ping = [
            "--unix-socket",
            self.variables["DOCKER_HOST"].removeprefix("unix://"),
            "http://localhost/_ping",
        ]
        self.run("curl", "--fail", "--retry", "60", "--retry-delay", "1", "--retry-all-errors", *ping)

    def await_health(self, container: str) -> None:
        def is_healthy() -> bool:
            state = self.docker("inspect", "--format={{.State.Status}} {{.State.Health.Status}}", container)
            assert state.startswith("running"), self.log(container)
            return state == "running healthy"

        with self.health_checks():
            assert wait_until(is_healthy, COMMAND_SECONDS, 1), self.log(container)

    @contextmanager
    def health_checks(self) -> Iterator[None]:
        """Make sure that the health checks of starting containers run."""
        yield

    def remove_all(self) -> None:
        """Remove all containers and volumes."""
        if containers := self.docker("ps", "--all", "--quiet").split():
            self.run("docker", "kill", *containers, check=False)
            self.docker("rm", "--force", *containers)
        if volumes := self.docker("volume", "ls", "--quiet").split():
            self.docker("volume", "rm", *volumes)
