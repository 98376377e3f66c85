"""The deployments section of a seed."""

from __future__ import annotations

import json

import pytest

from hsm_pool import seed
from hsm_pool.cloud.deploy.template_files import TemplateFile
from hsm_pool.seed import template_schema

TEMPLATE = {"parameters": {"pin": {"type": "string"}, "count": {"type": "int"}}, "resources": []}


@pytest.fixture
def seed_file(tmp_path):
    (tmp_path / "infra").mkdir()
    (tmp_path / "infra/main.json").write_text(json.dumps(TEMPLATE))
    (tmp_path / "all.json").write_text(json.dumps(TEMPLATE | {"$schema": "subscriptionDeploymentTemplate"}))
    (tmp_path / "values.json").write_text('{"pin": {"value": "1"}, "count": {"value": 2}}')

    def write(*entries):
        (tmp_path / "seed.yaml").write_text("deployments:\n" + "".join(f"  - {one}\n" for one in entries))
        return tmp_path / "seed.yaml"

    return write


def test_paths_are_relative_to_the_seed_and_values_override_the_file(seed_file):
    entry = "{template: infra/main.json, parameters_file: values.json, parameters: {pin: 007}}"
    first, second = (one.deployment for one in seed.load(seed_file(entry, "all.json")).templates)
    assert (first.name, first.group, second.name, second.group) == ("main", "default", "all", "")
    assert first.file.parameters == {"pin": {"value": "007"}, "count": {"value": 2}}


@pytest.mark.parametrize(
    ("entry", "message"),
    [
        ("missing.json", "cannot read the file"),
        ("values.json", "must have the field resources"),
        ("infra/main.json", "has the same name"),
        ("{name: a}", "must have template"),
        ("{template: all.json, resource_group: a}", "targets the subscription"),
        ("{template: all.json, name: a/b}", "must have 1 to 64"),
        ("{template: all.json, parameters: {count: hunter2}}", "must be an integer"),
        ("{template: all.json, parameters: {hunter2: a}}", "not in the template"),
        ("{template: all.json, parameters: {pin: [hunter2]}}", "as JSON in single quotes"),
    ],
)
def test_an_invalid_entry_names_its_line(seed_file, entry, message):
    with pytest.raises(seed.InvalidSeed, match=f"line 3 .*{message}") as raised:
        seed.load(seed_file("infra/main.json", entry))
    assert "hunter2" not in str(raised.value)


def test_the_files_for_a_container_load_without_a_compiler(seed_file, tmp_path, monkeypatch):
    (tmp_path / "main.bicep").write_text("param pin string")
    (tmp_path / "bicep").write_text(f"#!/bin/sh\necho '{json.dumps(TEMPLATE)}'")
    (tmp_path / "bicep").chmod(0o700)
    monkeypatch.setenv("PATH", str(tmp_path))
    files = template_schema.compiled_files(seed_file("{template: main.bicep, parameters_file: values.json}"))
    assert list(files) == ["main.bicep", "values.json"]
    (tmp_path / "bicep").unlink()
    (tmp_path / "main.bicep").write_bytes(files["main.bicep"])
    assert TemplateFile.load(tmp_path / "main.bicep").template == TEMPLATE
