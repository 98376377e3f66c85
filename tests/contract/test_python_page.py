"""The errors, timeouts and limits in docs/reference/python.md and grpc-api.md match the code."""

from __future__ import annotations

import ast
import inspect
import re
from collections import defaultdict

import pytest

from hsm_pool import errors, limits
from hsm_pool.client.calls import ATTEMPT_SECONDS, CALL_SECONDS
from hsm_pool.client.errors import ClientError
from hsm_pool.client.transport.retry import retriable
from tests.support.running_pool import ROOT

PAGE = (ROOT / "docs/reference/python.md").read_text()
GRPC_PAGE = (ROOT / "docs/reference/grpc-api.md").read_text()
TEXT = " ".join(PAGE.split())
FAMILIES = (errors.RequestError, errors.StateError, errors.AvailabilityError, errors.AccessError)
KINDS = {
    "read": "a read",
    "slow_read": "a read of the audit log, a ceremony's state or a part of a backup",
    "crypto": "a cryptographic operation or key release",
    "mutation": "a change to keys or roles",
    "ceremony": "a step of a ceremony, backup or restore",
}


def table(name: str, page: str = PAGE) -> list[str]:
    """Return the table rows between two markers on the page, without the header."""
    found = re.search(f"<!-- {name} -->\n(.*?)<!-- /{name} -->", page, re.DOTALL)
    assert found
    return found[1].splitlines()[2:]


def metadata() -> dict[str, set[str]]:
    """Return the metadata keys that the product passes to each error class."""
    classes = {kind.__name__ for kind in errors.BY_REASON.values()}
    given: dict[str, set[str]] = defaultdict(set)
    for path in (ROOT / "hsm_pool").rglob("*.py"):
        source = path.read_text()
        if not any(f"{name}(" in source for name in classes):
            continue
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Call):
                name = getattr(node.func, "attr", getattr(node.func, "id", ""))
                if name in classes:
                    given[name] |= {keyword.arg for keyword in node.keywords if keyword.arg}
    return given


def retry_advice(kind: type[errors.MHSMError]) -> str:
    """Return the table's column "retry": what the Python client does with an error."""
    if not kind.definite:
        return "same `request_id`"
    if retriable(kind.__new__(kind)):
        return "yes"
    return "new request" if kind.code == "ABORTED" else "no"


@pytest.mark.slow
def test_the_documented_error_table_matches_the_code() -> None:
    """Reason, status code, retry advice, class, family, metadata, and the class's own sentence."""
    given = metadata()
    assert given["InvalidField"] == {"field"}
    rows = []
    for reason, kind in errors.BY_REASON.items():
        family = next((family.__name__ for family in FAMILIES if issubclass(kind, family)), "")
        names = ", ".join(sorted(given[kind.__name__]))
        meaning = (inspect.getdoc(kind) or "").splitlines()[0]
        columns = (f"`{reason}`", kind.code, retry_advice(kind), kind.__name__, family, names, meaning)
        rows.append(f"| {' | '.join(columns)} |")
    assert table("errors", GRPC_PAGE) == rows, "the page should say:\n" + "\n".join(rows)
    open_ones = [f"`{reason}`" for reason, kind in errors.BY_REASON.items() if not kind.definite]
    assert f"Only {' and '.join(open_ones)} leave the outcome unknown;" in GRPC_PAGE


def test_every_client_error_is_documented() -> None:
    shown = {
        (name, definite) for name, definite in re.findall(r"^\| `(\w+)` \| (yes|no) \|", PAGE, re.MULTILINE)
    }
    kinds = [kind for direct in ClientError.__subclasses__() for kind in (direct, *direct.__subclasses__())]
    kinds = [kind for kind in kinds if not kind.__name__.startswith("_")]
    assert shown == {(kind.__name__, "yes" if kind.definite else "no") for kind in kinds}


def test_documented_timeouts_match_the_code() -> None:
    rows = [
        f"| {KINDS[kind]} | {ATTEMPT_SECONDS[kind]:.0f} s | {CALL_SECONDS[kind]:.0f} s |"
        for kind in ATTEMPT_SECONDS
    ]
    assert table("timeouts") == rows, "the page should say:\n" + "\n".join(rows)


def test_documented_batch_limits_match_the_code() -> None:
    bounds = f"at most {limits.BATCH_ITEMS_MAX} items, or {limits.BATCH_ITEMS_RSA_MAX} if it uses an RSA key."
    bounds += f" Its total size can be at most {limits.REQUEST_BYTES_MAX >> 20} MiB, and each plaintext "
    bounds += f"in it at most {limits.PAYLOAD_BYTES_MAX >> 10} KiB"
    assert bounds in TEXT
