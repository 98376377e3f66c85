"""The errors and limits in docs/reference/python.md and grpc-api.md match the code."""

from __future__ import annotations

import re

from hsm_pool import errors, limits
from hsm_pool.client.errors import ClientError
from tests.support.running_pool import ROOT

PAGE = (ROOT / "docs/reference/python.md").read_text()
GRPC_PAGE = (ROOT / "docs/reference/grpc-api.md").read_text()
TEXT = " ".join(PAGE.split())


def test_the_errors_with_an_unknown_outcome_are_documented() -> None:
    open_ones = [f"`{reason}`" for reason, kind in errors.BY_REASON.items() if not kind.definite]
    assert f"Only {' and '.join(open_ones)} leave the outcome unknown;" in GRPC_PAGE


def test_every_client_error_is_documented() -> None:
    shown = {
        (name, definite) for name, definite in re.findall(r"^\| `(\w+)` \| (yes|no) \|", PAGE, re.MULTILINE)
    }
    kinds = [kind for direct in ClientError.__subclasses__() for kind in (direct, *direct.__subclasses__())]
    kinds = [kind for kind in kinds if not kind.__name__.startswith("_")]
    assert shown == {(kind.__name__, "yes" if kind.definite else "no") for kind in kinds}


def test_documented_batch_limits_match_the_code() -> None:
    bounds = f"at most {limits.BATCH_ITEMS_MAX} items, or {limits.BATCH_ITEMS_RSA_MAX} if it uses an RSA key."
    bounds += f" Its total size can be at most {limits.REQUEST_BYTES_MAX >> 20} MiB, and each plaintext "
    bounds += f"in it at most {limits.PAYLOAD_BYTES_MAX >> 10} KiB"
    assert bounds in TEXT
