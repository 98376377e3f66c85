"""The pytest plugin's chaos fixture, used by a user's test suite in a separate pytest run (G1, G2)."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full]

SUITE = """
import os, ssl, urllib.request

def test_it_is_active_and_named(managed_hsm):
    with managed_hsm.client() as client:
        client.create_key("signer", key_type=2, curve=1)
    assert os.environ["AZURE_KEYVAULT_URL"] == managed_hsm.url
    trusted = ssl.create_default_context(cafile=os.environ["SSL_CERT_FILE"])
    try:
        urllib.request.urlopen(managed_hsm.url + "/keys?api-version=7.5", context=trusted)
    except urllib.error.HTTPError as refused:
        assert refused.code == 401

def test_it_serves_while_partitions_break(managed_hsm, managed_hsm_chaos):
    with managed_hsm.client() as client:
        client.create_key("broken", key_type=2, curve=1)
        for broken in (managed_hsm_chaos.kill, managed_hsm_chaos.pause, managed_hsm_chaos.cut_off):
            broken(0)
            client.sign("keys/broken", "ES256", bytes(32))
            managed_hsm_chaos.heal()

def test_it_survives(managed_hsm, managed_hsm_chaos):
    with managed_hsm.client() as client:
        client.create_key("struck", key_type=2, curve=1)
        faults = ("kill-partition", "pause-store-leader")
        with managed_hsm_chaos.inject_faults(*faults, every_seconds=1) as struck:
            while len(struck) < 3:
                client.sign("keys/struck", "ES256", bytes(32))
    assert {one.name for one in struck} == {"kill-partition", "pause-store-leader"}
"""


def test_a_users_test_suite_gets_a_pool_from_the_plugin(tmp_path: Path) -> None:
    """Pytest discovers the fixtures by itself, with only the installed package available."""
    (tmp_path / "test_mine.py").write_text(SUITE)
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-q",
        "-p",
        "no:cacheprovider",
        "--basetemp",
        str(tmp_path / "t"),
    ]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=280, check=False)
    assert (done.returncode, done.stdout.splitlines()[-1][:8]) == (0, "3 passed"), done.stdout + done.stderr
