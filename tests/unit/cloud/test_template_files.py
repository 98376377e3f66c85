"""Reading templates and parameters, and deploying them as a client."""

from __future__ import annotations

import json
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from hsm_pool.cli.common.failures import failure_of
from hsm_pool.cli.main import mhsm
from hsm_pool.client.cloud_errors import CloudError, OutcomeUnknown
from hsm_pool.cloud.deploy import deploying
from hsm_pool.cloud.deploy.template_files import TemplateFile
from security_domain.errors import UnreadableFile

SECRET = "correct-horse"
TEMPLATE = {
    "definitions": {"port": {"type": "int"}},
    "parameters": {
        "text": {"type": "secureString"},
        "count": {"$ref": "#/definitions/port"},
        "flag": {"type": "bool"},
        "tags": {"type": "secureObject"},
    },
    "resources": [],
}


@pytest.fixture
def write(tmp_path):
    def written(name, content, encoding="utf-8"):
        (tmp_path / name).write_text(content if isinstance(content, str) else json.dumps(content), encoding)
        return tmp_path / name

    return written


@pytest.fixture
def bicep(write, tmp_path, monkeypatch):
    """Put a script named bicep on the PATH."""
    monkeypatch.setenv("PATH", str(tmp_path))
    return lambda script: write("bicep", f"#!/bin/sh\n{script}").chmod(0o700)


def test_text_gets_the_declared_type_and_the_last_value_wins(write):
    file = TemplateFile.load(write("main.json", TEMPLATE))
    given = '// comment\r\n{"parameters": {"Count": {"value": 1}, "text": {"value": "a"},}}'
    file.add_file(write("parameters.json", given, "utf-16"))
    for name, text in {"TEXT": "007", "flag": "True", "tags": '{"a": 1}'}.items():
        file.add_text(name, text)
    values = {"count": 1, "text": "007", "flag": True, "tags": {"a": 1}}
    assert file.parameters == {name: {"value": value} for name, value in values.items()}
    file.add_text("count", "-8")
    assert file.parameters["count"] == {"value": -8}


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("count", "count must be an integer"),
        ("flag", "flag must be true or false"),
        ("tags", "tags must be a JSON object"),
        (SECRET, "not in the template, which has: text, count"),
    ],
)
def test_an_invalid_value_is_not_quoted(name, message):
    with pytest.raises(UnreadableFile, match=message) as raised:
        TemplateFile(TEMPLATE).add_text(name, SECRET)
    assert SECRET not in str(raised.value)


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ({"text": SECRET}, "text must be an object with the field value or reference"),
        ({"parameters": {"other": {"value": 1}}}, "'other' is not in the template"),
        ({"parameters": []}, "parameters must be an object"),
        (TEMPLATE, "is a template, not a parameter file"),
        ([], "must contain a JSON object"),
        ('{\n"text": "' + SECRET, "invalid JSON in line 2"),
    ],
)
def test_invalid_parameter_files(write, content, message):
    with pytest.raises(UnreadableFile, match=message) as raised:
        TemplateFile(TEMPLATE).add_file(write("parameters.json", content))
    assert SECRET not in str(raised.value)


@pytest.mark.parametrize(
    ("schema", "message"),
    [("deploymentParameters", "is a parameter file"), ("tenantDeploymentTemplate", "target scope must be")],
)
def test_other_schemas_are_rejected(write, schema, message):
    with pytest.raises(UnreadableFile, match=message):
        TemplateFile.load(write("main.json", TEMPLATE | {"$schema": f"schemas/{schema}.json#"}))


def test_a_bicepparam_file_is_compiled_without_restoring_modules(write, bicep):
    parameters = json.dumps({"parameters": {"count": {"value": 3}}})
    output = json.dumps({"templateJson": json.dumps(TEMPLATE), "parametersJson": parameters})
    bicep(f"[ \"$1 $3 $4\" = 'build-params --stdout --no-restore' ] && printf %s '{output}'")
    assert TemplateFile.load(write("a.bicepparam", "using")) == TemplateFile(
        TEMPLATE, {"count": {"value": 3}}
    )


def test_compiler_errors_are_listed_without_parameter_values(write, bicep):
    with pytest.raises(UnreadableFile, match="not found on the PATH") as raised:
        TemplateFile.load(write("a.bicep", "param a int"))
    assert "bicep-install" in raised.value.remedy
    lines = ["a.bicep(1,1) : Warning unused", "a.bicep(2,1) : Error BCP190: not restored"]
    lines.append(f"a.bicepparam(2,1) : Error BCP033: got '{SECRET}'.")
    bicep("".join(f'echo "{line}" >&2\n' for line in lines) + "exit 1")
    with pytest.raises(UnreadableFile) as raised:
        TemplateFile.load(write("a.bicepparam", "using"))
    failure = failure_of(raised.value)
    assert failure.details == (f"  {lines[1]}", "  a.bicepparam(2,1) : Error BCP033: got ....")
    assert "bicep restore" in failure.next_steps


@pytest.mark.parametrize(
    ("arguments", "code", "message"),
    [
        (["-p", "count=1", f"text={SECRET}"], 2, "repeat --parameters"),
        (["-p", f"text=@{SECRET}"], 1, "the file for the parameter text cannot be read"),
        (["-g", "a/b"], 2, "--resource-group must have"),
    ],
)
def test_the_command_checks_its_arguments_before_it_needs_a_pool(write, arguments, code, message):
    result = CliRunner().invoke(mhsm, ["deploy", str(write("main.json", TEMPLATE)), *arguments])
    assert (result.exit_code, message in result.output, SECRET in result.output) == (code, True, False)


def deploy(put, timeout_seconds=10):
    def call(method, _target, _body=None):
        return put() if method == "PUT" else {}

    client = SimpleNamespace(subscription="/subscriptions/s", call=call)
    deployment = deploying.Deployment(TemplateFile(TEMPLATE), "main", "shop", "westeurope")
    with pytest.raises(CloudError) as raised:
        deploying.deploy(client, deployment, None, timeout_seconds)
    return raised.value


def test_a_failed_deployment_lists_its_nested_errors():
    cause = {"code": "Forbidden", "message": "No\nrole.", "target": "/s/providers/Microsoft.Web/sites/a"}
    error = {"code": "DeploymentFailed", "message": "One failed.", "details": [cause]}
    failure = failure_of(deploy(lambda: {"properties": {"provisioningState": "Failed", "error": error}}))
    assert (failure.exit_code, failure.reason) == (1, "DeploymentFailed")
    assert failure.details == (
        "  DeploymentFailed: One failed.",
        "    Forbidden (Microsoft.Web/sites/a): No role.",
    )


def test_the_outcome_is_unknown_after_a_timeout():
    error = deploy(lambda: {"properties": {"provisioningState": "Running"}}, timeout_seconds=-1)
    assert isinstance(error, OutcomeUnknown)
    assert (failure_of(error).exit_code, failure_of(error).definite) == (7, False)
