"""A private Podman engine.

Images are built on the machine's network, and are cached in .programs/container. Containers run in a separate
engine that reads this cache.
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
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.container_engine import (
    BASE_IMAGES,
    BUILD_SECONDS,
    CACHE,
    SHORT_PATH,
    SYSTEM_PATH,
    Engine,
    Images,
    namespaces,
)

_BUILD_CA_FILE = "/run/build-ca.crt"
_HEALTH_INTERVAL_SECONDS = 2
_NAMESPACE_SETUP = """
mount -t tmpfs none /var/lib/containers
mkdir "$HOME/storage"
mount --bind "$1" "$HOME/storage"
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
    return {"PATH": SYSTEM_PATH, "HOME": str(directory)} | {name: str(directory / name) for name in settings}


def build(images: Images) -> None:
    """Build images into the cache."""
    with tempfile.TemporaryDirectory(prefix="podman-", dir=SHORT_PATH) as directory:
        variables = {name: value for name, value in os.environ.items() if name.lower().endswith("_proxy")}
        variables |= _configure(Path(directory), CACHE / "images", [])

        def podman(*arguments: str | Path, check: bool = True) -> bool:
            command = ["unshare", "--mount", "podman", *arguments]
            result = subprocess.run(command, env=variables, timeout=BUILD_SECONDS, check=check)
            return result.returncode == 0

        # pip uses the machine's package index and CAs.
        pip = [f"--change=ENV PIP_CERT={_BUILD_CA_FILE}"]
        if index := os.environ.get("PIP_INDEX_URL"):
            pip.append(f"--change=ENV PIP_INDEX_URL={index}")
        for name, archive in BASE_IMAGES.items():
            if not podman("image", "exists", name, check=False):
                system_pip = "--change=ENV PIP_BREAK_SYSTEM_PACKAGES=1"  # as in Python's image
                podman("import", f"--change=ENV PATH={SYSTEM_PATH}", *pip, system_pip, CACHE / archive, name)
        options = ["--format=docker", "--pull=never", "--network=host", "--force-rm"]
        options.append(f"--volume={ssl.get_default_verify_paths().cafile}:{_BUILD_CA_FILE}:ro")
        for name, (dockerfile, context) in images.items():
            podman("build", *options, "--file", dockerfile, "--tag", name, context)
        podman("image", "prune", "--force")


class Podman(Engine):
    compose_command = ("docker-compose",)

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
        self.docker("rm", "--all", "--force", "--time=0")
        self.docker("volume", "rm", "--all")


@contextmanager
def running_engine(images: Images) -> Iterator[Engine]:
    """Build ``images`` as :func:`build` does, and start an engine that can run them."""
    assert all((CACHE / name).exists() for name in BASE_IMAGES.values()), "run scripts/setup container"
    with (
        (CACHE / "lock").open("w") as lock,
        tempfile.TemporaryDirectory(prefix="podman-", dir=SHORT_PATH) as name,
        tempfile.TemporaryDirectory(prefix="storage-", dir=CACHE) as storage,
    ):
        fcntl.flock(lock, fcntl.LOCK_EX)  # another build would prune the images that this engine uses
        build(images)
        directory = Path(name)
        variables = _configure(directory, directory / "storage", [str(CACHE / "images")])
        variables["DOCKER_HOST"] = f"unix://{directory}/docker.sock"
        Path("/var/lib/containers").mkdir(exist_ok=True)
        (directory / "bin").mkdir()
        (directory / "bin/docker").symlink_to(shutil.which("podman", path=SYSTEM_PATH))
        variables["PATH"] = f"{directory}/bin:{SYSTEM_PATH}"
        with namespaces(_NAMESPACE_SETUP, variables, storage) as holder_id:
            engine = Podman(holder_id, variables)
            engine.run(
                "sh", "-c", 'podman system service --time=0 "$DOCKER_HOST" >"$HOME/service.log" 2>&1 &'
            )
            engine.await_socket()
            yield engine
