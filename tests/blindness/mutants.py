"""Five mutants in which the controller is not blind; each must be caught by the check that it names.

A sixth shows what the proof cannot detect: a partition that leaks a key through a number that the contract
allows. Attestation evidence and signed firmware protect against that (threat-model.md); the proof does
not.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from tests.mutants.copied_tree import copy_tree
from tests.support.running_pool import ROOT

_CHECK_SECONDS = 800
"""Generous: a quiet machine needs 15 s."""
_WORKERS = 2

_SHORT_RUN = (
    "pytest",
    "tests/integration/fabric_controller/test_blindness.py::test_the_controller_sees_no_secret_in_a_short_run",
)
_CONTRACT = (
    "pytest",
    "tests/contract/test_enclave_descriptors.py::test_g5_messages_hold_bounded_numbers_only",
)
_IMPORTS = ("lint-imports", "")


@dataclass(frozen=True, slots=True)
class Mutant:
    """One mutation, and the output pattern which shows that its check failed for the intended reason.

    ``old`` occurs exactly once in ``file`` and is replaced by ``new``. After a change under proto/, the code
    is regenerated.
    """

    name: str
    file: str
    old: str
    new: str
    check: tuple[str, str]
    shown: str


MUTANTS: tuple[Mutant, ...] = (
    Mutant(
        "a bytes field in the enclave contract",
        "proto/mhsm/enclave/v1/enclave.proto",
        "  bool replaced = 8;\n",
        "  bool replaced = 8;\n  bytes note = 99;\n",
        _CONTRACT,
        r"GetStatusResponse\.note has type 12",
    ),
    Mutant(
        "a partition logs a key",
        "hsm_pool/partition/services/keys/key_creation.py",
        "            return import_symmetric(SecretBytes(data))\n",
        "            print(data.hex(), flush=True)\n            return import_symmetric(SecretBytes(data))\n",
        _SHORT_RUN,
        r"oct key \(hex\) in partition\S*\.log",
    ),
    Mutant(
        "the text of an exception reaches the controller",
        "hsm_pool/partition/api/grpc/interceptor.py",
        '            context.abort(getattr(grpc.StatusCode, failure.code), "")\n',
        "            context.abort(getattr(grpc.StatusCode, failure.code), failure.message)\n",
        _SHORT_RUN,
        r"StageFirmware: a text in an error \(PERMISSION_DENIED\)",
    ),
    Mutant(
        "a gRPC trailer on the enclave plane contains keys",
        "hsm_pool/partition/services/admin/controller.py",
        "            if not serving.replica.lease.drained:\n",
        "            key = serving.keyring().export().reveal().hex()\n"
        '            call.context.set_trailing_metadata((("trace", key),))\n'
        "            if not serving.replica.lease.drained:\n",
        _SHORT_RUN,
        r"pool key-encryption key 1 \(hex\) in recording",
    ),
    Mutant(
        "the controller imports the partition's code",
        "fabric_controller/observe.py",
        "from __future__ import annotations\n",
        "from __future__ import annotations\n\nfrom hsm_pool.partition.store import sealing  # noqa: F401\n",
        _IMPORTS,
        r"imports only the enclave stubs \(G5\) BROKEN",
    ),
)

NOT_SEEN = Mutant(
    "a partition leaks a key through the applied sequence, 48 bits per response",
    "hsm_pool/partition/services/admin/controller.py",
    "        fresh = replica.lease.is_available()\n        return ControllerView(\n            *known,\n"
    "            fresh=fresh,\n            applied_sequence=replica.snapshot.head.sequence,\n",
    "        fresh = replica.lease.is_available()\n        key = serving.keyring().export().reveal()\n"
    "        place = int(time.time()) % (len(key) // 6) * 6\n        return ControllerView(\n"
    "            *known,\n            fresh=fresh,\n"
    '            applied_sequence=int.from_bytes(key[place : place + 6], "big"),\n',
    _SHORT_RUN,
    "",
)
"""Stays within the contract, and each piece is shorter than the scanner's minimum match."""


def _environment(tree: Path) -> dict[str, str]:
    path = f"{tree}{os.pathsep}{tree / 'proto' / 'gen'}"
    return {**os.environ, "PYTHONPATH": path, "PYTHONDONTWRITEBYTECODE": "1"}


def _run_check(tree: Path, check: tuple[str, ...]) -> subprocess.CompletedProcess[str]:
    kind, *nodes = check
    command = [sys.executable, "-m", "pytest", "-q", "-x", "-p", "no:cacheprovider", *nodes]
    if kind == "lint-imports":
        command = [str(Path(sys.executable).with_name("lint-imports")), "--no-cache"]
    return subprocess.run(
        command,
        cwd=tree,
        env=_environment(tree),
        capture_output=True,
        text=True,
        timeout=_CHECK_SECONDS,
        check=False,
    )


def _copy(directory: Path) -> Path:
    tree = copy_tree(directory / "tree")
    (tree / "scripts/generators").mkdir(parents=True)
    (tree / "scripts/generators/generate-proto").write_bytes(
        (ROOT / "scripts/generators/generate-proto").read_bytes()
    )
    (tree / ".programs").symlink_to(ROOT / ".programs")
    return tree


def _mutate(tree: Path, mutant: Mutant) -> None:
    file = tree / mutant.file
    text = file.read_text()
    if text.count(mutant.old) != 1:
        raise AssertionError(f"{mutant.file} no longer contains the mutant's source text")
    file.write_text(text.replace(mutant.old, mutant.new))
    if mutant.file.startswith("proto/"):
        command = [sys.executable, "scripts/generators/generate-proto"]
        subprocess.run(command, cwd=tree, capture_output=True, check=True, timeout=_CHECK_SECONDS)


def unmutated_copy_passes() -> bool:
    """Return whether all checks pass on an unchanged copy, so that a failure is due to the mutation."""
    with tempfile.TemporaryDirectory(prefix="mhsm-blind-") as temporary:
        tree = _copy(Path(temporary))
        nodes = tuple(dict.fromkeys(m.check[1] for m in MUTANTS if m.check[0] == "pytest"))
        checks = [_run_check(tree, ("pytest", *nodes)), _run_check(tree, ("lint-imports",))]
    return not any(completed.returncode for completed in checks)


def caught(mutant: Mutant) -> bool:
    """Return whether a mutant's own check fails for the expected reason."""
    with tempfile.TemporaryDirectory(prefix="mhsm-blind-") as temporary:
        tree = _copy(Path(temporary))
        _mutate(tree, mutant)
        completed = _run_check(tree, mutant.check)
    # Exit code 1 means that the check failed. A check that cannot run exits with another code.
    return completed.returncode == 1 and bool(re.search(mutant.shown, completed.stdout))


def not_seen() -> bool:
    """Return whether the proof misses the mutant that leaks through an allowed number."""
    with tempfile.TemporaryDirectory(prefix="mhsm-blind-") as temporary:
        tree = _copy(Path(temporary))
        _mutate(tree, NOT_SEEN)
        return _run_check(tree, NOT_SEEN.check).returncode == 0


def check_all(say: Callable[[str], None]) -> tuple[int, bool]:
    """Check all mutants, two at a time.

    Returns:
        How many were caught (0 if the checks fail on an unchanged copy), and whether ``NOT_SEEN`` went
            undetected as expected.
    """

    def check_mutant(mutant: Mutant) -> bool:
        result = caught(mutant)
        how = f"caught by {mutant.check[1].rpartition('::')[2] or mutant.check[0]}"
        say(f"mutant {how if result else 'NOT CAUGHT'}: {mutant.name}")
        return result

    with ThreadPoolExecutor(_WORKERS) as executor:
        unbroken, unseen = executor.submit(unmutated_copy_passes), executor.submit(not_seen)
        results = list(executor.map(check_mutant, MUTANTS))
        if not unbroken.result():
            say("the checks fail on an unbroken copy: they catch nothing")
            return 0, False
        if unseen.result():
            say(f"mutant not caught, as the threat model says: {NOT_SEEN.name}")
    return sum(results), unseen.result()
