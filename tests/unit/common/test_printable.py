"""Names, descriptions and paths accept the spaces of every language, and errors name a rejected character."""

from __future__ import annotations

import json

import pytest
from click.testing import CliRunner

from fabric_controller import settings
from hsm_pool.cli.main import mhsm
from hsm_pool.cli.pool.programs.dotenv_format import dotenv_line
from hsm_pool.errors import InvalidField
from hsm_pool.partition.services.pipeline import values
from hsm_pool.tools.ceremony_runner.plan import PlanRefused, check_value, parse_plan


def plan_with(title):
    parameters = [{"name": "officer", "prompt": "Name", "kind": "text"}]
    steps = [{"actor": "{officer}", "action": "a", "expected": "b"}]
    return parse_plan(
        json.dumps({"title": title, "purpose": "c", "parameters": parameters, "steps": steps}).encode()
    )


TEXTS = {
    "plan": lambda text: plan_with(text).title,
    "parameter": lambda text: check_value(plan_with("title").parameters[0], text),
    "role": lambda text: values.text(text, "role_name", 1, 10),
}
PATHS = {
    "dotenv": lambda text: dotenv_line("FILE", text),
    "controller": lambda text: settings._absolute_path(f"/{text}", "file"),
}


@pytest.mark.parametrize("use", TEXTS | PATHS)
@pytest.mark.parametrize("character", list("\u00a0\u202f\u3000\u200c"))
def test_spaces_and_joiners_are_preserved(use, character):
    assert f"a{character}b" in (TEXTS | PATHS)[use](f"a{character}b")


@pytest.mark.parametrize("use", TEXTS)
@pytest.mark.parametrize("code", ["001B", "0085", "200B", "2028", "202E"])
def test_a_rejected_character_is_named(use, code):
    with pytest.raises((PlanRefused, InvalidField), match=rf"U\+{code}"):
        TEXTS[use](f"a{chr(int(code, 16))}b")


def test_an_invalid_answer_names_the_answers_file(tmp_path):
    answers = tmp_path / "answers.json"
    answers.write_text(json.dumps({"parameters": {"officer_a": "a\u200bb"}}))
    result = CliRunner().invoke(mhsm, ["ceremony", "run", "recovery", "--dry-run", "--answers", str(answers)])
    assert result.exit_code == 2
    assert f"{answers}: parameter officer_a" in result.stderr
