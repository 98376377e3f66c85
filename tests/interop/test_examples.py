"""The Python programs in the docs run unchanged against a real pool (G2)."""

from __future__ import annotations

import pytest

pytest.importorskip("azure.keyvault.keys", reason="Azure's SDK is not installed (scripts/setup azure)")
pytest.importorskip("azure.identity", reason="Azure's SDK is not installed, see above")

from tests.support.azure_programs import documented_program, environment, run_python
from tests.support.gateway_client import proxy_variables
from tests.support.running_pool import RunningPool

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.shared_pool("clients")]


def test_the_first_python_example_creates_a_valid_signature(pool: RunningPool) -> None:
    """The pool verifies the program's signature."""
    verify = """
verifier = CryptographyClient(key, credential)
print(verifier.verify(SignatureAlgorithm.es256, bytes(32), signed.signature).is_valid)
"""
    assert (
        run_python(documented_program("guides/azure/sdks.md", "## Python") + verify, environment(pool))
        == "True\n"
    )


def test_data_stays_readable_after_its_protecting_key_is_rotated(pool: RunningPool) -> None:
    """The old version of the protecting key ends up disabled, and the data is still readable."""
    printed = run_python(
        documented_program("guides/keys/key-hierarchy.md", "# A key hierarchy"), environment(pool)
    )
    assert printed == "the rows of customers\nthe rows of orders\n"
    with pool.client() as user:
        assert [one.attributes.enabled for one in user.list_key_versions("keys/protector")].count(False) == 1


def test_the_program_in_the_readme_runs_with_its_production_url(pool: RunningPool) -> None:
    program = documented_program("../README.md", "## Run an Azure program")
    printed = run_python(program, proxy_variables(pool.directory))
    assert printed.startswith("https://contoso.managedhsm.azure.net/keys/signer/")
