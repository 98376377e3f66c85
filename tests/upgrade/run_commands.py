"""Runs commands of the product in sequence in one process, because startup dominates their run time.

Reads one JSON object from standard input and prints each command's result, stopping at the first unexpected
exit code. It runs with the packages of a release or of the current tree.
"""

from __future__ import annotations

import importlib
import json
import os
import shlex
import sys
import tempfile
from contextlib import redirect_stderr, redirect_stdout
from typing import Any

UNREACHABLE = 5
"""The exit code of a command that reached no pool; a user on a busy machine would retry it."""


def run(scripts: dict[str, str], words: list[str]) -> tuple[int, str, str]:
    """Run the function that the package's script calls; return exit code, output and errors."""
    module, _, function = scripts[words[0]].partition(":")
    sys.argv = words
    code: Any = 0
    with tempfile.TemporaryFile("w+") as output, tempfile.TemporaryFile("w+") as errors:
        with redirect_stdout(output), redirect_stderr(errors):
            try:
                code = getattr(importlib.import_module(module), function)()
            except SystemExit as ended:
                code = ended.code
        for stream in (output, errors):
            stream.seek(0)
        return (code if isinstance(code, int) else int(code is not None)), output.read(), errors.read()


def main() -> None:
    """Run the commands given on standard input."""
    given = json.load(sys.stdin)
    os.chdir(given["home"])
    os.environ["XDG_STATE_HOME"] = given["home"]
    ended = []
    for line in given["lines"]:
        words = shlex.split(line)
        expected = int(words.pop(0)) if words[0].isdigit() else 0
        for _ in range(2):
            code, output, errors = run(given["scripts"], words)
            if code == expected or code != UNREACHABLE:
                break
        ended.append({"exit_code": code, "output": output, "errors": errors, "wrong": code != expected})
        if code != expected:
            break
    json.dump(ended, sys.stdout)


if __name__ == "__main__":
    main()
