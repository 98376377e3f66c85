"""The template level of the language: parameters, types, loops, dependencies, nesting and limits."""

from __future__ import annotations

import copy
import random

import pytest

from hsm_pool import limits
from hsm_pool.cloud.resource_manager.deployments import runner
from hsm_pool.cloud.templates.budget import Budget
from tests.unit.cloud.deployments import (
    SITES,
    D,
    Deployer,
    join_deployments,
    module,
    outputs,
    request,
    resource,
    site,
    template,
    values,
)
from tests.unit.cloud.resource_manager import ADMIN, GROUP, TENANT, S

pytestmark = pytest.mark.exhaustive

SITE = "Microsoft.Web/sites"
DEFINITIONS = {
    "account": {
        "type": "object",
        "properties": {
            "name": {"type": "string", "minLength": 2},
            "password": {"type": "securestring", "nullable": True},
        },
        "additionalProperties": False,
    },
    "shape": {
        "type": "object",
        "discriminator": {"propertyName": "kind", "mapping": {"user": {"$ref": "#/definitions/user"}}},
    },
    "user": {"type": "object", "properties": {"age": {"type": "int"}}},
    "loop": {"$ref": "#/definitions/loop"},
}
VERSION_2 = {
    "languageVersion": "2.0",
    "definitions": DEFINITIONS,
    "parameters": {
        "accounts": {
            "type": "array",
            "items": {"$ref": "#/definitions/account"},
            "defaultValue": [{"name": "aa", "password": "hidden"}, {"name": "bb"}],
        }
    },
    "functions": [
        {
            "namespace": "my",
            "members": {
                "greet": {
                    "parameters": [{"name": "who", "$ref": "#/definitions/account/properties/name"}],
                    "output": {"type": "string", "value": "[format('hi {0}', parameters('who'))]"},
                }
            },
        }
    ],
    "variables": {
        "copy": [{"name": "names", "count": 2, "input": "[parameters('accounts')[copyIndex('names')].name]"}]
    },
    "resources": {
        "old": resource(SITE, "old", existing=True),
        "sites": site(
            "[variables('names')[copyIndex()]]",
            {"text": "[my.greet(variables('names')[copyIndex()])]", "old": "[reference('old').value]"},
            copy={"name": "sites", "count": 2},
        ),
        "inner": module("inner", template(outputs=outputs(text="x")), dependsOn=["sites[0]"]),
    },
    "outputs": {
        "all": {
            "type": "array",
            "value": "[map(references('sites'), lambda('x', lambdaVariables('x').text))]",
        },
        "each": {
            "type": "array",
            "copy": {"count": 2, "input": "[reference(format('sites[{0}]', copyIndex()), '1', 'Full').name]"},
        },
        "old": {"type": "int", "value": "[reference('sites[1]').old]"},
        "accounts": {"type": "array", "value": "[parameters('accounts')]"},
        "never": {"type": "int", "condition": False, "value": "[div(1, 0)]"},
    },
}


@pytest.fixture
def cloud(tmp_path):
    cloud = Deployer(tmp_path)
    yield cloud
    join_deployments()
    cloud.documents.close()


def test_language_version_2(cloud):
    cloud.call("PUT", f"{SITES}/old", {"location": "local", "properties": {"value": 7}})
    assert values(cloud.deploy(VERSION_2)) == {
        "all": ["hi aa", "hi bb"],
        "each": ["aa", "bb"],
        "old": 7,
        "accounts": [{"name": "aa", "password": "***"}, {"name": "bb"}],
    }
    assert cloud.properties(f"{SITES}/old")["value"] == 7


def test_defaults_apply_to_missing_and_null_parameters(cloud):
    parameters = {
        "a": {"type": "String", "defaultValue": "[concat(parameters('B'), '!')]"},
        "b": {"type": "string", "defaultValue": "default", "allowedValues": ["DEFAULT"]},
        "c": {"type": "int", "nullable": True},
        "literal": {"type": "string"},
        "id": {"type": "string", "defaultValue": "[substring(newGuid(), 14, 1)]"},
    }
    found = cloud.deploy(template(parameters=parameters), {"b": None, "LITERAL": "[not evaluated]"})
    assert [one["value"] for one in found["parameters"].values()] == [
        "default!",
        "default",
        None,
        "[not evaluated]",
        "4",
    ]


@pytest.mark.parametrize(
    ("declaration", "value", "problem"),
    [
        ({"type": "string"}, None, "p: the parameter has no default value"),
        ({"type": "int"}, True, "p: the value must be of type int, got bool"),
        ({"type": "text"}, "a", "the type must be one of"),
        ({"type": "int", "minValue": 1}, 0, "the value must be at least 1"),
        ({"type": "securestring", "maxLength": 1}, "ab", "the length must be at most 1"),
        ({"type": "array", "allowedValues": ["a"]}, ["a", "b"], "the value must be one of 'a'"),
        ({"type": "array", "prefixItems": [{"type": "int"}], "items": False}, [1, 2], "must have 1 items"),
        ({"type": "object", "additionalProperties": {"type": "int"}}, {"a": ""}, "p.*: the value must be"),
        ({"$ref": "#/definitions/account"}, {}, "p.name: the value must be of type string, got null"),
        ({"$ref": "#/definitions/account"}, {"name": "aa", "x": 1}, "only the properties that its type"),
        ({"$ref": "#/definitions/shape"}, {"kind": "cat"}, "p.kind: the value must be one of user"),
        (
            {"$ref": "#/definitions/shape"},
            {"kind": "user", "age": ""},
            "p.age: the value must be of type int",
        ),
        ({"$ref": "#/definitions/missing"}, 1, "'#/definitions/missing' is not defined"),
        ({"$ref": "#/definitions/loop"}, 1, "refers to itself"),
    ],
)
def test_parameters_are_checked(cloud, declaration, value, problem):
    source = template(parameters={"p": declaration}, definitions=DEFINITIONS)
    assert problem in cloud.rejection(source, {"p": value})


def test_scope_functions(cloud):
    expected = {
        "resourceGroup().location": "westeurope",
        "subscription().id": S,
        "tenant().tenantId": TENANT,
        "deployer().objectId": ADMIN,
        "environment().suffixes.keyvaultDns": ".vault.azure.net",
        "resourceId('A.B/c/d', 'x', 'y')": f"{GROUP}/providers/A.B/c/x/d/y",
        "resourceId('g', 'A.B/c', 'x')": f"{S}/resourceGroups/g/providers/A.B/c/x",
        "resourceId('t', 'g', 'A.B/c', 'x')": "/subscriptions/t/resourceGroups/g/providers/A.B/c/x",
        "subscriptionResourceId('A.B/c', 'x')": f"{S}/providers/A.B/c/x",
        "tenantResourceId('A.B/c', 'x')": "/providers/A.B/c/x",
        "extensionResourceId(resourceGroup().id, 'A.B/c', 'x')": f"{GROUP}/providers/A.B/c/x",
    }
    source = template(outputs=outputs("array", all=[f"[{text}]" for text in expected]))
    assert values(cloud.deploy(source))["all"] == list(expected.values())


def test_children_extensions_and_property_loops(cloud):
    loop = {"name": "rules", "count": 2, "input": {"n": "[add(copyIndex('rules', 10), copyIndex())]"}}
    lock = {"properties": {"level": "CanNotDelete"}, "dependsOn": [f"{SITE}/app1"]}
    source = template(
        site(
            "[concat('app', copyIndex(1))]", {"copy": [loop], "unset": None}, copy={"name": "c", "count": 2}
        ),
        site("parent", resources=[resource("config", "web", dependsOn=["parent"])]),
        resource("Microsoft.Authorization/locks", "new", scope=f"{SITE}/app1", **lock),
        resource(f"{SITE}/providers/locks", "app1/Microsoft.Authorization/old", **lock),
        site("", condition=False),
    )
    assert cloud.deploy(source)["provisioningState"] == "Succeeded"
    expected = {"rules": [{"n": 11}, {"n": 12}], "provisioningState": "Succeeded"}
    assert cloud.properties(f"{SITES}/app2").items() >= expected.items()
    assert cloud.names(f"{SITES}/parent/config") == ["web"]
    assert cloud.names(f"{SITES}/app1/providers/Microsoft.Authorization/locks") == ["new", "old"]


def test_a_private_endpoint_has_the_lists_that_templates_read(cloud):
    connection = {"name": "one", "properties": {"privateLinkServiceId": f"{SITES}/app"}}
    properties = {"subnet": {"id": f"{SITES}/net"}, "privateLinkServiceConnections": [connection]}
    endpoint = resource("Microsoft.Network/privateEndpoints", "e", location="local", properties=properties)
    read = outputs(
        "array", cards="[reference('e').networkInterfaces]", names="[reference('e').customDnsConfigs]"
    )
    result = values(cloud.deploy(template(endpoint, outputs=read)))
    assert (len(result["cards"]), result["names"]) == (1, [])


def test_references_order_the_resources(cloud):
    chain = [site(f"s{n}", {"n": f"[add(reference('s{n + 1}').n, 1)]"}) for n in range(5)]
    total = site(
        "total", {"n": "[add(reference('s5').n, reference(resourceId('Microsoft.Web/sites', 's0')).n)]"}
    )
    cloud.deploy(template(total, *chain, site("s5", {"n": 1})))
    assert cloud.properties(f"{SITES}/total")["n"] == 7


def test_a_cycle_that_appears_during_the_deployment_fails_it(cloud):
    first = site("a", {"n": "[concat(reference('c').n, reference('b').n)]"})
    done = cloud.deploy(template(first, site("b", dependsOn=["a"]), site("c", {"n": "x"})))
    assert "circular dependency" in done["error"]["details"][0]["message"]


@pytest.mark.parametrize(("scope", "expected"), [("inner", "own"), ("outer", "parent")])
def test_a_nested_template_evaluates_in_its_scope(cloud, scope, expected):
    inner = template(site("app", {"v": "[variables('v')]"}), variables={"v": "own"})
    cloud.deploy(template(module("inner", inner, scope=scope), variables={"v": "parent"}))
    assert cloud.properties(f"{SITES}/app")["v"] == expected


def test_an_outer_template_waits_for_the_enclosing_templates_resources(cloud):
    inner = template(site("[concat('app', copyIndex())]", {"v": "[reference('late').v]"}))
    nested = module("[concat('m', copyIndex())]", inner, scope="outer", copy={"name": "m", "count": 2})
    cloud.deploy(template(nested, site("late", {"v": 1}, dependsOn=["early"]), site("early")))
    assert cloud.properties(f"{SITES}/app1")["v"] == 1


def nested(levels, count=1):
    source = template()
    for level in range(levels):
        name = f"[concat(uniqueString(deployment().name), '{level}-', copyIndex())]"
        source = template(module(name, source, copy={"name": "m", "count": count}))
    return source


def loops(levels):
    return {"copy": [{"name": "a", "count": 800, "input": loops(levels - 1)}]} if levels else 0


INVALID = {
    "resources[0].tags: function 'nope' is unknown": template(site("a", tags="[nope()]")),
    "outputs.a.value: function 'nope'": template(outputs=outputs(a="[nope()]")),
    "properties.template.variables.v: function 'nope'": template(
        module("m", template(variables={"v": "[nope()]"}))
    ),
    "function 'reference' is unknown or not allowed": template(site("[reference('b').name]"), site("b")),
    "function 'newGuid' is unknown or not allowed": template(variables={"v": "[newGuid()]"}),
    "must name an enclosing loop": template(site("[copyIndex('x')]", copy={"name": "c", "count": 1})),
    "the variable 'v' is not defined": template(site("[variables('v')]")),
    "refers to itself": template(variables={"a": "[variables('b')]", "b": "[variables('a')]"}),
    "the resource 'b' is not defined": template(site("a", dependsOn=["b"])),
    "is defined more than once": template(site("a"), site("A")),
    "must have as many segments": template(site("a/b")),
    "a resource id must have": template(site("..")),
    "apiVersion must be set": template({"type": SITE, "name": "a"}),
    "circular dependency between": template(site("a", dependsOn=["b"]), site("b", {"v": "[reference('a')]"})),
    "circular dependency": template(
        module("m", template(site("in", {"v": "[reference('a')]"})), scope="outer"),
        site("a", dependsOn=["m"]),
    ),
    "extensions, such as Microsoft Graph": template(extensions={"graph": {}}),
    "onlyIfNotExists": template(site("a", **{"@options": {"onlyIfNotExists": []}})),
    "count must be between 0 and 800": template(site("a", copy={"name": "c", "count": 801})),
    "at most 800 resources": template(*(site(f"s{n}") for n in range(801))),
    "at most 256 parameters": template(parameters={f"p{n}": {} for n in range(257)}),
    "at most 64 outputs": template(outputs={f"o{n}": {} for n in range(65)}),
    "template: the value must be of type object": template(resource("Microsoft.Resources/deployments/", "m")),
    "nested at most 10 levels": nested(limits.DEPLOYMENT_DEPTH_MAX + 1),
}


@pytest.mark.parametrize("problem", INVALID)
def test_an_invalid_template_is_rejected_before_any_write(cloud, problem):
    assert problem in cloud.rejection(INVALID[problem])
    assert cloud.documents.is_empty()


def test_an_undeclared_parameter_is_rejected(cloud):
    assert "parameters.extra: the template has no such" in cloud.rejection(template(), {"extra": 1})


LONG = {"K" * 500_000: 1}
EXPANDING = {
    "loops": template(variables=loops(5)),
    "modules": nested(8, 8),
    "module fields": template(module("[string(copyIndex())]", template(**LONG), copy={"count": 5})),
    "resource fields": template(site("a", condition=False, copy={"count": 5}, **LONG)),
    "type fields": template(parameters={"p": {"items": LONG, "defaultValue": [1] * 5}}),
}


@pytest.mark.parametrize("source", EXPANDING.values(), ids=EXPANDING)
def test_a_template_that_expands_without_bound_exhausts_its_budget(cloud, source, monkeypatch):
    monkeypatch.setattr(runner, "_YieldingBudget", lambda: Budget(20_000))
    assert "evaluation steps" in cloud.rejection(source)


def test_the_resources_of_nested_deployments_are_counted_together(cloud, monkeypatch):
    monkeypatch.setattr(limits, "DEPLOYMENT_RESOURCES_MAX", 11)
    assert "at most 11 resources" in cloud.rejection(nested(2, 3))


def places(value):
    for key in value if isinstance(value, dict) else range(len(value)) if isinstance(value, list) else ():
        yield value, key
        yield from places(value[key])


@pytest.mark.parametrize("seed", range(2))
def test_a_damaged_request_is_accepted_or_rejected_but_never_crashes(cloud, seed):
    generator = random.Random(seed)
    replacements = [
        None,
        True,
        -1,
        1.5,
        "",
        "/",
        "[",
        "[null()]",
        "[reference('old')]",
        [],
        [[]],
        {},
        {"": 1},
    ]
    for _ in range(60):
        body = copy.deepcopy(request(VERSION_2))
        container, key = generator.choice(list(places(body)))
        container[key] = generator.choice(replacements)
        assert cloud.call("POST", f"{D}/whatIf", body).status in {200, 400, 404}
