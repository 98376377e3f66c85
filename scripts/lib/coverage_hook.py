"""Starts coverage.py in the processes of a test run. scripts/coverage installs it as ``sitecustomize``.

coverage.py's own support for subprocesses needs an environment variable and a shared directory. A pool passes
on few variables besides PYTHONPATH, and its sandboxed processes can write only to their data directories.
They save their data there, and the supervisor collects it when the pool stops.

These processes are not measured: the ceremony child, which cannot write any file; the fabric controller,
which is killed with its sandbox; any other process that is killed or calls exec; and a process with another
PYTHONPATH or ``sitecustomize``, such as a mutant or a firmware image.
"""

import atexit
import contextlib
import importlib.util
import json
import os
import re
import shutil
import sys
from pathlib import Path

_HOOK = Path(__file__).parent
_DATA = _HOOK.with_name("data")
_PACKAGES = ("hsm_pool", "security_domain", "fabric_controller")
_MEASURED = (
    r" -m (hsm_pool(?!\.partition\.ceremony)|fabric_controller(?! serve)|pytest)",
    r"/bin/(mhsm|pytest)",
    r"exec\(eval\(sys\.stdin\.readline",  # a worker of pytest-xdist
    r"multiprocessing\.forkserver",  # tests/support/forked_cli.py
)
_PRELOADER = "hsm_pool.node.preloader"
_SANDBOXED = r" -m (hsm_pool\.partition|hsm_pool\.node) --settings "


def _path_option(name: str) -> Path:
    return Path(sys.orig_argv[sys.orig_argv.index(name) + 1]).absolute()


def _collect(pool: Path) -> None:
    for pattern in ("nodes/*/data.*", "nodes/*/partition/data.*"):
        for file in pool.glob(pattern):
            shutil.move(file, _DATA / file.name)


def _start(command: str) -> None:
    import coverage

    directory = _DATA
    if re.search(_SANDBOXED, command):
        try:
            directory = Path(json.loads(_path_option("--settings").read_bytes())["data_directory"])
        except (OSError, ValueError, LookupError, TypeError):
            return  # the process reports invalid settings itself
    measurement = coverage.Coverage(directory / "data", data_suffix=True, branch=True, config_file=False)
    sources = [str((_HOOK / ".checkout").readlink() / package) for package in _PACKAGES]
    if re.search(r"(-m |/bin/)pytest", command):
        # This also lists files that are never imported, which is too slow to repeat in every process.
        measurement.set_option("run:source_dirs", sources)
    else:
        measurement.set_option("run:include", [f"{source}/*" for source in sources])
    measurement.set_option("run:patch", ["_exit"])  # how forked commands end
    measurement.set_option("run:disable_warnings", ["no-data-collected"])
    if sys.version_info < (3, 14):
        measurement.set_option("run:concurrency", ["thread", "greenlet"])
    if "multiprocessing.forkserver" in command:
        # Flush the data of the preloaded modules, which every command would otherwise save again.
        os.register_at_fork(before=measurement.get_data)

    @atexit.register
    def save() -> None:
        # Tests remove directories and fill disks, and they compare what the process prints.
        with contextlib.suppress(OSError, coverage.CoverageException):
            if " -m hsm_pool.node.supervisor --data-dir " in command:
                _collect(_path_option("--data-dir"))
            measurement.save()

    measurement.start()


def _start_in_fork(event: str, arguments: tuple[object, ...]) -> None:
    if event == "cpython.run_module" and arguments != (_PRELOADER,):
        _start(" ".join(sys.orig_argv))


_command = " ".join(sys.orig_argv)
if re.search("|".join(_MEASURED), _command) and importlib.util.find_spec("coverage"):
    if _PRELOADER in sys.orig_argv:  # each fork has its own data directory
        sys.addaudithook(_start_in_fork)
    else:
        _start(_command)
