"""What-if reports the parts of a template that it could not evaluate."""

from __future__ import annotations

from contextlib import closing

from tests.unit.cloud.deployments import D, Deployer, module, outputs, request, site, template


def test_what_if_names_a_module_that_it_could_not_check(tmp_path):
    named = template(site("[parameters('name')]"), parameters={"name": {"type": "string"}})
    second = module("second", named, dependsOn=["first"])
    second["properties"]["parameters"] = {"name": {"value": "[reference('first').outputs.name.value]"}}
    source = template(module("first", template(outputs=outputs(name="app"))), second)
    cloud = Deployer(tmp_path)
    with closing(cloud.documents):
        preview = cloud.call("POST", f"{D}/whatIf", request(source)).value["properties"]
    assert preview["changes"] == []
    assert [one["code"] for one in preview["diagnostics"]] == ["NestedDeploymentShortCircuited"]
