"""Options of mhsm up in MHSM_* variables."""

from __future__ import annotations

from typing import Any

import click
import pytest
from click.core import ParameterSource

from hsm_pool.cli.pool.up.up_command import up


def given(monkeypatch: pytest.MonkeyPatch, *arguments: str, **variables: str) -> dict[str, Any]:
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    context = up.make_context("up", list(arguments))
    names = [name for name in context.params if context.get_parameter_source(name) != ParameterSource.DEFAULT]
    return {name: context.params[name] for name in names}


@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        ({"MHSM_PORT": "8443", "MHSM_PROXY_PORT": "8080"}, {"rest_port": 8443, "proxy_port": 8080}),
        ({"MHSM_REST_PORT": "8443\r"}, {"rest_port": 8443}),
        ({"MHSM_ACTIVATE": "true", "MHSM_ATTENDED": "0"}, {"activate": True, "attended": False}),
        ({"MHSM_ALLOW_HOST": "a.test, b.test"}, {"allowed_hosts": ("a.test", "b.test")}),
        ({"MHSM_TESTING": "1", "MHSM_STRICT": "true"}, {"testing": True, "strict": True}),
        ({"MHSM_STRICT_EXCEPT": "throttling"}, {"strict_except": ("throttling",)}),
        ({"MHSM_PORT": ""}, {}),
        ({"MHSM_PORT": "tcp://10.0.0.1:8443"}, {}),
    ],
)
def test_variables_set_options(
    monkeypatch: pytest.MonkeyPatch, variables: dict[str, str], expected: dict[str, Any]
) -> None:
    assert given(monkeypatch, **variables) == expected


def test_the_command_line_takes_precedence(monkeypatch: pytest.MonkeyPatch) -> None:
    assert given(monkeypatch, "--port", "9000", MHSM_PORT="8443") == {"rest_port": 9000}


def test_the_start_timeout_also_applies_to_temporary_pools(monkeypatch: pytest.MonkeyPatch) -> None:
    assert given(monkeypatch, "--ignore-env", MHSM_START_TIMEOUT="600") == {"start_timeout": 600}


def test_variables_can_be_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    assert given(monkeypatch, "--ignore-env", MHSM_PORT="http") == {}


@pytest.mark.parametrize(
    ("name", "value"), [("MHSM_PORT", "80"), ("MHSM_ACTIVATE", "maybe"), ("MHSM_START_TIMEOUT", "0")]
)
def test_an_error_names_the_variable(monkeypatch: pytest.MonkeyPatch, name: str, value: str) -> None:
    with pytest.raises(click.BadParameter) as raised:
        given(monkeypatch, **{name: value})
    assert name in raised.value.format_message()
