"""Files and output do not depend on the locale's encoding, which on Windows is not UTF-8."""

from __future__ import annotations

import ast
import json
import os
import re
import subprocess
import sys

import pytest

from tests.support.in_process.pool import InProcessPool
from tests.support.running_pool import ROOT

PORTABLE = [
    "security_domain",
    *(
        f"hsm_pool/{name}"
        for name in ("cli", "client", "common", "console", "data_directory", "seed", "testing")
    ),
]
LINUX_ONLY = {"vault_run_command.py"}
TEXT = "caf\u00e9 \u9375 \U0001f511"


def uses_locale_encoding(call: ast.Call) -> bool:
    """Return whether a call reads or writes a text file without an encoding. Files in /proc are exempt."""
    name = ast.unparse(call.func)
    if "/proc" in name or any(keyword.arg == "encoding" for keyword in call.keywords):
        return False
    if name.endswith((".read_text", ".write_text")):
        return len(call.args) == name.endswith(".write_text")
    modes = [
        item.value
        for item in (*call.args, *(k.value for k in call.keywords))
        if isinstance(item, ast.Constant)
    ]
    opens = name.endswith(("open", "TemporaryFile", "click.File")) and name != "tarfile.open"
    return opens and any(mode in {"r", "w", "a", "x", "r+", "w+", "a+"} for mode in modes)


def test_portable_code_names_the_encoding_of_text_files() -> None:
    files = [path for package in PORTABLE for path in (ROOT / package).rglob("*.py")]
    assert not [
        f"{path.relative_to(ROOT)}:{node.lineno}"
        for path in files
        if path.name not in LINUX_ONLY and re.search(rb"(_text|open|File)\(", path.read_bytes())
        for node in ast.walk(ast.parse(path.read_bytes()))
        if isinstance(node, ast.Call) and uses_locale_encoding(node)
    ]


def output_of(encoding: str, *arguments: str) -> bytes:
    """Run Python with an ASCII locale, and with the given encoding for its standard streams."""
    variables = {"LC_ALL": "C", "PYTHONCOERCECLOCALE": "0", "PYTHONUTF8": "0", "PYTHONIOENCODING": encoding}
    ended = subprocess.run(
        [sys.executable, *arguments],
        cwd=ROOT,
        env=os.environ | variables,
        capture_output=True,
        timeout=120,
        check=False,
    )
    assert ended.returncode == 0, ended.stderr
    return ended.stdout


@pytest.mark.parametrize(("system", "encoding"), [("Linux", "utf-8"), ("Windows", "cp1252")])
def test_help_shows_a_page_with_diagrams(system: str, encoding: str) -> None:
    page = (ROOT / "docs/concepts/architecture.md").read_text(encoding="utf-8")
    assert not page.isascii()
    program = (
        "import sys; from hsm_pool.cli.main import main; sys.argv[1:] = ['help', 'architecture']; main()"
    )
    runner = ["-c"] if system == "Linux" else ["-m", "tests.support.other_platform", system]
    expected = page.encode(encoding, "backslashreplace")
    assert output_of(encoding, *runner, program).strip() == expected.strip()


def test_a_character_that_the_output_encoding_lacks_is_escaped() -> None:
    program = (
        "import click; from hsm_pool.cli.common import runner, terminal; "
        f"runner.main(click.Command('show', callback=lambda: terminal.echo({TEXT!a})))"
    )
    assert output_of("cp936", "-c", program) == "caf\u00e9 \u9375 \\U0001f511\n".encode("cp936")


@pytest.mark.slow
def test_a_secret_value_is_exact_whatever_the_output_encoding(api_pool: InProcessPool) -> None:
    directory = ("--data-dir", str(api_pool.directory))
    with api_pool.client("administrator") as administrator, api_pool.client() as client:
        administrator.create_vault("kv1", administrators=["client/application"])
        client.set_secret("vaults/kv1/secrets/s", TEXT)
    get = ("cp1252", "-m", "hsm_pool.cli", "secret", "get", "s", "--vault", "kv1", *directory)
    assert output_of(*get) == f"{TEXT}\n".encode()
    assert output_of(*get, "--output", "-") == TEXT.encode()
    assert json.loads(output_of(*get, "--json"))["value"] == TEXT
