"""Runs a user's pytest session with the plugin and the pool of a given source tree."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

_RUN_SECONDS = 300
_OWN_SETTINGS = re.compile(r"(MHSM|PYTEST|SSL_CERT)_\w+|\w+_CA_(BUNDLE|CERTS)|(?i:\w+_proxy)")
_SUITE = """
import hsm_pool, pytest
from azure.keyvault.secrets import SecretClient

assert hsm_pool.__file__.startswith({tree!r})

@pytest.mark.parametrize("number", range({count}))
def test_read(key_vault, number):
    key_vault.seed(secrets=dict(password="value"))
    with SecretClient(key_vault.url, key_vault.credential) as client:
        assert client.get_secret("password").value == "value"
"""


def run(tree: Path, project: Path, tests: int, *, proxy: bool = False) -> Path:
    """Run tests that each read one secret, and return the path of the JUnit report."""
    (project / "test_read.py").write_text(_SUITE.format(tree=str(tree), count=tests))
    variables = {name: value for name, value in os.environ.items() if not _OWN_SETTINGS.fullmatch(name)}
    variables["PYTHONPATH"] = os.pathsep.join([str(tree), str(tree / "proto/gen")])
    options = ["-qx", "--junitxml=times.xml", f"--basetemp={project / 'data'}", f"-omhsm_proxy={proxy}"]
    command = [sys.executable, "-m", "pytest", *options, "test_read.py"]
    subprocess.run(command, cwd=project, env=variables, stdout=sys.stderr, timeout=_RUN_SECONDS, check=True)
    return project / "times.xml"
