"""G2: every way to revoke, over gRPC and REST, in every state in which a pool restricts writes."""

from __future__ import annotations

import contextlib
import itertools

import pytest

from tests.integration.access.revocation.site import APIS, GRPC, OK, REST, Site
from tests.integration.access.revocation.states import STATES, State, patched_canary
from tests.integration.access.revocation.ways import create_grants

pytestmark = pytest.mark.slow

IN_GATE = {("restore-started", REST), ("full-store", GRPC)}
CASES = [
    pytest.param(*case, id="/".join(case), marks=() if case in IN_GATE else pytest.mark.full)
    for case in itertools.product(STATES, APIS)
]


@pytest.fixture(scope="module")
def testing_api_pool(make_api_pool, officers):
    created = make_api_pool(testing=True)
    created.activate(officers, 2)
    return created


def check(site: Site, state: State, api: str) -> None:
    grants = create_grants(site, api)
    errors, usable = {}, set()
    with state.enter(site) as attempt:
        for name, grant in grants.items():
            with (attempt or contextlib.nullcontext)():
                assert site.is_served(grant.use) == state.serves, name
                if (outcome := site.as_owner(grant.revocation, api)) != OK:
                    errors[name] = outcome
                if site.is_served_anywhere(grant.use):
                    usable.add(name)
    exceptions = grants.keys() & state.rejected_by_azure.get(api, ())
    assert usable == exceptions, errors
    assert errors.keys() == (exceptions if state.serves else grants.keys())
    assert set(errors.values()) <= set(state.rejections), errors
    # The end of the state neither undoes an acknowledged revocation nor applies a rejected one.
    assert {name for name, grant in grants.items() if site.is_served(grant.use)} == errors.keys()


@pytest.mark.sampled("api", count=8)
@pytest.mark.parametrize(("state", "api"), CASES)
def test_a_revocation_works_or_the_object_cannot_be_used(testing_api_pool, tmp_path, state, api):
    with contextlib.closing(Site(testing_api_pool, tmp_path)) as site:
        site.owner.reset()
        check(site, STATES[state], api)


@pytest.mark.full
@pytest.mark.pool
@pytest.mark.independent
@pytest.mark.sampled
@pytest.mark.parametrize("api", APIS)
def test_every_revocation_works_while_partitions_run_different_firmware(make_pool, tmp_path, api):
    pool = make_pool(options=("--activate", "--no-strict"))
    with contextlib.closing(Site(pool, tmp_path)) as site:
        check(site, State(patched_canary), api)
    pool.down()
