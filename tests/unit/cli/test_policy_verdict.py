"""``mhsm policy report`` prints a count of violations only if it has checked something."""

from __future__ import annotations

import pytest

from hsm_pool.cli.tools.policy_commands import _lines
from hsm_pool.tools.policy.policy_report import Report


@pytest.mark.parametrize(
    ("report", "line"),
    [
        (Report(assignments=1), "not checked: no assignment applies to any resource or object"),
        (Report(assignments=1, gaps=["vaults/kv1/keys: denied"]), "not checked: vaults/kv1/keys: denied"),
        (Report(assignments=1, checked=2), "0 violations of 1 assignment; resources and objects checked: 2"),
    ],
)
def test_zero_violations_are_reported_only_after_a_check(report: Report, line: str) -> None:
    assert list(_lines(report)) == [line]
