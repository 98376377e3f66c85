"""Boots the host's systemd in a container that has only a loopback network.

The container has the host's /usr and, at /opt/mhsm, this checkout. Both are read-only.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import sysconfig
import uuid
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from tests.support.running_pool import ROOT, until

PROJECT = "/opt/mhsm"
PYTHON = f"{PROJECT}/.venv/bin/python"
_CGROUPS = Path("/sys/fs/cgroup")
# With cgroup v1, systemd-nspawn mounts the container's controllers read-only, which disables TasksMax.
_INIT = (
    f"[ ! -d {_CGROUPS}/pids ] || mount -o remount,bind,rw {_CGROUPS}/pids; "
    "exec /usr/lib/systemd/systemd --unit=basic.target"
)


class Container:
    def __init__(self, root, init):
        self.root = root
        self._init = init

    def run(self, script, *, check=True):
        """Run a shell script as root, and return its output."""
        command = ["nsenter", "--all", f"--target={self._init}", "sh", "-ec", f"cd {PROJECT}; {script}"]
        environment = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin"}
        done = subprocess.run(
            command, env=environment, capture_output=True, text=True, timeout=600, check=False
        )
        assert not (check and done.returncode), done.stdout + done.stderr
        return done.stdout.strip()


def _create_root(root):
    """Create the container's own files, and return the mounts that complete them."""
    for name in ("usr", "etc/systemd/system", "var/lib", "var/tmp"):
        (root / name).mkdir(parents=True)
    for name in ("bin", "sbin", "lib", "lib64"):
        (root / name).symlink_to(f"usr/{name}")
    for name in ("os-release", "ld.so.cache"):
        shutil.copy(f"/etc/{name}", root / "etc")
    (root / "etc/machine-id").write_text(f"{uuid.uuid4().hex}\n")
    (root / "etc/hosts").write_text("127.0.0.1 localhost\n")
    mounts = ["/usr", f"{ROOT}:{PROJECT}", f"{sys.prefix}:{PROJECT}/.venv"]
    # These files contain the checkout's path, which ProtectHome may hide.
    for file in (*Path(sysconfig.get_path("purelib")).glob("*.pth"), Path(sys.prefix, "bin/mhsm")):
        copy = Path(shutil.copy(file, root.parent))
        copy.write_text(file.read_text().replace(str(ROOT), PROJECT))
        mounts.append(f"{copy}:{PROJECT}/.venv/{file.relative_to(sys.prefix)}")
    return mounts


def _own_cgroups():
    """Yield this process's cgroup in each hierarchy that the container's systemd writes to."""
    unified = "unified" if (_CGROUPS / "pids").is_dir() else ""
    hierarchies = {"pids": "pids", "name=systemd": "systemd", "": unified}
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if controllers in hierarchies:
            yield _CGROUPS / hierarchies[controllers] / path.lstrip("/")


def _remove_cgroup(cgroup):
    for directory, _, _ in os.walk(cgroup, topdown=False):
        Path(directory).rmdir()


@contextmanager
def booted(directory):
    root = directory / "root"
    log = directory / "console.log"
    name = f"mhsm-test-{uuid.uuid4().hex[:8]}"
    command = ["systemd-nspawn", f"--directory={root}", f"--machine={name}", "--private-network"]
    command += ["--register=no", "--link-journal=no", "--console=read-only", "--kill-signal=SIGKILL"]
    # The container's own filter must allow what the unit allows.
    landlock = "landlock_create_ruleset landlock_add_rule landlock_restrict_self"
    command += [f"--system-call-filter=@memlock memfd_secret {landlock}"]
    command += [f"--bind-ro={mount}" for mount in _create_root(root)]
    with ExitStack() as stack:
        if not Path("/run/systemd/system").is_dir():  # otherwise the host's systemd creates the cgroups
            command.append("--keep-unit")
            for cgroup in (own / name for own in _own_cgroups()):
                cgroup.mkdir()
                stack.callback(_remove_cgroup, cgroup)
                command = ["sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', cgroup, *command]
        output = stack.enter_context(log.open("w"))
        command = ["setpriv", "--pdeathsig=TERM", *command, "/bin/sh", "-ec", _INIT]
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
        stack.callback(process.wait, 60)
        stack.callback(process.terminate)

        def find_init():
            assert process.poll() is None, log.read_text()
            for child in Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split():
                with suppress(OSError):
                    if Path(f"/proc/{child}/comm").read_text() == "systemd\n":
                        return child
            return None

        container = Container(root, until(find_init, 60, log.read_text))
        until(
            lambda: container.run("systemctl is-active basic.target", check=False) == "active",
            60,
            log.read_text,
        )
        yield container
