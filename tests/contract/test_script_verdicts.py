"""The checks in scripts/ and examples/ fail when a step fails, gives a wrong result, or checks nothing."""

from __future__ import annotations

import json
import os
import re
import runpy
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from tests.blindness import __main__ as blindness
from tests.blindness import control, mutants
from tests.blindness.planted import Planted
from tests.blindness.proof import NothingProved, Proof, Result
from tests.blindness.scans import Scanned
from tests.support.running_pool import ROOT

pytestmark = pytest.mark.exhaustive

SCRIPTS = ROOT / "scripts"


def write_program(path: Path, body: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{body}\n")
    path.chmod(0o755)


@pytest.mark.parametrize(
    ("script", "failing", "exit_code"),
    [
        ("check", "nothing", 0),
        ("check", "ruff format", 7),
        ("check", "ruff check", 7),
        ("check", "mypy", 7),
        ("check", "lint-imports", 7),
        ("check", "python scripts/dev/lint-proto", 7),
        ("check", "mkdocs", 7),
        ("test --quick", "nothing", 0),
        ("test --quick", "mkdocs", 7),
        ("test --quick", "python -m pytest", 7),
        ("test", "setup basic", 7),
        ("test", "python -m pytest", 7),
        ("test", "setup test", 0),
        ("test", "mypy", 0),
        ("test tests/unit", "setup object-store", 7),
        ("test --full", "mypy", 7),
        ("generate client", "python", 7),
        ("coverage false", "nothing", 1),
    ],
)
def test_a_failed_step_fails_its_script(tmp_path: Path, script: str, failing: str, exit_code: int) -> None:
    body = f'case "${{0##*/}} $*" in "{failing}"*) exit 7 ;; esac'
    for name in ("ruff", "mypy", "lint-imports", "python"):
        write_program(tmp_path / ".venv/bin" / name, body)
    write_program(tmp_path / ".programs/docs/bin/mkdocs", body)
    write_program(tmp_path / "scripts/setup", body)
    for name in (
        "check",
        "test",
        "lib/test_tier.sh",
        "generate",
        "generators/generate-client",
        "coverage",
        "lib/coverage_hook.py",
    ):
        (tmp_path / "scripts" / name).parent.mkdir(exist_ok=True)
        shutil.copy(SCRIPTS / name, tmp_path / "scripts" / name)
    name, *arguments = script.split()
    done = subprocess.run([tmp_path / "scripts" / name, *arguments], capture_output=True, check=False)
    assert done.returncode == exit_code, done.stderr


@pytest.mark.parametrize(
    ("arguments", "exit_codes", "runs", "exit_code"),
    [
        ("", (0, 0, 0), ["--basic", "check", "--rest"], 0),
        ("", (1, 0, 0), ["--basic", "check", "--rest"], 1),
        ("", (0, 1, 0), ["--basic", "check", "--rest"], 1),
        ("", (0, 0, 1), ["--basic", "check", "--rest"], 1),
        ("--shuffle 7", (0, 0, 0), ["--basic --shuffle 7", "check", "--rest --shuffle 7"], 0),
        ("-k tests", (5, 0, 0), ["--basic -k tests", "check", "--rest -k tests"], 0),
        ("-k none", (5, 0, 5), ["--basic -k none", "check", "--rest -k none"], 1),
        ("--misspelled", (4, 0, 4), ["--basic --misspelled"], 4),
        ("--full", (0, 0, 0), ["check", "--full"], 0),
        ("./tests/a.py::test_b", (0, 0, 0), ["./tests/a.py::test_b"], 0),
    ],
)
def test_ci_runs_both_halves_and_fails_if_either_fails(
    tmp_path: Path, arguments: str, exit_codes: tuple[int, int, int], runs: list[str], exit_code: int
) -> None:
    basic, check, rest = exit_codes
    # The early installation fails. That must not fail a run whose tests do not need the group.
    write_program(tmp_path / "scripts/setup", '[ "$1" != python-sdk ]')
    write_program(tmp_path / "scripts/check", f"echo check; exit {check}")
    write_program(
        tmp_path / ".venv/bin/python",
        f'shift 4; echo "$@"; case "$1" in --basic) exit {basic};; esac; exit {rest}',
    )
    (tmp_path / ".ci").mkdir()
    (tmp_path / "scripts/lib").mkdir()
    for name in (".ci/run", "scripts/test", "scripts/lib/test_tier.sh"):
        shutil.copy(ROOT / name, tmp_path / name)
    done = subprocess.run(
        [tmp_path / ".ci/run", *arguments.split()], capture_output=True, text=True, check=False
    )
    assert (done.stdout.splitlines(), done.returncode) == (runs, exit_code), done.stderr


@pytest.mark.parametrize(
    ("steps", "failed"),
    [
        ("try echo valid; expect_output ^valid", "0"),
        ("try false; try true", "1"),
        ("try echo invalid; expect_output ^valid; try true", "1"),
    ],
)
def test_a_try_script_remembers_a_failed_command_or_wrong_output(
    tmp_path: Path, steps: str, failed: str
) -> None:
    command = ["bash", "-euc", f'source "$0"; {steps}; echo "$failed"', SCRIPTS / "lib/try_steps.sh"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True)
    assert done.stdout.splitlines()[-1] == failed


@pytest.mark.parametrize(
    ("arguments", "exit_code", "selected"),
    [
        ([], 7, ["test_sign.py", "test_codes.py", "test_parse.py"]),
        (["ckr", "test_sign.py"], 7, ["test_codes.py", "test_sign.py"]),
        (["ckr", "test_misspelled.py"], 2, []),
        (["test_fuzz.py"], 2, []),
    ],
)
def test_check_pkcs11_fails_if_the_suite_fails_or_a_named_test_is_not_run(
    tmp_path: Path, arguments: list[str], exit_code: int, selected: list[str]
) -> None:
    for name in ("test_sign.py", "test_fuzz.py", "ckr/test_codes.py", "x509/test_parse.py"):
        write_program(tmp_path / "testcases" / name, "")
    write_program(tmp_path / "scripts/setup", "")
    mhsm = 'echo PKCS11_PIN=1 PKCS11_MODULE_PATH=module; [ "$2" = setup ] || exec sleep 100'
    write_program(tmp_path / ".venv/bin/mhsm", mhsm)
    write_program(tmp_path / ".pkcs11-check/bin/python", f'echo "{tmp_path}"')
    write_program(tmp_path / ".pkcs11-check/bin/pkcs11-check", 'echo "$@"; exit 7')
    script = shutil.copy(SCRIPTS / "check-pkcs11", tmp_path / "scripts")
    done = subprocess.run([script, *arguments], capture_output=True, text=True, check=False)
    assert (done.returncode, re.findall(r"test_\w+\.py", done.stdout)) == (exit_code, selected)


# The terraform example checks only the exit codes of tofu, and spring-boot connects to a fixed port.
EXAMPLES = sorted(
    {path.parent.name for path in ROOT.glob("examples/*/run.sh")} - {"terraform", "spring-boot"}
)
CLIENTS = (
    "az cosign dotnet etcd go jar jarsigner java kube-apiserver kubectl mhsm mvn node python3 sops tofu vault"
)


@pytest.mark.parametrize("example", EXAMPLES)
def test_an_example_fails_if_its_programs_succeed_without_doing_anything(
    tmp_path: Path, example: str
) -> None:
    called = tmp_path / "called"
    for name in CLIENTS.split():
        write_program(tmp_path / "bin" / name, f': >"{called}"')
    # The examples pipe data to these two, and the writer would get SIGPIPE if they exited without reading it.
    write_program(tmp_path / "bin/az", f'cat >/dev/null; : >"{called}"')
    write_program(tmp_path / "bin/openssl", "cat >/dev/null; echo random")
    variables = dict.fromkeys(
        ("AZURE_SUBSCRIPTION_ID", "AZURE_TENANT_ID", "AZURE_CLIENT_ID", "AZURE_CLIENT_SECRET"), "unused"
    )
    variables["AZURE_STORAGE_CONNECTION_STRING"] = "BlobEndpoint=unused"
    variables["PATH"] = f"{tmp_path / 'bin'}:{os.defpath}"
    variables["TMPDIR"] = str(tmp_path)
    variables["SECONDS"] = "9999"  # ends the examples' waits
    command = [ROOT / "examples" / example / "run.sh", "certificate", "key"]
    done = subprocess.run(command, env=variables, input=b"", capture_output=True, timeout=100, check=False)
    assert (done.returncode, called.exists()) == (1, True), done.stderr


@pytest.mark.parametrize(
    ("error", "failures", "exit_code", "signatures"),
    [("invalid signature", 2, 0, 4), ("invalid signature", 3, 1, 3), ("RESPONSE 403", 1, 1, 1)],
)
def test_the_cosign_example_retries_an_invalid_signature_but_not_a_denial(
    tmp_path: Path, error: str, failures: int, exit_code: int, signatures: int
) -> None:
    log = tmp_path / "signatures"
    body = f"""case "$*" in
        sign-blob*) echo >>"{log}"; : >bundle.json ;;
        *other.txt) exit 1 ;;
        verify-blob*azurekms*) if [ "$(wc -l <"{log}")" -le {failures} ]; then echo {error} >&2; exit 1; fi ;;
    esac"""
    write_program(tmp_path / "bin/cosign", body)
    variables = {"PATH": f"{tmp_path / 'bin'}:{os.defpath}", "TMPDIR": str(tmp_path)}
    command = [ROOT / "examples/cosign/run.sh"]
    done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=100, check=False)
    assert (done.returncode, log.read_text().count("\n")) == (exit_code, signatures)
    assert error in done.stderr


def test_lint_proto_finds_changed_missing_and_extra_files(tmp_path: Path) -> None:
    for name in ("old/same.py", "new/same.py", "old/changed.pyi", "old/extra.py", "new/missing.py"):
        write_program(tmp_path / name, "")
    write_program(tmp_path / "new/changed.pyi", "changed")
    differences = runpy.run_path(str(SCRIPTS / "dev/lint-proto"))["differences"]
    assert differences(tmp_path / "old", tmp_path / "new") == ["changed.pyi", "extra.py", "missing.py"]


@pytest.mark.parametrize(
    ("outcomes", "exit_code"),
    [([], 1), (["skipped"], 1), (["passed", "failure"], 1), (["passed", "skipped"], 0)],
)
def test_azure_suites_fails_if_a_test_fails_or_none_ran(
    monkeypatch: pytest.MonkeyPatch, outcomes: list[str], exit_code: int
) -> None:
    from tests.interop import azure_suites

    monkeypatch.setattr(azure_suites, "run", lambda *_: [("test", outcome, "") for outcome in outcomes])
    monkeypatch.setattr(sys, "argv", ["azure-suites", "azure-keyvault-secrets"])
    assert azure_suites.main() == exit_code


CLEAN = Scanned("memory", "", 1, Counter())
LEAKED = Scanned("memory", "", 1, Counter({"RSA key (raw)": 1}))


@pytest.mark.parametrize(
    ("result", "missed_mutants", "exit_code"),
    [
        (Result([CLEAN], forms=1, control_hits=2), 0, 0),
        (Result([CLEAN], forms=1, control_hits=2), 1, 1),
        (Result([LEAKED], forms=1, control_hits=2), 0, 1),
        (Result([CLEAN], ["a reply had text"], forms=1, control_hits=2), 0, 1),
        (Result([CLEAN], forms=1, control_hits=1), 0, 1),
        (Result([CLEAN]), 0, 1),
    ],
    ids=["sound", "missed mutant", "leak", "outside the contract", "failed control", "no secrets"],
)
def test_prove_blind_fails_unless_every_part_passes(
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    result: Result,
    missed_mutants: int,
    exit_code: int,
) -> None:
    monkeypatch.setenv("PATH", os.environ["PATH"])  # main() extends it
    monkeypatch.setattr(Proof, "short", lambda *_, **__: result)
    monkeypatch.setattr(mutants, "check_all", lambda _: (len(mutants.MUTANTS) - missed_mutants, True))
    monkeypatch.setattr(sys, "argv", ["prove-blind", "--quick"])
    assert blindness.main() == exit_code
    assert "not checked: patch, lost disk" in capsys.readouterr().out


def test_the_positive_control_fails_if_the_scanner_misses_a_secret(tmp_path: Path) -> None:
    planted = Planted({"key": os.urandom(32)})
    assert control.control_file(planted, planted.scanner(), tmp_path / "file") > 0
    with pytest.raises(control.ControlFailed, match="were missed"):
        control.control_file(planted, Planted({"other": os.urandom(32)}).scanner(), tmp_path / "file")


def test_an_unfinished_proof_reports_nothing_as_checked(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def fail(_: Proof) -> Result:
        raise NothingProved("the controller received no error")

    monkeypatch.setenv("PATH", os.environ["PATH"])  # main() extends it
    monkeypatch.setattr(Proof, "full", fail)
    monkeypatch.setattr(sys, "argv", ["prove-blind"])
    assert blindness.main() == 1
    line, summary = capsys.readouterr().out.splitlines()
    assert line == f"not checked: {json.loads(summary)['not_checked'][0]}"


@pytest.mark.full
@pytest.mark.pool
def test_try_payment_clients_fails_if_the_clients_do_nothing(tmp_path: Path) -> None:
    script = runpy.run_path(str(SCRIPTS / "try-payment-clients"))
    for name in (script["_PRESSURE"], script["_FUNCTIONAL"], f"{script['_AWS']}/unused"):
        write_program(tmp_path / name, "")
    command = [sys.executable, SCRIPTS / "try-payment-clients", tmp_path, "--python", "true"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=280, check=False)
    assert done.returncode == 1, done.stderr
    assert Counter(word for word in done.stdout.split() if word in {"passed", "FAILED"}) == {"FAILED": 11}
