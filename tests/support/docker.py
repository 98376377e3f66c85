"""A private Docker engine with Compose v2, from ``scripts/setup docker``.

Its base images use a local package mirror, so that ``docker build`` works as the manual prints it.
"""

from __future__ import annotations

import fcntl
import tempfile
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

PROGRAMS = CACHE.with_name("docker")
HOST_ADDRESS = "172.17.0.1"
"""The engine's end of its default network."""
_MIRROR = f"http://{HOST_ADDRESS}:3142"
_SETUP = f"""
mkdir "$HOME/data"
mount --bind "$1/data" "$HOME/data"
echo "nameserver 127.0.0.1" >/run/resolv.conf
mount --bind /run/resolv.conf /etc/resolv.conf
python3 -m http.server --directory "$1/mirror" 3142 >/dev/null 2>&1 &
echo '{{}}' >"$HOME/daemon.json"
# With a relative parent, the containers stay in the cgroups of the tests.
dockerd --config-file "$HOME/daemon.json" --host "$DOCKER_HOST" --data-root "$HOME/data" \\
    --exec-root /run/engine --pidfile /run/engine.pid --cgroup-parent mhsm-tests \\
    --bip {HOST_ADDRESS}/16 --dns {HOST_ADDRESS} >"$1/dockerd.log" 2>&1 &
"""
_BASE_IMAGE = f"""
FROM {{imported}}
RUN rm -f /etc/apt/sources.list.d/* && echo "deb [trusted=yes] {_MIRROR}/debs ./" >/etc/apt/sources.list
ENV PIP_NO_INDEX=1 PIP_FIND_LINKS={_MIRROR}/wheels/ PIP_TRUSTED_HOST={HOST_ADDRESS}
ENV PIP_BREAK_SYSTEM_PACKAGES=1
"""


class Docker(Engine):
    compose_command = ("docker", "compose", "--progress=quiet")

    def build(self, name: str, dockerfile: Path, context: Path) -> None:
        self.run("docker", "build", "--file", dockerfile, "--tag", name, context, seconds=BUILD_SECONDS)


@contextmanager
def running_engine(images: Images) -> Iterator[Docker]:
    """Start the engine, and build ``images`` in it. It retains images and layers for the next run."""
    assert (PROGRAMS / "mirror").exists(), "run scripts/setup docker"
    (PROGRAMS / "data").mkdir(exist_ok=True)
    with (PROGRAMS / "lock").open("w") as lock, tempfile.TemporaryDirectory(dir=SHORT_PATH) as name:
        fcntl.flock(lock, fcntl.LOCK_EX)
        home = Path(name)
        (home / "cli-plugins").symlink_to(PROGRAMS / "usr/libexec/docker/cli-plugins")
        variables = {
            "PATH": f"{PROGRAMS}/usr/bin:{PROGRAMS}/usr/sbin:{SYSTEM_PATH}",
            "HOME": name,
            "DOCKER_CONFIG": name,
            "DOCKER_HOST": f"unix://{name}/docker.sock",
        }
        with namespaces(_SETUP, variables, str(PROGRAMS)) as holder_id:
            engine = Docker(holder_id, variables)
            engine.await_socket()
            engine.remove_all()  # of an interrupted run
            for image, archive in BASE_IMAGES.items():
                imported = archive.replace(".", "-")
                if not engine.docker("images", "--quiet", imported):
                    engine.docker("import", f"--change=ENV PATH={SYSTEM_PATH}", CACHE / archive, imported)
                    (home / "base").mkdir(exist_ok=True)
                    (home / "base/Dockerfile").write_text(_BASE_IMAGE.format(imported=imported))
                    engine.build(image, home / "base/Dockerfile", home / "base")
            for image, (dockerfile, context) in images.items():
                engine.build(image, dockerfile, context)
            engine.docker("image", "prune", "--force")
            try:
                yield engine
            finally:
                engine.remove_all()
