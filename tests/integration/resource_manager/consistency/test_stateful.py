"""Runs a seeded sequence of Resource Manager requests, each of which fails or is overtaken at a random step.

After each request, and after its retry:

- no resource outlives its group or parent, and no role outlives its scope;
- a caller without a role changes nothing, even in a deployment that it has already started;
- a reset has left only resource groups and Managed HSMs.
"""

from __future__ import annotations

import random
from functools import partial

import pytest

from hsm_pool.common.azure.resource_ids import ResourceId
from tests.integration.resource_manager.consistency.harness import (
    HSM,
    IDENTITY_TYPE,
    OWNER,
    PIPELINE,
    PLACE,
    VAULT,
    VAULT_TYPE,
    fail,
)
from tests.support.azure_rbac import SUBSCRIPTION

pytestmark = pytest.mark.full

HSM_TYPE = "Microsoft.KeyVault/managedHSMs"
STEPS = {
    "put_site": 2,
    "put_slot": 2,
    "put_vault": 2,
    "put_hsm": 1,
    "grant_site": 2,
    "grant_group": 2,
    "deploy_identities": 6,
    "deploy_vaults": 6,
    "delete_site": 4,
    "delete_group": 10,
}
"""The requests, and at how many of their first store accesses they can be interrupted."""
RIVALS = ("delete_group", "delete_site", "revoke", "reset", "put_site", "put_vault", "grant_site")
"""What can overtake a request."""


class Round:
    """The requests of one round, which share a group and a caller."""

    def __init__(self, cloud, group, caller, name):
        self.cloud, self.name = cloud, name
        self.group = group = f"{SUBSCRIPTION}/resourceGroups/{group}"
        site = f"{group}/providers/Microsoft.Web/sites/site-{ResourceId.parse(group).name}"
        put = partial(cloud.call, "PUT", caller=caller)
        self.requests = {
            "put_group": partial(cloud.call, "PUT", group, PLACE),
            "put_site": partial(put, site, PLACE | {"identity": {"type": "SystemAssigned"}}),
            "put_slot": partial(put, f"{site}/slots/{name}", PLACE),
            "put_vault": partial(put, f"{group}/providers/{VAULT_TYPE}/{name}", VAULT),
            "put_hsm": partial(put, f"{group}/providers/{HSM_TYPE}/{name}", HSM),
            "deploy_identities": partial(cloud.deploy, group, IDENTITY_TYPE, name),
            "deploy_vaults": partial(cloud.deploy, group, VAULT_TYPE, name),
            "grant_group": partial(cloud.grant, group),
            "grant_site": partial(cloud.grant, site),
            "delete_site": partial(cloud.call, "DELETE", site, caller=caller),
            "delete_group": partial(cloud.call, "DELETE", group, caller=caller),
            "revoke": self._revoke,
            "reset": cloud.reset,
        }

    def created(self):
        """Return how many of this round's top-level resources exist."""
        return sum(name.startswith(self.name) for name in self.cloud.names(f"{SUBSCRIPTION}/resources"))

    def _revoke(self):
        self.cloud.revoke(self.group).result()
        return self.created()

    def fail(self, request, skip):
        with self.cloud.interrupted(fail, skip=skip):
            response = self.requests[request]()
        self.check()
        if response.status == 503:
            assert self.requests[request]().status < 500

    def race(self, request, skip, rival, overtake):
        rivals = []
        with self.cloud.interrupted(lambda: rivals.append(overtake(self.requests[rival])), skip=skip):
            assert self.requests[request]().status < 500
        for outcome in [future.result() for future in rivals]:
            if rival == "revoke":  # one request may have been authorized already
                assert self.created() <= outcome + 1, "a revoked role still works"
            if rival == "reset":
                left = {path for path in self.cloud.resource_ids() if ResourceId.parse(path).type != HSM_TYPE}
                assert (left, self.cloud.role_scopes()) == (set(), set()), "the reset left something behind"

    def check(self):
        resources, scopes = self.cloud.resource_ids(), self.cloud.role_scopes()
        existing = resources | self.cloud.group_ids()
        assert {str(ResourceId.parse(path).parent) for path in resources} <= existing, "an orphaned resource"
        assert scopes <= existing, "an orphaned role"
        may_read = self.cloud.call("GET", self.group, caller=PIPELINE).is_success
        assert may_read == (self.group in scopes)


def test_the_stores_stay_consistent(cloud, overtake, seed):
    chance = random.Random(seed)
    plan = [(request, "fail", skip) for request, steps in STEPS.items() for skip in range(steps)]
    for request, steps in STEPS.items():
        for rival in RIVALS:
            skips = range(steps) if rival in {"revoke", "reset"} else [chance.randrange(steps)]
            plan += [(request, rival, skip) for skip in skips]
    chance.shuffle(plan)
    for number, (request, rival, skip) in enumerate(plan):
        group, caller = chance.choice(["east", "west"]), chance.choice([OWNER, OWNER, PIPELINE])
        print(f"{number}: {request} in {group} as {caller}, with {rival} at step {skip}")
        current = Round(cloud, group, caller, f"test{number}x")
        for preparation in ("put_group", "grant_group", "put_site", "grant_site"):
            if preparation != request and chance.random() < 0.9:
                current.requests[preparation]()
        if rival == "fail":
            current.fail(request, skip)
        else:
            current.race(request, skip, rival, overtake)
        current.check()
