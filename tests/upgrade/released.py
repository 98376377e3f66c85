"""Past releases, whose stored data must keep working, extracted from git history.

Nothing here names a module of the product. Commands are run through the entry points in pyproject.toml, so
these tests still work when modules move within the packages.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import tomllib
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
HISTORY = Path(os.environ.get("MHSM_HISTORY", ROOT))
"""The git repository; a copy of the tree, such as a mutant, gets the original's path in MHSM_HISTORY."""
_SECONDS = 500
_RUNNER = str(Path(__file__).with_name("run_commands.py"))


@dataclass(frozen=True, slots=True)
class Release:
    """A commit that users have installed."""

    commit: str
    pool_format: int
    has_vaults: bool = False
    """Whether it has vaults, and with them REST, PKCS #11, three-machine pools and the pytest fixtures."""
    has_cloud: bool = False
    """Whether it has Resource Manager, and with it role conditions, testing pools and the Payment HSM."""
    has_documents: bool = False
    """Whether it has documents.db, and with it record level 6: events, failover and control-plane roles."""
    has_backup_settings: bool = False
    """Whether its full backups record the pool's settings."""
    has_officers_create: bool = False
    """Whether ``mhsm officers make`` has its current name."""
    version: str | None = None
    """The version that it records in the data directory."""


FIRST = Release("9e5f157", 5)
WITH_VAULTS = Release("961ec03", 5, has_vaults=True)
WITH_CLOUD = Release("5530338", 5, has_vaults=True, has_cloud=True)
VERSION_1_0 = Release("31c39be8", 5, has_vaults=True, has_cloud=True, has_documents=True, version="1.0.0")
VERSION_1_1 = replace(VERSION_1_0, commit="e8843b46", version="1.1.0")
VERSION_1_2 = replace(VERSION_1_0, commit="ee8646ee", version="1.2.0")
VERSION_1_3 = replace(VERSION_1_0, commit="c55d5a29", version="1.3.0")
VERSION_1_4 = replace(VERSION_1_0, commit="0f6191ef", version="1.4.0")
VERSION_1_5 = replace(VERSION_1_0, commit="63844c22", version="1.5.0")
VERSION_1_6 = replace(VERSION_1_0, commit="e2535436", version="1.6.0")
VERSION_1_7 = replace(VERSION_1_0, commit="9d14b96d", version="1.7.0")
VERSION_1_8 = replace(VERSION_1_0, commit="bb67dac1", version="1.8.0")
VERSION_1_9 = replace(VERSION_1_0, commit="9d9ca4b0", version="1.9.0", has_backup_settings=True)
VERSION_2_0 = replace(VERSION_1_9, commit="a852d5c3", version="2.0.0", has_officers_create=True)
RELEASES = (
    FIRST,
    WITH_VAULTS,
    WITH_CLOUD,
    VERSION_1_0,
    VERSION_1_1,
    VERSION_1_2,
    VERSION_1_3,
    VERSION_1_4,
    VERSION_1_5,
    VERSION_1_6,
    VERSION_1_7,
    VERSION_1_8,
    VERSION_1_9,
    VERSION_2_0,
)
"""Before changing a stored format, add the last commit that writes the old one."""
LATEST = RELEASES[-1]
"""The release whose programs must keep working. The gate opens its data, and --full that of the others."""
WITH_POLICY = replace(VERSION_1_0, commit="00680abf")
"""Adds record level 7 and new documents to 1.0. Only these additions are tested."""
WITH_REGIONS = replace(VERSION_1_2, commit="565c6dc1")
"""The last commit whose regions identify a history by its count. Only its stored regions are tested."""


@dataclass(frozen=True, slots=True)
class Printed:
    """A command's exit code and output."""

    exit_code: int
    output: str
    errors: str
    wrong: bool
    """Whether another exit code was expected."""


class NoHistory(Exception):
    """The released commit is not in this tree: a source archive, or a shallow clone."""


@dataclass(frozen=True)
class Program:
    """A source tree of the product, current or released, that is run with this interpreter."""

    tree: Path
    environment: dict[str, str] = field(default_factory=dict)
    spellings: dict[str, str] = field(default_factory=dict)
    """Its names of the commands that have since been renamed, by their current names."""

    @property
    def scripts(self) -> dict[str, str]:
        """The commands of the package, and the function that each calls."""
        scripts: dict[str, str] = tomllib.loads((self.tree / "pyproject.toml").read_text())["project"][
            "scripts"
        ]
        return scripts

    def python(self, *arguments: str, directory: Path | None = None, given: str | None = None) -> str:
        """Run a Python file with this tree's packages; returns what it printed."""
        completed = subprocess.run(
            [sys.executable, *arguments],
            capture_output=True,
            text=True,
            timeout=_SECONDS,
            check=False,
            cwd=directory,
            env={**os.environ, **self.environment},
            input=given,
        )
        if completed.returncode:
            output = f"{completed.stdout[-4000:]}\n{completed.stderr[-4000:]}"
            raise AssertionError(f"{' '.join(arguments)} ended with {completed.returncode}:\n{output}")
        return completed.stdout

    def commands(self, *lines: str, home: Path) -> list[Printed]:
        """Run commands of the package as a shell in the directory ``home`` would, expecting exit code 0.

        A line may begin with its expected exit code, as in ``3 mhsm status``. The pool is in ``home/mhsm``.
        """
        output = self.python(_RUNNER, given=self._given(lines, home))
        printed = [Printed(**entry) for entry in json.loads(output)]
        if len(printed) < len(lines) or printed[-1].wrong:
            raise AssertionError(f"{lines[len(printed) - 1]}: {printed[-1]}")
        return printed

    def start(self, line: str, home: Path) -> subprocess.Popen[bytes]:
        """Start a command without waiting for it."""
        environment = {**os.environ, **self.environment}
        process = subprocess.Popen(
            [sys.executable, _RUNNER], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, env=environment
        )
        assert process.stdin
        process.stdin.write(self._given([line], home).encode())
        process.stdin.close()
        return process

    def _given(self, lines: Sequence[str], home: Path) -> str:
        for current, own in self.spellings.items():
            lines = [line.replace(current, own) for line in lines]
        return json.dumps({"scripts": self.scripts, "home": str(home), "lines": lines})


CURRENT = Program(ROOT)


def unpack(release: Release, directory: Path, *, compiled: bool = True) -> Program:
    """Write a released tree to a directory, and return it as a program.

    Raises:
        NoHistory: The commit is not in the repository.
    """
    git = ["git", "-C", str(HISTORY)]
    try:
        archive = subprocess.run(
            [*git, "archive", "--format=tar", release.commit],
            capture_output=True,
            timeout=_SECONDS,
            check=True,
            env={**os.environ, "LC_ALL": "C"},
        ).stdout
    except FileNotFoundError:
        raise NoHistory("there is no git on this machine") from None
    except subprocess.CalledProcessError as error:
        output = error.stderr.decode(errors="replace").strip()
        if not re.search(r"not a (git repository|valid object name|tree object)", output):
            raise AssertionError(f"git archive ended with {error.returncode}: {output}") from None
        raise NoHistory(f"commit {release.commit} is not in {HISTORY} ({output})") from None
    directory.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "-x", "-C", directory], input=archive, check=True, timeout=_SECONDS)
    if compiled:  # otherwise each process of a pool would compile the modules again
        command = [sys.executable, "-m", "compileall", "-q", "-x", "/(tests|benchmarks)/", str(directory)]
        subprocess.run(command, check=True, timeout=_SECONDS, capture_output=True)
    (directory / ".azurite").symlink_to(ROOT / ".azurite")
    paths = os.pathsep.join(str(path) for path in (directory, directory / "proto" / "gen"))
    environment = {"PYTHONPATH": paths, "PYTHONDONTWRITEBYTECODE": "1"}
    spellings = {} if release.has_officers_create else {"mhsm officers create": "mhsm officers make"}
    return Program(directory, environment, spellings)
