"""The network fault that needs no root: a testing pool's partition cuts its own internal traffic."""

from __future__ import annotations

import random

from hsm_pool.common.held_faults import Action
from hsm_pool.data_directory import node_settings
from hsm_pool.tools.chaos.faults import holds
from hsm_pool.tools.chaos.faults.fault import ActiveFault, Fault, Scope
from hsm_pool.tools.chaos.on_hosts import PoolOnHosts
from hsm_pool.tools.chaos.under_test import PoolUnderTest
from hsm_pool.tools.harness.local_pool import PARTITIONS


def _isolate(pool: PoolUnderTest, rng: random.Random) -> ActiveFault:
    return holds.inject(pool, ISOLATION, rng.choice(PARTITIONS))


def _cannot_isolate(pool: PoolUnderTest) -> str:
    if isinstance(pool, PoolOnHosts):
        return "with --hosts, use isolate-host"
    if not all(settings.testing for settings in node_settings.partitions(pool.directory)):
        return "the pool was not created with --testing"
    return ""


ISOLATION: Fault = Fault(
    "isolate-partition",
    "clients reach a partition, but it reaches neither etcd nor its peers",
    _isolate,
    _cannot_isolate,
    Scope(Action.ISOLATE, ("partition",), missing=_cannot_isolate),
)
