"""Azure's JavaScript SDK, unchanged, in a real node against a real pool (G2, G8)."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.support.azure_programs import documented_program, environment, run
from tests.support.running_pool import ROOT, RunningPool

SDK = ROOT / ".javascript"

pytestmark = [
    pytest.mark.shared_pool("clients"),
    pytest.mark.needs("javascript"),
    pytest.mark.pool,
    pytest.mark.slow,
    pytest.mark.skipif(shutil.which("node") is None, reason="node is not on this machine"),
    pytest.mark.skipif(
        not (SDK / ".installed").exists(), reason="Azure's SDK is not installed (scripts/setup javascript)"
    ),
]


def node(program: str, pool: RunningPool) -> str:
    """Run a module that can import the SDK, with only the variables that ``mhsm env`` exports."""
    return run("node", "--input-type=module", program=program, variables=environment(pool), directory=SDK)


def test_a_program_uses_keys(pool: RunningPool) -> None:
    """Create, sign, encrypt, decrypt, list, delete with the poller, and purge."""
    assert node(Path(__file__).with_name("keys.mjs").read_text(), pool) == "done\n"


def test_the_documented_javascript_example_creates_a_valid_signature(pool: RunningPool) -> None:
    """It runs unchanged, and the pool verifies its signature."""
    verify = """
    const verifier = new CryptographyClient(key, credential, options);
    console.log((await verifier.verify("ES256", Buffer.alloc(32), signed.result)).result);
    """
    assert node(documented_program("guides/azure/sdks.md", "## JavaScript") + verify, pool) == "true\n"
