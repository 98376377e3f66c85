"""Plants bugs in the code that writes and reads records."""

from __future__ import annotations

import contextlib
from dataclasses import replace

import pytest

from hsm_pool.partition.store import codec, read_back
from tests.support.firmware import edited_sources

SCOPE = "/keys/payroll"
BUGS = {
    "record": ("_payload_fields", lambda real, payload: real(payload) | {"origin": 99}),
    "material": ("_encode_sealed", lambda real, sealed: real(replace(sealed, nonce=bytes(12)))),
}


@contextlib.contextmanager
def faulty_writer(bug):
    """Write as a faulty image of release 1.3 does, without a read-back."""
    function, broken = BUGS[bug]
    real = getattr(codec, function)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(read_back, "_find_difference", lambda *_: "")
        patch.setattr(codec, function, lambda given: broken(real, given))
        yield


def with_faulty_decoder(directory):
    """Return a copy of the sources that cannot read a role assignment at SCOPE."""
    bug = f'scope=entry.scope if entry.scope != "{SCOPE}" else int(entry.scope),'
    return edited_sources(
        directory, "hsm_pool/partition/store/codec.py", "                scope=entry.scope,", bug
    )
