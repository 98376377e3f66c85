"""Tests when a seed repeats a deployment, with a scripted Resource Manager."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from hsm_pool import seed
from hsm_pool.cloud.client import CloudClient
from hsm_pool.cloud.deploy import deploying
from hsm_pool.cloud.deploy.template_files import TemplateFile
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.seed.deployments import SeededDeployments, _secrets_template
from hsm_pool.seed.model import Template
from hsm_pool.seed.policies import SeededPolicies

SUBSCRIPTION = "/subscriptions/00000000-0000-0000-0000-000000000001"
VAULT = f"{SUBSCRIPTION}/resourceGroups/shop/providers/Microsoft.KeyVault/vaults/kv1"
DEPLOYMENT = deploying.Deployment(TemplateFile({"resources": []}, {}), "main", "shop", "westeurope")


class Scripted:
    """Has one finished deployment, which added an access policy to a vault."""

    subscription = SUBSCRIPTION

    def __init__(self):
        self.policies = ["app"]

    def call(self, _method, path, _body=None):
        assert "accesspolicies" not in path.lower(), "Resource Manager returns 405"
        if path.startswith(VAULT):
            return {"properties": {"accessPolicies": self.policies}}
        written = [{"id": f"{VAULT}/accessPolicies/add"}]
        return {"properties": {"provisioningState": "Succeeded", "outputResources": written}}

    find = CloudClient.find

    def items(self, _path):
        for name, second in (("b", 2), ("a", 1)):
            timing = {"provisioningState": "Succeeded", "timestamp": f"2030-01-01T00:00:0{second}.000000Z"}
            yield {"properties": timing | {"targetResource": {"id": name}}}


def test_an_access_policy_is_compared_through_its_vault(tmp_path, monkeypatch):
    client = Scripted()
    monkeypatch.setattr(CloudClient, "of_principal", lambda *_: client)
    templates = (Template("deployments[0]", DEPLOYMENT),)

    def apply():
        connection = SimpleNamespace(gateway=True, data_directory=tmp_path)
        policies = SeededPolicies(connection, SimpleNamespace(policies=()))
        seeded = SeededDeployments(connection, templates, policies)
        (change,), _ = seeded.converge(SimpleNamespace(templates=templates, objects=()))
        seeded.save_fingerprints()
        return change.action

    assert [apply(), apply()] == ["updated", "unchanged"]
    client.policies = []
    assert apply() == "updated"


def test_a_version_is_not_dropped_from_a_secret_behind_a_firewall():
    loaded = seed.load({"vaults": {"kv1": {"secrets": {"a": {"value": "x", "version": "a" * 32}}}}})
    with pytest.raises(seed.InvalidSeed, match="firewall"):
        _secrets_template(ResourceId.parse(VAULT), loaded.objects)


def test_progress_is_reported_in_the_order_of_completion():
    reported = []
    deploying.deploy(Scripted(), DEPLOYMENT, lambda name, _: reported.append(name))
    assert reported == ["a", "b"]
