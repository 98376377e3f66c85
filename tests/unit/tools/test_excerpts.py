"""An excerpt of a program's output shows its error, wherever the language prints that."""

from __future__ import annotations

import pytest

from hsm_pool.tools.harness.excerpts import OMISSION, excerpt

ERRORS = (
    "RestError: the caller is not authorized",
    "TypeError [ERR_INVALID_ARG_TYPE]: the value is undefined",
    'Exception in thread "main" com.example.VaultException: status 503',
    "panic: no secret",
    "azure.core.exceptions.HttpResponseError: (Forbidden) no access",
)


@pytest.mark.parametrize("error", ERRORS)
@pytest.mark.parametrize("before", [0, 50])
@pytest.mark.parametrize("after", [0, 3, 50])
def test_the_error_and_the_end_are_shown(error, before, after):
    lines = [*["working"] * before, error, *["    error: { code: 1 }"] * after, "}", "", "Node.js v20"]
    shown = excerpt(lines, 6)
    assert error in shown
    assert shown[-3:] == lines[-3:]
    assert len([line for line in shown if line != OMISSION]) == min(6, len(lines))
    assert (OMISSION in shown) == (len(lines) > 6)


def test_a_repeated_error_does_not_hide_another():
    assert "KeyError: db" in excerpt(["KeyError: db", *["error: retrying"] * 20, *"abcdef"], 6)
