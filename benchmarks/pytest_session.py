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
import hsm_pool
from azure.keyvault.secrets import SecretClient

assert hsm_pool.__file__.startswith({tree!r})

def test_read(key_vault):
    key_vault.seed(secrets=dict(password="value"))
    with SecretClient(key_vault.url, key_vault.credential) as client:
        assert client.get_secret("password").value == "value"
"""


def run(tree: Path, project: Path) -> None:
    """Run one test, which reads a secret."""
    (project / "test_read.py").write_text(_SUITE.format(tree=str(tree)))
    variables = {name: value for name, value in os.environ.items() if not _OWN_SETTINGS.fullmatch(name)}
    variables["PYTHONPATH"] = os.pathsep.join([str(tree), str(tree / "proto/gen")])
    options = ["-qx", f"--basetemp={project / 'data'}", "-omhsm_proxy=False"]
    command = [sys.executable, "-m", "pytest", *options, "test_read.py"]
    subprocess.run(command, cwd=project, env=variables, stdout=sys.stderr, timeout=_RUN_SECONDS, check=True)
