"""check-share opens the security-domain files that each release writes, in both formats."""

from __future__ import annotations

import pytest

from security_domain.officers import save_private_key
from tests.upgrade.released import CURRENT

pytestmark = pytest.mark.full

_WRITE = """
import sys
from pathlib import Path
from security_domain import domain
from security_domain.azure import domain as azure_domain

assert domain.__file__.startswith(sys.argv[1]), domain.__file__
certificates = [bytes.fromhex(line) for line in sys.stdin]
new = domain.create("pool", 1, certificates, 2)
Path("native").write_bytes(new.file)
Path("azure").write_bytes(azure_domain.make(new.core, new.file, certificates, 2))
"""


def test_every_officer_opens_their_share(release, program_of, officers, tmp_path):
    program = program_of(release, compiled=False)
    certificates = "\n".join(officer.certificate_der.hex() for officer in officers)
    program.python("-c", _WRITE, str(program.tree), directory=tmp_path, given=certificates)
    commands = []
    for number, officer in enumerate(officers):
        (tmp_path / f"{number}.key").write_bytes(save_private_key(officer.key))
        commands += [
            f"mhsm security-domain check-share --security-domain {file} --officer-key {number}.key"
            for file in ("native", "azure")
        ]
    for printed in CURRENT.commands(*commands, home=tmp_path):
        assert "opens a valid share" in printed.output
