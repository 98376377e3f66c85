"""The programs in examples/ run unchanged under ``mhsm run``, in a network namespace with only loopback."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.interop.example_runner import TIMEOUT_SECONDS, results, run_examples
from tests.support.running_pool import ROOT

_SMALL = ("sops", "cosign", "vault")
_SCENARIO = (pytest.mark.full, pytest.mark.sampled(count=5))
"""For the examples that show a feature with az, Terraform or Python. The others show a language or a tool."""
_TWO_POOLS = (*_SCENARIO, pytest.mark.pool(count=2))
"""For the examples that create a Managed HSM or a region."""
EXAMPLES = [
    pytest.param(("python", "node"), marks=pytest.mark.needs("python-sdk", "javascript")),
    pytest.param(
        ("java", "dotnet", "go"),
        marks=[pytest.mark.full, pytest.mark.needs("examples/java", "dotnet-azure", "examples/go")],
    ),
    pytest.param(_SMALL, marks=[pytest.mark.full, pytest.mark.needs(*_SMALL)]),
    pytest.param(
        ("spring-boot", "jarsigner"),
        marks=[pytest.mark.full, pytest.mark.needs("examples/spring-boot", "examples/jarsigner")],
    ),
    pytest.param(("rotation-handler",), marks=[*_SCENARIO, pytest.mark.needs("az", "python-sdk")]),
    pytest.param(
        ("diagnostic-logs", str(ROOT / "tests/interop/diagnostic_settings")),
        id="diagnostic-logs",
        marks=[*_SCENARIO, pytest.mark.needs("az", "azurite", "terraform")],
    ),
    pytest.param(("storage-key",), marks=[*_SCENARIO, pytest.mark.needs("az", "azurite")]),
    pytest.param(("sql-protector",), marks=[*_SCENARIO, pytest.mark.needs("az")]),
    pytest.param(("kubernetes",), marks=[*_SCENARIO, pytest.mark.needs("az", "python-sdk", "kubernetes")]),
    pytest.param(("information-protection",), marks=[*_SCENARIO, pytest.mark.needs("az")]),
    pytest.param(("az-rbac",), marks=[*_SCENARIO, pytest.mark.needs("az")]),
    pytest.param(("az-web-app",), marks=[*_SCENARIO, pytest.mark.needs("az")]),
    pytest.param(("bicep",), marks=[pytest.mark.full, pytest.mark.needs("az", "bicep")]),
    pytest.param(("az",), marks=[*_TWO_POOLS, pytest.mark.needs("az", "azurite")]),
    pytest.param(("disaster-recovery",), marks=[*_TWO_POOLS, pytest.mark.needs("az", "azurite")]),
    pytest.param(("regions",), marks=[*_TWO_POOLS, pytest.mark.needs("python-sdk")]),
    # The policies of the first and the clock of the second would disturb the next group, but not each other.
    pytest.param(
        ("--parallel", "azure-policy", "terraform-encryption"),
        id="azure-policy-terraform-encryption",
        marks=[*_SCENARIO, pytest.mark.needs("terraform", "az", "bicep")],
    ),
    # These mostly wait for the provider's polls. Two of them create a Managed HSM.
    pytest.param(
        (
            "--parallel",
            "terraform",
            "terraform-private",
            "terraform-identity",
            str(ROOT / "tests/interop/recorded_types"),
        ),
        id="terraform",
        marks=[*_SCENARIO, pytest.mark.pool(count=3), pytest.mark.needs("terraform")],
    ),
]
"""The arguments of the script. Each group shares one pool."""


@pytest.mark.pool
@pytest.mark.slow
@pytest.mark.independent
@pytest.mark.timeout(TIMEOUT_SECONDS + 180)
@pytest.mark.parametrize("arguments", EXAMPLES, ids="-".join)
def test_examples_pass(arguments: tuple[str, ...]) -> None:
    code, output = run_examples(*arguments)
    expected = [("passed", name) for name in arguments if name != "--parallel"]
    assert (code, results(output)) == (0, expected), output


@pytest.mark.pool
@pytest.mark.full
@pytest.mark.needs("terraform", "python-sdk")
@pytest.mark.parametrize("options", [[], ["--parallel"]], ids=["serial", "parallel"])
def test_a_failure_sets_the_exit_code_and_later_examples_run(tmp_path: Path, options: list[str]) -> None:
    """The configuration applies, but its plan is never empty."""
    (tmp_path / "main.tf").write_text(
        'variable "stage" { default = "one" }\nresource "terraform_data" "now" { input = timestamp() }\n'
    )
    code, output = run_examples(*options, str(tmp_path), "python")
    assert "Apply complete" in output
    assert (code, results(output)) == (1, [("FAILED", str(tmp_path)), ("passed", "python")]), output


@pytest.mark.parametrize(
    ("argument", "message"),
    [("ruby", "unknown example 'ruby'"), ("", "unknown example ''"), ("./missing", "contains no .tf file")],
)
def test_an_invalid_argument_is_a_usage_error(argument: str, message: str) -> None:
    code, output = run_examples(argument)
    assert code == 2
    assert message in output


def test_the_script_runs_every_example() -> None:
    _, output = run_examples("ruby")
    offered = output.partition("choose from: ")[2].split()
    assert sorted(offered) == sorted(path.parent.name for path in ROOT.glob("examples/*/run.sh"))
