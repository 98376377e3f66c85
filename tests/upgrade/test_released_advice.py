"""The scripted operator can fail: it rejects the advice that ``mhsm status --json`` gave in 1.5."""

from __future__ import annotations

import json
import shlex

import pytest

from hsm_pool.cli.common.exit_codes import UNREACHABLE
from tests.integration.status import incidents, sites
from tests.integration.status.scripted_operator import WrongAdvice
from tests.support.running_pool import until
from tests.upgrade.released import VERSION_1_5

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.needs("etcdctl")]


@pytest.mark.parametrize(
    ("site_name", "state", "exit_code", "verdict"),
    [
        ("ThreeMachines", "images-while-stopped", UNREACHABLE, "a way without loss exists"),
        ("ExternalStore", "external-store-alarm", UNREACHABLE, "a way without loss exists"),
        ("OneMachine", "copied-while-running", 0, "no step helps"),
        ("OneMachine", "two-members-paused", UNREACHABLE, "a way without loss exists"),
    ],
)
def test_the_advice_of_1_5_is_rejected(program_of, tmp_path, seed, site_name, state, exit_code, verdict):
    def read(site, _machine):
        """Present ``outage.next``, the only advice in its JSON, as a finding."""
        line = f"{exit_code} mhsm status --json --data-dir {site.operator}"
        (printed,) = program_of(VERSION_1_5).commands(line, home=tmp_path)
        status = json.loads(printed.output)
        steps = [
            {
                "command": shlex.split(each),
                "machine": None,
                "manual": None,
                "discards_data": "recovery" in each,
            }
            for each in status.get("outage", {}).get("next", [])
        ]
        return status | {
            "findings": [{"code": "OUTAGE", "effect": "ALL_CALLS_FAIL", "steps": steps}] * bool(steps)
        }

    incident = incidents.Incident(site_name, False, (state,))
    with sites.prepared(tmp_path, getattr(sites, site_name), attended=False) as site:
        tasks = incidents.enter(incident, site, seed)
        incidents.await_codes(site, incident.states[0])
        incidents.await_agreement(site)
        until(lambda: site.status().returncode == exit_code, 60, "the leases have expired in an outage")
        with pytest.raises(WrongAdvice, match=verdict):
            incidents.follow(incident, site, tasks, read=read, patience=10)
