"""Builds templates, and deploys them with Resource Manager's test harness."""

from __future__ import annotations

import threading

from hsm_pool.cloud.messages import Response
from tests.support.running_pool import until
from tests.unit.cloud.resource_manager import GROUP, Cloud, OneVault

DEPLOYMENTS = "providers/Microsoft.Resources/deployments"
D = f"{GROUP}/{DEPLOYMENTS}/main"
SITES = f"{GROUP}/providers/Microsoft.Web/sites"
SECRET = "correct-Horse-battery"
WAIT_SECONDS = 30


def template(*resources, **sections):
    return {"contentVersion": "1.0.0.0", "resources": list(resources), **sections}


def resource(kind, name, **fields):
    return {"type": kind, "apiVersion": "2023-07-01", "name": name, **fields}


def site(name, properties=None, **fields):
    return resource("Microsoft.Web/sites", name, location="westeurope", properties=properties or {}, **fields)


def secret(name, value="text", **fields):
    return resource("Microsoft.KeyVault/vaults/secrets", f"kv1/{name}", properties={"value": value}, **fields)


def module(name, inner, arguments=None, scope="inner", **fields):
    properties = {"mode": "Incremental", "template": inner, "expressionEvaluationOptions": {"scope": scope}}
    properties["parameters"] = {key: {"value": value} for key, value in (arguments or {}).items()}
    return resource("Microsoft.Resources/deployments", name, properties=properties, **fields)


def outputs(kind="string", **values):
    return {name: {"type": kind, "value": value} for name, value in values.items()}


def request(source, arguments=None, **properties):
    parameters = {name: {"value": value} for name, value in (arguments or {}).items()}
    properties = {"mode": "Incremental", "template": source, "parameters": parameters, **properties}
    return {"location": "westeurope", "properties": properties}


def values(deployment):
    """Return the outputs of a deployment that succeeded."""
    assert deployment["provisioningState"] == "Succeeded", deployment.get("error")
    return {name: output.get("value") for name, output in deployment["outputs"].items()}


class ScriptedPool(OneVault):
    """Records the bodies of writes, and lets a test block them or choose their responses."""

    def __init__(self):
        super().__init__()
        self.bodies, self.responses, self.arrived = {}, {}, []
        self.open = threading.Event()
        self.open.set()

    def forward(self, request):
        name = request.parts[-1]
        if name == "deploymentSecret":
            self.bodies[name] = request.json()
            return self.responses.get(name, Response(200, {"value": SECRET}))
        if request.method != "PUT":
            return super().forward(request)
        self.arrived.append(name)
        assert self.open.wait(WAIT_SECONDS)
        self.bodies[name] = request.json()
        self.changes.append(("PUT", name))
        scripted = self.responses.get(name)
        return scripted.pop(0) if scripted else Response(200, {"properties": {"secretUri": f"uri/{name}"}})


class Deployer(Cloud):
    """A cloud with one resource group."""

    def __init__(self, directory, pool=None, **options):
        super().__init__(directory, pool or ScriptedPool(), **options)
        assert self.call("PUT", GROUP, {"location": "westeurope"}).is_success

    def start(self, source, arguments=None, path=D, caller="development", **properties):
        response = self.call("PUT", path, request(source, arguments, **properties), caller)
        assert response.status == 201, response.value
        return response

    def wait(self, path=D):
        if self.pool.open.is_set():
            join_deployments()  # faster than polling

        def result():
            properties = self.call("GET", path).value["properties"]
            return properties if properties["provisioningState"] != "Running" else None

        return until(result, WAIT_SECONDS, "the end of the deployment")

    def deploy(self, source, arguments=None, path=D, **options):
        self.start(source, arguments, path, **options)
        return self.wait(path)

    def rejection(self, source, arguments=None, code="InvalidTemplate", **properties):
        """Return the message with which a deployment is rejected before it starts."""
        response = self.call("PUT", D, request(source, arguments, **properties))
        assert (response.status, response.error_code) == (400, code), response.value
        assert self.code("GET", D) == "DeploymentNotFound"
        return response.value["error"]["message"]

    def properties(self, path):
        return self.call("GET", path).value["properties"]


def join_deployments():
    """Wait until no deployment's thread is left."""
    for thread in threading.enumerate():
        if thread.name == "deployment":
            thread.join(WAIT_SECONDS)
            assert not thread.is_alive()
