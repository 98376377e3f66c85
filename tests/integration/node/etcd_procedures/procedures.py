"""The procedures. Each changes the members of a serving pool, and leaves the pool running."""

from __future__ import annotations

import shutil
import signal
from contextlib import ExitStack, contextmanager
from functools import partial

from hsm_pool.cli.common.exit_codes import UNREACHABLE
from hsm_pool.data_directory import node_settings
from hsm_pool.node.etcd import store_member
from tests.support import etcd_by_hand as by_hand
from tests.support.loopback_machines import ALL, copy


def member_of(site, index):
    return store_member.with_binary(node_settings.agent(site.directory(index), index)).store_member


@contextmanager
def stopped(site):
    """The whole pool stops, as etcd's manual says. A running leader would reject some of the data."""
    for directory in set(map(site.directory, ALL)):
        site.run(f"mhsm down --data-dir {directory}")
    yield
    if site.has_machines:  # without a second member, mhsm up would wait for the other machines
        site.boot(*ALL)
    else:
        site.up(*ALL)


@contextmanager
def others_paused(site, *names):
    """Pause these processes of nodes 0 and 1."""
    process_ids = [site.node(index).process_ids[name] for name in names for index in (0, 1)]
    with ExitStack() as stack:
        for process_id in filter(None, process_ids):
            site.signal_process(process_id, signal.SIGSTOP)
            stack.callback(site.signal_process, process_id, signal.SIGCONT)
        yield


def restore_snapshot(site, nodes, *, with_cluster_flags):
    with stopped(site):
        for index in nodes:
            by_hand.restore(site.snapshot, member_of(site, index), with_cluster_flags=with_cluster_flags)


def force_new_cluster(site, nodes, *, adds_member):
    """The next step in etcd's manual is to add the other members again."""
    with stopped(site):
        for index in nodes:
            member = member_of(site, index)
            with by_hand.running(member, "--force-new-cluster"):
                if adds_member:
                    other = member_of(site, (index + 1) % len(ALL))
                    by_hand.retry(member, "member", "add", other.name, f"--peer-urls={other.peer_url}")


def remove_members(site, nodes):
    """Three nodes end like two, because etcd rejects the removal of its last member."""
    last = member_of(site, (*(set(ALL) - set(nodes)), *nodes)[0])
    ids = by_hand.member_ids(last)
    for member in (member_of(site, index) for index in reversed(nodes)):
        if member == last:
            assert by_hand.etcdctl(last, "member", "remove", ids[member.peer_url]).returncode != 0
        else:
            by_hand.retry(last, "member", "remove", ids[member.peer_url])


@contextmanager
def node_held_down(site, index):
    directory = f"--data-dir {site.directory(index)}"
    site.run(f"mhsm fault hold kill-node --partition {index} {directory}")
    yield
    site.run(f"mhsm fault release --timeout 5 {directory}", codes=(0, UNREACHABLE))  # the member stays down


def remove_stopped_member(site, nodes):
    """The member's own log then lacks its removal."""
    (index,) = nodes
    other = member_of(site, (index + 1) % len(ALL))
    with node_held_down(site, index):
        by_hand.retry(other, "member", "remove", by_hand.member_ids(other)[member_of(site, index).peer_url])


def restore_in_running_pool(site, nodes):
    """The files keep the operator as their owner. If that is root, the member cannot read them."""
    (index,) = nodes
    member = member_of(site, index)
    with node_held_down(site, index):
        shutil.rmtree(member.data_directory)
        by_hand.retry(member, "snapshot", "restore", site.snapshot, f"--data-dir={member.data_directory}")


def copy_other_node(site, nodes):
    with stopped(site):
        for index in ALL:
            copy(member_of(site, index).data_directory, site.home / f"store-{index}")
        for index in nodes:
            by_hand.copy_store(site.home / f"store-{(index + 1) % len(ALL)}", member_of(site, index))


def copy_other_pool(site, nodes):
    with stopped(site):
        for index in nodes:
            by_hand.copy_store(site.other_pool / f"nodes/{index}/store", member_of(site, index))


PROCEDURES = {
    "restore": partial(restore_snapshot, with_cluster_flags=False),
    "restore-with-flags": partial(restore_snapshot, with_cluster_flags=True),
    "force-new-cluster": partial(force_new_cluster, adds_member=False),
    "force-and-add": partial(force_new_cluster, adds_member=True),
    "member-remove": remove_members,
    "other-node": copy_other_node,
    "other-pool": copy_other_pool,
}
AT_ONE_NODE = {"remove-stopped": remove_stopped_member, "restore-running": restore_in_running_pool}
