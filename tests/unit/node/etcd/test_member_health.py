"""A partition's check of real etcd members."""

from contextlib import closing

from hsm_pool.common.health.member_health import MemberHealth
from hsm_pool.data_directory import node_settings
from hsm_pool.partition.runtime.health_checks import HealthChecks
from hsm_pool.partition.runtime.node_conditions import NodeConditions
from hsm_pool.partition.store.etcd_client import EtcdClient
from tests.support.running_pool import until
from tests.unit.node.etcd.members import SECONDS_MAX, Members


def test_members_are_reported_by_node_and_one_without_a_quorum_is_not_healthy(tmp_path):
    with closing(Members(tmp_path)) as members:
        settings = node_settings.partition(tmp_path / "data", 2)
        with closing(EtcdClient(settings.store, settings.index)) as store:
            check = HealthChecks(settings, store, NodeConditions()).store_members
            members.start(1, 2)
            one_down = (MemberHealth.UNREACHABLE, MemberHealth.HEALTHY, MemberHealth.HEALTHY)
            until(lambda: check() == one_down, SECONDS_MAX, lambda: str(check()))
            members.kill(1)
            two_down = (MemberHealth.UNREACHABLE, MemberHealth.UNREACHABLE, MemberHealth.NO_QUORUM)
            until(lambda: check() == two_down, SECONDS_MAX, lambda: str(check()))
