"""Builds and runs the programs in examples/grpc with the commands of docs/guides/protocols/grpc.md."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from tests.support.fabric_access import Fabric
from tests.support.running_pool import ROOT, PoolAccess, RunningPool, until

SOURCES = ROOT / "examples" / "grpc"
COMMANDS = {
    "python": [sys.executable, "python/client.py"],
    "node": ["node", "node/client.js"],
    "go": ["go/client"],
    "java": ["java", "-XX:TieredStopAtLevel=1", "-jar", "java/target/client.jar"],
}
ENVIRONMENT = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
CALLS_PER_STEP = 200
"""More than one key with its signatures for each worker of an example."""


def section(heading: str) -> str:
    return (ROOT / "docs/guides/protocols/grpc.md").read_text().split(f"# {heading}\n")[1].split("\n##")[0]


def documented(heading: str, language: str = "sh") -> list[str]:
    """Return the code blocks of one section of the page."""
    return re.findall(rf"^```{language}\n(.*?)^```", section(heading), re.DOTALL | re.MULTILINE)


def shell(script: str, directory: Path, **variables: str) -> str:
    """Run a script that must succeed without downloading anything, and return its output."""
    completed = subprocess.run(
        [ROOT / "scripts/offline", "bash", "-euc", script.replace("mvn ", "mvn --offline ")],
        cwd=directory,
        env=os.environ | ENVIRONMENT | variables,
        capture_output=True,
        text=True,
        timeout=600,
        check=False,
    )
    assert completed.returncode == 0, completed.stdout + completed.stderr
    return completed.stdout


def build(directory: Path, languages: list[str]) -> Path:
    """Copy the examples to a directory, generate their stubs and compile them."""
    shutil.copytree(SOURCES, directory, dirs_exist_ok=True, ignore=shutil.ignore_patterns("node_modules"))
    shell(documented("Export the contract")[-1], directory)
    for language in languages:
        if language == "node":  # instead of the page's npm install, which needs the network
            assert (SOURCES / "node/node_modules").is_dir(), "run scripts/setup grpc"
            (directory / "node/node_modules").symlink_to(SOURCES / "node/node_modules")
        else:
            shell(documented(language.title())[-2], directory)
    return directory


def sign_and_verify(pool: PoolAccess, directory: Path, language: str) -> None:
    """Check that an example signs, that OpenSSL accepts the signature, and that the typed error is read."""
    key = f"{language}-key"
    printed = shell(documented(language.title())[-1], directory, data=str(pool.directory))
    assert re.fullmatch(
        rf"signed with keys/{key}/versions/\w{{32}}\nexpected error: NOT_FOUND: KEY_NOT_FOUND\n", printed
    ), printed
    verify = documented("Verify with OpenSSL")[0].replace("python-key", key)
    assert shell(verify, directory) == "Verified OK\n"


def _succeeded(language: str, line: str, when: str) -> int:
    """Return the number of calls in a line of counts, which must contain no error."""
    assert line, f"the {language} example printed no counts during {when}"
    counts = json.loads(line)
    assert counts.keys() == {"keys", "signatures"}, f"{language} lost calls during {when}: {counts}"
    return sum(counts.values())


@contextmanager
def load(
    directory: Path, languages: list[str], data: Path, prefix: Sequence[str] = (), **variables: str
) -> Iterator[tuple[Callable[[str], None], dict[str, int]]]:
    """Run examples in load mode, and fail if a call is lost.

    The block gets a function that waits for more calls of every example, and a dictionary that afterwards
    has the number of keys that each example created.
    """

    def calls(language: str, when: str) -> int:
        assert running[language].poll() is None, f"the {language} example exited during {when}"
        print(file=running[language].stdin, flush=True)
        return _succeeded(language, running[language].stdout.readline(), when)

    def await_calls(when: str) -> None:
        wanted = {language: calls(language, when) + CALLS_PER_STEP for language in languages}
        until(lambda: all(calls(name, when) >= wanted[name] for name in languages), 120, "more calls")

    running, key_counts = {}, {}
    with ExitStack() as stack:
        for language in languages:
            process = subprocess.Popen(
                [*prefix, *COMMANDS[language], str(data), "load"],
                cwd=directory,
                env=os.environ | ENVIRONMENT | variables,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
            running[language] = stack.enter_context(process)
            stack.callback(process.kill)
        await_calls("the start")
        yield await_calls, key_counts
        for language, process in running.items():
            line = process.communicate(timeout=120)[0]
            print(language, line, end="")
            _succeeded(language, line, "the last calls")
            key_counts[language] = json.loads(line)["keys"]


@contextmanager
def traffic(pool: PoolAccess, directory: Path, languages: list[str]) -> Iterator[Callable[[str], None]]:
    """Run :func:`load`; afterwards check that each key that the examples created has one version."""
    pool.await_states(["SERVING"] * 3)
    with pool.client() as client:
        earlier = {key.name for key in client.list_keys()}
    with load(directory, languages, pool.directory) as (await_calls, key_counts):
        yield await_calls
    with pool.client() as client:
        created = [
            key.name.partition("/versions/")[0] for key in client.list_keys() if key.name not in earlier
        ]
        for language, count in key_counts.items():
            own = [name for name in created if name.startswith(f"keys/load-{language}-")]
            assert len(own) == count
            # The examples do not set must_not_exist, so a create that ran twice would add a version.
            assert {len(list(client.list_key_versions(name))) for name in own} == {1}


def drain_and_kill(pool: RunningPool, await_calls: Callable[[str], None]) -> None:
    """Drain and resume one partition, then kill another one."""
    with closing(Fabric(pool)) as fabric:
        fabric.drain_now(0)
        await_calls("a drain")
        fabric.resume(0)
    await_calls("a resume")
    assert pool.send_signal(1, "partition", signal.SIGKILL)
    await_calls("a kill -9")
