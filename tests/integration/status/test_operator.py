"""The advice of ``mhsm status --json`` leads from each state to a healthy pool, or to a backup."""

from __future__ import annotations

import random
import subprocess
import sys

import pytest

from hsm_pool.tools.chaos import hosts
from tests.integration.status import incidents, sites
from tests.integration.status.incidents import Incident
from tests.support.running_pool import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

GATE = Incident("OneMachine", False, ("copied-while-running",))
SINGLES = [GATE, *(incident for incident in incidents.singles() if incident != GATE)]
"""A new state changes the kinds of pool that the later states get, which must not remove the gate's case."""
PAIRS = 110
"""Each test has its own seed, so about five pairs occur twice."""


def marks_of(incident):
    (state,) = incident.states
    if incident != GATE:
        yield pytest.mark.full
        yield pytest.mark.independent
    if incident.site != "InProcess":
        yield pytest.mark.pool(count=state.pools)
    if incident.site == "ExternalStore":
        yield pytest.mark.needs("etcdctl")


@pytest.fixture(scope="module")
def parent(tmp_path_factory):
    return tmp_path_factory.mktemp("sites")


def prepared(parent, incident):
    return sites.prepared(parent, getattr(sites, incident.site), attended=incident.attended)


@pytest.mark.sampled("incident.site", "incident.attended")
@pytest.mark.parametrize(
    "incident", [pytest.param(each, marks=list(marks_of(each)), id=str(each)) for each in SINGLES]
)
def test_the_advice_leads_out_of_a_state(incident, parent, tmp_path, make_api_pool, seed):
    if incident.states[0].needs_namespace:
        arguments = [incident.site, str(incident.attended), str(seed), *incident.names]
        namespace = [*hosts.as_root(), "unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
        subprocess.run(
            [*namespace, sys.executable, "-m", incidents.__name__, *arguments], cwd=ROOT, check=True
        )
    elif incident.site == "InProcess":
        incidents.run(incident, sites.InProcess(tmp_path, make_api_pool()), seed)
    else:
        incidents.run(incident, prepared(parent, incident), seed)


@pytest.mark.pool
@pytest.mark.soak
@pytest.mark.independent
@pytest.mark.parametrize("number", range(PAIRS))
def test_the_advice_leads_out_of_two_states(number, parent, seed):
    incident = random.Random(seed).sample(incidents.pairs(), PAIRS)[number]
    print(incident)
    incidents.run(incident, prepared(parent, incident), seed)
