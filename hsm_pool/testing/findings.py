"""Collects each test's compatibility findings: the requests that Azure would have rejected.

They are kept as plain dictionaries, so that pytest-xdist workers can send them to the main process.
"""

from __future__ import annotations

from collections.abc import Iterable
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final

from hsm_pool.client.compat_summary import summary_lines

if TYPE_CHECKING:
    from hsm_pool.client.pool import Pool

Finding = dict[str, Any]
_FIELDS: Final = ("rule", "message", "azure", "remedy", "count")


def take(administrator: Pool, test: str) -> list[Finding]:
    """Fetch and clear the pool's compatibility findings, and label each with the name ``test``.

    A compatibility finding describes a request that Azure would have rejected.
    """
    found = administrator.compat_findings()
    if found:
        administrator.clear_compat_findings()
    return [{"test": test, **{name: getattr(entry, name) for name in _FIELDS}} for entry in found]


def summary(findings: Iterable[Finding]) -> list[str]:
    """Return the lines of pytest's report on the requests that Azure would have rejected.

    The report identifies each request by the test that sent it. It omits vault names, because the fixtures
    generate them at random.
    """
    ordered = sorted(findings, key=lambda finding: (finding["rule"], finding["test"]))
    return summary_lines(SimpleNamespace(vault=finding["test"], **finding) for finding in ordered)
