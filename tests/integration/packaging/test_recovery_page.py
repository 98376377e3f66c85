"""The page on recovering a lost pool works as printed, from a checkout, without root or a network."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

import pytest

from tests.support import tutorials
from tests.support.running_pool import ROOT
from tests.support.unprivileged_machine import MHSM, unprivileged_machine

PAGE = ROOT / "docs/guides/operating/recovery-drill.md"


def test_the_page_is_short_and_uses_the_readmes_program_and_download() -> None:
    page = PAGE.read_text()
    readme = (ROOT / "README.md").read_text()
    assert len(page.split()) <= 700
    (program,) = re.findall(r"(?s)```python\n.*?```", page)
    assert program in readme
    (options,) = re.findall(r'security-domain-download" (.*\\\n.*\n)', page)
    assert f"mhsm security-domain download {options}" in readme


@pytest.mark.pool
@pytest.mark.slow
@pytest.mark.full
@pytest.mark.needs("python-sdk")
@pytest.mark.timeout(600)
def test_a_signature_verifies_and_the_program_works_after_the_recovery(tmp_path: Path) -> None:
    variables = {"PATH": os.environ["PATH"], "HOME": str(tmp_path)}
    with unprivileged_machine() as enter:
        enter.append(f"--wd={ROOT}")
        try:
            tutorials.follow(PAGE.read_text(), enter, variables, ROOT)
        finally:
            down = [*enter, *MHSM, "down", "--data-dir", str(tmp_path / "drill/pool")]
            subprocess.run(down, env=variables, capture_output=True, check=False)
