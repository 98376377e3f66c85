"""Runs actions with the packages of one version. Reads JSON from standard input, and prints the outcomes.

Each action runs in a fork of this process, because imports would dominate its duration.
"""

import gc
import importlib
import json
import multiprocessing
import os
import signal
import sys
import tempfile
import time
from pathlib import Path

_ACTION_SECONDS = 150
_START_INTERVAL_SECONDS = 0.25
"""Dozens of programs that start at once would time out for lack of CPU."""
_PRELOADED = ("hsm_pool.cli.common.runner", "hsm_pool.client.pool", "hsm_pool.client.aio", "pytest")
_context = multiprocessing.get_context("fork")


def _call(function, words, errors):
    os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
    os.dup2(errors.fileno(), 2)
    signal.alarm(_ACTION_SECONDS)
    sys.argv = words
    sys.exit(function())


def _result(exit_code, errors):
    """Return "ok", or the exit code with the ``reason`` and ``definite`` fields of the error."""
    if not exit_code:
        return "ok"
    try:
        error = json.loads(errors.splitlines()[-1])["error"]
    except (ValueError, LookupError, TypeError):
        error = {}
    result = f"exit {exit_code} {error.get('reason') or ''}".strip()
    if "definite" in error:
        result += ", definite" if error["definite"] else ", indefinite"
    return result


def _run(functions, words):
    with tempfile.TemporaryFile("w+", errors="replace") as file:
        process = _context.Process(target=_call, args=(functions[words[0]], words, file))
        process.start()
        process.join()
        file.seek(0)
        errors = file.read()
    return {"result": _result(process.exitcode, errors), "errors": errors[-600:]}


def _run_chain(functions, before_each, chain, output):
    outcomes = {}
    for name, words in chain:
        for command in before_each:
            prepared = _run(functions, command)
            assert prepared["result"] == "ok", prepared
        outcomes[name] = _run(functions, words)
    output.write_text(json.dumps(outcomes))


def main():
    """Run the phases in order, the chains of a phase concurrently, and the actions of a chain in order."""
    given = json.load(sys.stdin)
    os.environ.update(given["environment"])
    for module in _PRELOADED:
        importlib.import_module(module)
    functions = {}
    for name, entry_point in given["scripts"].items():
        module, _, function = entry_point.partition(":")
        functions[name] = getattr(importlib.import_module(module), function)
    gc.freeze()
    outcomes = {}
    with tempfile.TemporaryDirectory() as directory:
        for chains in given["phases"]:
            files = [Path(directory, str(number)) for number in range(len(chains))]
            processes = [
                _context.Process(target=_run_chain, args=(functions, given["before_each"], chain, file))
                for chain, file in zip(chains, files, strict=True)
            ]
            for process in processes:
                process.start()
                time.sleep(_START_INTERVAL_SECONDS)
            for process, file in zip(processes, files, strict=True):
                process.join()
                outcomes.update(json.loads(file.read_text()))
                file.unlink()
    json.dump(outcomes, sys.stdout)


if __name__ == "__main__":
    main()
