"""A real pool against the reference model, each call on any partition (G2: one pool, not three).

Keys, roles, release and time at once: each caller has the roles that the scenario assigned, and
occasionally all clocks of the pool advance by two hours.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterator

import pytest
from hypothesis import HealthCheck, Phase, settings
from hypothesis import seed as seeded
from hypothesis import strategies as st
from hypothesis.stateful import initialize, precondition, rule, run_state_machine_as_test

from hsm_pool.client import calls
from hsm_pool.errors import KeyNotUsable, MHSMError
from hsm_pool.tools.chaos.moved_clock import MovedClock, moved_clock
from mhsm.keys.v1 import keys_pb2
from tests.simulation.model.key_rules import LEVELS, KeyRules, keys, release_rules
from tests.simulation.model.pool_adapter import Environments, moment
from tests.simulation.model.pool_scenario import HOUR_MS, callers, partitions
from tests.simulation.model.reference import Assignment, ReferencePool, ReleaseRule
from tests.simulation.model.role_rules import RoleRules, built_in, principals, scopes
from tests.support.identities import Clients
from tests.support.role_tables import ALLOWED, GUIDS
from tests.support.running_pool import RunningPool, TestOfficer, until

pytestmark = [pytest.mark.pool, pytest.mark.slow]

INITIAL = (
    ("administrator", "Administrator"),
    ("application", "Crypto User"),
    ("application", "Crypto Officer"),
)
"""The roles that a pool begins with (Azure: the initial administrators; the development profile: both)."""
EXCLUDED = frozenset({"keys/sign/action", "keys/encrypt/action", "keys/delete"})
"""The Crypto User actions that each scenario's custom role excludes."""


class PoolMachine(KeyRules, RoleRules):
    """Runs the same scenario on the reference model and on a pool, with each call on any partition."""

    @initialize(scope=st.sampled_from(["/", "/keys/a"]))
    def begin(self, scope: str) -> None:
        self.prefix = f"m{uuid.uuid4().hex[:12]}-"
        self.reference = ReferencePool()
        for number, (who, role) in enumerate(INITIAL):
            self.reference.assignments[f"initial {number}"] = Assignment(who, GUIDS[role], "/")
        self.custom = [str(uuid.uuid4()), str(uuid.uuid4())]
        self.soon_ms = self.now_ms() + HOUR_MS
        self.jumped = False
        self.types, self.public = {}, {}
        # A scenario may omit any rule (swarm testing); without keys and roles it would test little.
        for key, is_ec, tags in (("a", True, {"n": "1"}), ("a", False, {"n": "2"}), ("b", True, {})):
            self.create_version("application", 0, key, tags, is_ec=is_ec, release=ReleaseRule(1))
        for key in ("a", "b"):
            self.use("application", 1, 2, key, 0, "SIGN")
        self.define("administrator", 0, 0, ALLOWED["Crypto User"], EXCLUDED)
        self.assign("administrator", 1, "ann", self.custom[0], scope)

    # -- rules with several calls --------------------------------------------------------

    @rule(
        partition=partitions,
        other=partitions,
        principal=principals,
        role=built_in,
        scope=scopes,
        key=keys,
        operation=st.sampled_from(["SIGN", "VERIFY", "WRAP_KEY", "DECRYPT"]),
    )
    def give_use_and_take(
        self, partition: int, other: int, principal: str, role: str, scope: str, key: str, operation: str
    ) -> None:
        """Assigning or revoking a role takes effect immediately on other partitions (G2)."""
        before = set(self.created_assignments())
        self.assign("administrator", partition, principal, role, scope)
        self.use(principal, other, partition, key, 0, operation)
        self.get(principal, other, key, 0)
        for name in set(self.created_assignments()) - before:
            self.revoke_named("administrator", partition, name)
        self.use(principal, other, partition, key, 0, operation)
        self.get(principal, partition, key, 0)

    @rule(
        who=callers,
        partition=partitions,
        other=partitions,
        key=keys,
        is_ec=st.booleans(),
        wanted=release_rules,
        level=st.sampled_from(LEVELS),
    )
    def make_and_release(
        self, who: str, partition: int, other: int, key: str, is_ec: bool, wanted: ReleaseRule, level: int
    ) -> None:
        """Another partition releases a newly created key, under the policy that it was created with (G2)."""
        self.create_version("application", partition, key, {}, is_ec=is_ec, release=wanted)
        self.release(who, other, key, 0, level)

    # -- time ----------------------------------------------------------------------------

    @precondition(lambda self: not self.jumped)
    @rule()
    def jump(self) -> None:
        """Advance the pool's clocks by two hours, so that every partition is past the time ``SOON``."""
        application = {index: self.clients["application", index] for index in range(3)}
        probe = f"clock-{uuid.uuid4()}"
        application[0].create_key(
            probe,
            key_type=keys_pb2.KEY_TYPE_OCT,
            size_bits=256,
            key_attributes=calls.attributes(expires=moment(self.now_ms() + HOUR_MS)),
        )
        type(self).ahead_ms += 2 * HOUR_MS
        self.clock.move(self.ahead_ms)

        def over(index: int) -> bool:
            try:
                application[index].encrypt(f"keys/{probe}", "A256GCM", b"text")
            except KeyNotUsable:
                return True
            except MHSMError as error:
                if error.definite and error.reason != "NOT_FRESH":
                    raise
            return False

        until(lambda: all(over(index) for index in range(3)), 30, "every partition's clock")
        self.soon_ms = self.now_ms() + HOUR_MS
        self.jumped = True

    # -- teardown ------------------------------------------------------------------------

    def teardown(self) -> None:
        """Check that all partitions agree, then remove the scenario's roles and assignments."""
        try:
            for partition in range(3):
                self.list_all("application", partition)
                self.list_assignments("administrator", partition, "/")
                for key in ("a", "b"):
                    self.list_versions("application", partition, key)
        finally:
            administrator = self.clients["administrator", 0]
            for name, given in self.created_assignments().items():
                administrator.delete_role_assignment(name, self.scope(given.scope))
            for role in self.custom:
                if role in self.reference.roles:
                    administrator.delete_role_definition(role)


@pytest.fixture(scope="module")
def clock(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MovedClock]:
    with moved_clock(tmp_path_factory.mktemp("clock") / "moved") as moved:
        yield moved


@pytest.fixture(scope="module")
def pool(
    clock: MovedClock, make_pool: Callable[..., RunningPool], officers: list[TestOfficer]
) -> Iterator[RunningPool]:
    """A pool whose clock moves."""
    del clock
    pool = make_pool(attended=True)
    pool.activate(officers, 2)
    yield pool
    pool.down()


@pytest.mark.full
@pytest.mark.longer_with_soak
def test_a_pool_answers_as_the_reference(pool: RunningPool, clock: MovedClock, soak: bool, seed: int) -> None:
    """G2, G8: 20 scenarios of up to 25 calls (60 of 40 with --soak), each call on any partition."""
    known = Clients(pool)
    clients = {
        (who, index): pool.client(who, partition=index)
        if who in pool.connection.clients
        else known.connect(who, partition=index, timeout_seconds=20)
        for who in ("administrator", "application", "ann", "bob")
        for index in range(3)
    }

    class Machine(PoolMachine):
        pass

    Machine.clients, Machine.clock = clients, clock
    Machine.environments = Environments(pool.connection, LEVELS)
    chosen = settings(
        max_examples=60 if soak else 20,
        stateful_step_count=40 if soak else 25,
        # A failing scenario is not shrunk by default, because that takes minutes on a real pool.
        phases=[Phase.generate, Phase.shrink] if soak else [Phase.generate],
        report_multiple_bugs=False,
        deadline=None,
        database=None,
        suppress_health_check=list(HealthCheck),
    )
    try:
        run_state_machine_as_test(seeded(seed)(Machine), settings=chosen)
    finally:
        for client in clients.values():
            client.close()
    counts = {"allowed": Machine.outcomes["ann", ""], "refused": Machine.outcomes["ann", "PERMISSION_DENIED"]}
    assert all(counts.values()), f"roles are tested only if both outcomes occur: {counts}"
    pool.await_states(["SERVING"] * 3)
