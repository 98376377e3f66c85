"""Builds images and runs containers with Podman, without an image registry. It needs root.

Images are built on the machine's network, from the base images of ``scripts/setup container``, and are cached
in .programs/container. Containers run in a separate engine that reads this cache. That engine has its own
storage and its own network, mount and PID namespaces, so it cannot reach the machine's network, and all its
processes end with it.

The engine's storage is in .programs/container too, because Podman rejects overlayfs. In a CI job's container,
/tmp is on overlayfs, but the checkout is a volume.
"""

from __future__ import annotations

import fcntl
import json
import os
import resource
import shutil
import ssl
import subprocess
import tempfile
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from hsm_pool.node.supervision.processes import with_parent_death_signal
from tests.support.running_pool import ROOT

CACHE = ROOT / ".programs" / "container"
COMMAND_SECONDS = 300
_BUILD_SECONDS = 800
_SHORT_PATH = "/tmp"  # noqa: S108 - Podman limits the length of its paths, and TMPDIR may be long
_BASE_IMAGES = {"debian:bookworm-slim": "debian.tar", "python:3.12-slim": "python.tar"}
_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_BUILD_CA_FILE = "/run/build-ca.crt"
_HEALTH_INTERVAL_SECONDS = 2
_NAMESPACE_SETUP = """
set -e
ip link set lo up
mount -t tmpfs none /run
mount -t tmpfs none /var/lib/containers
mkdir "$HOME/storage"
mount --bind "$1" "$HOME/storage"
echo ready
read -r _
"""


def _configure(directory: Path, storage: Path, read_only_stores: list[str]) -> dict[str, str]:
    """Write Podman's configuration to ``directory``, and return the variables that select it."""
    # Podman's default limits can exceed the machine's hard limits.
    files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    settings = {
        "CONTAINERS_CONF": f"""
            [containers]
            default_ulimits = ["nofile={files}:{files}", "nproc=4096:4096"]
            log_driver = "k8s-file"
            [engine]
            runtime = "runc"  # crun does not support hybrid cgroups
            cgroup_manager = "cgroupfs"
            events_logger = "file"
            lock_type = "file"
            compat_api_enforce_docker_hub = false
            static_dir = "{directory}/storage/libpod"  # where Podman's cleanup process looks for it
            tmp_dir = "{directory}/state"
            volume_path = "{directory}/volumes"
            [network]
            network_backend = "netavark"
            network_config_dir = "{directory}/networks"
        """,
        "CONTAINERS_STORAGE_CONF": f"""
            [storage]
            driver = "overlay"
            graphroot = "{storage}"
            runroot = "{directory}/run"
            [storage.options]
            additionalimagestores = {json.dumps(read_only_stores)}
        """,
        "CONTAINERS_REGISTRIES_CONF": "unqualified-search-registries = []",
    }
    for name, content in settings.items():
        (directory / name).write_text(content)
    return {"PATH": _PATH, "HOME": str(directory)} | {name: str(directory / name) for name in settings}


def build(images: Mapping[str, tuple[Path, Path]]) -> None:
    """Build images into the cache. ``images`` maps each name to a Dockerfile and a build context."""
    with tempfile.TemporaryDirectory(prefix="podman-", dir=_SHORT_PATH) as directory:
        variables = {name: value for name, value in os.environ.items() if name.lower().endswith("_proxy")}
        variables |= _configure(Path(directory), CACHE / "images", [])

        def podman(*arguments: str | Path, check: bool = True) -> bool:
            command = ["unshare", "--mount", "podman", *arguments]
            result = subprocess.run(command, env=variables, timeout=_BUILD_SECONDS, check=check)
            return result.returncode == 0

        # pip uses the machine's package index and CAs.
        pip = [f"--change=ENV PIP_CERT={_BUILD_CA_FILE}"]
        if index := os.environ.get("PIP_INDEX_URL"):
            pip.append(f"--change=ENV PIP_INDEX_URL={index}")
        for name, archive in _BASE_IMAGES.items():
            if not podman("image", "exists", name, check=False):
                system_pip = "--change=ENV PIP_BREAK_SYSTEM_PACKAGES=1"  # as in Python's image
                podman("import", f"--change=ENV PATH={_PATH}", *pip, system_pip, CACHE / archive, name)
        options = ["--format=docker", "--pull=never", "--network=host", "--force-rm"]
        options.append(f"--volume={ssl.get_default_verify_paths().cafile}:{_BUILD_CA_FILE}:ro")
        for name, (dockerfile, context) in images.items():
            podman("build", *options, "--file", dockerfile, "--tag", name, context)
        podman("image", "prune", "--force")


class Engine:
    """Runs commands in the engine's namespaces, where ``DOCKER_HOST`` names its Docker-compatible socket."""

    def __init__(self, holder_id: int, variables: Mapping[str, str]) -> None:
        namespaces = f"/proc/{holder_id}/ns"
        self._enter = ["nsenter", f"--net={namespaces}/net", f"--mount={namespaces}/mnt"]
        self._enter.append(f"--pid={namespaces}/pid_for_children")
        self._variables = variables

    def run(
        self, *command: str | Path, variables: Mapping[str, str] | None = None, check: bool = True
    ) -> subprocess.CompletedProcess[str]:
        """Run a program on the engine's host, where published ports are reachable."""
        result = subprocess.run(
            [*self._enter, *command],
            env={**self._variables, **(variables or {})},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=COMMAND_SECONDS,
            check=False,
        )
        assert not check or result.returncode == 0, result.stdout + result.stderr
        return result

    def start(self, *command: str | Path) -> subprocess.Popen[bytes]:
        """Start a program on the engine's host. It ends with the engine at the latest."""
        return subprocess.Popen([*self._enter, *command], env=self._variables, stdin=subprocess.DEVNULL)

    def prefix(self, directory: Path) -> list[str]:
        """Return a command prefix that runs a program on the engine's host, in ``directory``."""
        return [*self._enter, "env", f"--chdir={directory}"]

    def podman(self, *arguments: str | Path) -> str:
        """Run Podman, and return its standard output."""
        return self.run("podman", *arguments).stdout.strip()

    def compose(
        self, *arguments: str | Path, variables: Mapping[str, str] | None = None, check: bool = True
    ) -> subprocess.CompletedProcess[str]:
        """Run Compose. Its command ``run`` calls the program ``docker``, for which Podman stands in."""
        with tempfile.TemporaryDirectory(dir=self._variables["HOME"]) as programs:
            Path(programs, "docker").symlink_to(shutil.which("podman", path=_PATH))
            variables = {"PATH": f"{programs}:{_PATH}", **(variables or {})}
            return self.run("docker-compose", *arguments, variables=variables, check=check)

    def log(self, container: str) -> str:
        """Return a container's standard output and standard error."""
        result = self.run("podman", "logs", container)
        return result.stdout + result.stderr

    @contextmanager
    def health_checks(self) -> Iterator[None]:
        """Run the health checks of starting containers periodically. Podman leaves this to systemd."""
        done = threading.Event()

        def check_until_done() -> None:
            while not done.wait(_HEALTH_INTERVAL_SECONDS):
                listed = self.run("podman", "ps", "--quiet", "--filter=health=starting", check=False)
                for container in listed.stdout.split():
                    self.run("podman", "healthcheck", "run", container, check=False)

        thread = threading.Thread(target=check_until_done)
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()

    def remove_all(self) -> None:
        """Remove all containers and volumes."""
        self.podman("rm", "--all", "--force", "--time=0")
        self.podman("volume", "rm", "--all")


@contextmanager
def running_engine(images: Mapping[str, tuple[Path, Path]]) -> Iterator[Engine]:
    """Build ``images`` as :func:`build` does, and start an engine that can run them."""
    assert all((CACHE / name).exists() for name in _BASE_IMAGES.values()), "run scripts/setup container"
    with (
        (CACHE / "lock").open("w") as lock,
        tempfile.TemporaryDirectory(prefix="podman-", dir=_SHORT_PATH) as name,
        tempfile.TemporaryDirectory(prefix="storage-", dir=CACHE) as storage,
    ):
        fcntl.flock(lock, fcntl.LOCK_EX)  # another build would prune the images that this engine uses
        build(images)
        directory = Path(name)
        variables = _configure(directory, directory / "storage", [str(CACHE / "images")])
        variables["DOCKER_HOST"] = f"unix://{directory}/docker.sock"
        Path("/var/lib/containers").mkdir(exist_ok=True)
        unshare = ["unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
        with subprocess.Popen(  # the namespaces end when its standard input is closed
            with_parent_death_signal(
                [*unshare, "catatonit", "--", "sh", "-c", _NAMESPACE_SETUP, "sh", storage]
            ),
            env=variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        ) as holder:
            assert holder.stdout.readline() == b"ready\n"
            engine = Engine(holder.pid, variables)
            service = 'podman system service --time=0 "$DOCKER_HOST" >"$HOME/service.log" 2>&1 &'
            engine.run("sh", "-c", service)
            ping = ["--unix-socket", f"{directory}/docker.sock", "http://localhost/_ping"]
            engine.run("curl", "--fail", "--retry", "60", "--retry-delay", "1", "--retry-all-errors", *ping)
            yield engine
