"""What an operator does with etcd's own tools, to the members that a pool's settings describe."""

from __future__ import annotations

import shutil
import subprocess
from contextlib import contextmanager
from pathlib import Path

from hsm_pool.node.etcd import store_member
from tests.support.running_pool import ROOT, until

ETCDCTL = ROOT / ".programs/etcdctl/usr/bin/etcdctl"


def etcdctl(member, *words):
    tls = member.client_identity
    options = {"endpoints": member.client_url, "cacert": tls.ca_file}
    options |= {"cert": tls.certificate_file, "key": tls.key_file}
    command = [ETCDCTL, *(f"--{name}={value}" for name, value in options.items()), *map(str, words)]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


def retry(member, *words):
    """Return the output of the first attempt that succeeds."""
    attempts = []

    def succeeds():
        attempts.append(etcdctl(member, *words))
        return attempts[-1].returncode == 0

    until(succeeds, 60, lambda: str(attempts[-1]))
    return attempts[-1].stdout


def member_ids(member):
    """Return the IDs by peer URL."""
    lines = retry(member, "member", "list").splitlines()
    return {fields[3]: fields[0] for fields in (line.split(", ") for line in lines)}


@contextmanager
def new_store(member):
    """Let the block replace a stopped member's data. The new files get the old ones' owner."""
    store = Path(member.data_directory)
    owner = store.stat()
    yield store
    subprocess.run(["chown", "-R", f"{owner.st_uid}:{owner.st_gid}", store], check=True)


def copy_store(source, member):
    with new_store(member) as store:
        shutil.rmtree(store)
        subprocess.run(["cp", "-a", "--sparse=always", source, store], check=True)


def restore(snapshot, member, *, with_cluster_flags):
    flags = [
        f"--name={member.name}",
        f"--initial-cluster={member.initial_cluster}",
        f"--initial-cluster-token={member.cluster_token}",
        f"--initial-advertise-peer-urls={member.peer_url}",
    ]
    with new_store(member) as store:
        shutil.rmtree(store)
        words = [
            "snapshot",
            "restore",
            snapshot,
            f"--data-dir={store}",
            *(flags if with_cluster_flags else ()),
        ]
        done = etcdctl(member, *words)
        assert done.returncode == 0, done.stderr


@contextmanager
def running(member, *flags):
    """Run a member without its node agent until it responds, and kill it after the block."""
    command = [*store_member.command(member, joining=False), *flags]
    with new_store(member), subprocess.Popen(command, stderr=subprocess.DEVNULL) as process:
        try:
            member_ids(member)
            yield
        finally:
            process.kill()


def force_new_cluster(member):
    with running(member, "--force-new-cluster"):
        pass
