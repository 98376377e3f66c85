"""A machine that has only loopback, on which the tests are a user without root or capabilities."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

USER = 4242
MHSM = (sys.executable, "-m", "hsm_pool.cli")
TOKEN = """
token() {
    url="$IDENTITY_ENDPOINT?api-version=2019-08-01&resource=$1"
    curl -sSf -H "X-IDENTITY-HEADER: $IDENTITY_HEADER" "$url" | sed -E 's/.*"access_token": ?"([^"]*)".*/\\1/'
}
"""
"""A shell function that gets a token from the managed identity endpoint."""
_UNSHARE = ("unshare", f"--map-user={USER}", f"--map-group={USER}", "--keep-caps", "--net", "--mount")


@contextmanager
def unprivileged_machine(setup: str = "true", *, as_root: bool = False) -> Iterator[list[str]]:
    """Yield the arguments that run a command on the machine. ``setup`` is a script that runs with privileges.

    The user owns the files of the user who runs the tests, so the repository may be anywhere.
    With ``as_root``, which needs root, there is no user namespace, and commands stay privileged.
    """
    unshare = ("unshare", "--net", "--mount") if as_root else _UNSHARE
    user = () if as_root else ("--user", "--preserve-credentials")
    if subprocess.run([*unshare, "true"], capture_output=True, check=False).returncode:
        pytest.skip("this machine forbids user namespaces")
    with subprocess.Popen(
        [*unshare, "sh", "-ec", f"ip link set lo up\n{setup}\necho ready; exec cat"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env={"PATH": f"{os.environ['PATH']}:/usr/sbin:/sbin"},
    ) as keeper:
        assert keeper.stdout.readline() == b"ready\n"
        yield ["nsenter", f"--target={keeper.pid}", *user, "--net", "--mount"]


class Machine:
    """Runs commands next to a pool, on a machine that has no other network than loopback."""

    def __init__(self, enter: list[str], directory: Path) -> None:
        self.enter, self.temporary = enter, directory / "tmp"
        self.temporary.mkdir()
        self.variables = {
            "PATH": f"{os.environ['PATH']}:/usr/sbin:/sbin",
            "HOME": str(directory),
            "TMPDIR": str(self.temporary),
            "MHSM_DATA_DIR": str(directory / "pool"),
        }

    def run(self, *command, code=0, **options):
        options = {"timeout": 150, **options, "env": self.variables, "capture_output": True, "text": True}
        ended = subprocess.run([*self.enter, *command], check=False, **options)
        assert ended.returncode == code, ended.stdout + ended.stderr
        return ended

    def isolated(self, *arguments, **options):
        return self.run(*MHSM, "run", "--isolate", *arguments, **options)

    @contextmanager
    def started(self, *command, **options):
        options |= {"env": self.variables, "stdout": subprocess.PIPE, "text": True}
        with subprocess.Popen([*self.enter, *command], **options) as process:
            try:
                yield process
            finally:
                process.kill()
