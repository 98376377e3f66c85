"""Imitations of how other installers lay out Python and etcd, made from copies of this machine's files."""

from __future__ import annotations

import importlib.util
import os
import re
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from tests.support.running_pool import ROOT

_PACKAGES = sysconfig.get_path("purelib")


def refusing(error: str, call: str) -> list[str]:
    """Return a command prefix under which a system call fails."""
    program = f"""
import errno, os, sys, pyseccomp
rules = pyseccomp.SyscallFilter(pyseccomp.ALLOW)
rules.add_rule(pyseccomp.ERRNO(errno.{error}), "{call}")
rules.load()
os.execv(sys.argv[1], sys.argv[1:])
"""
    return [sys.executable, "-c", program]


def _patchelf(*arguments) -> str:
    return subprocess.check_output(["patchelf", *arguments], text=True).strip()


class Layout:
    """A virtual environment with a copy of the interpreter. Each method changes one of its properties."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        subprocess.run(
            [sys.executable, "-m", "venv", "--without-pip", "--copies", directory / "venv"], check=True
        )
        self.python = directory / "venv/bin/python"
        (self.site,) = directory.glob("venv/lib/*/site-packages")
        (self.site / "project.pth").write_text(f"{ROOT}\n{ROOT}/proto/gen\n")
        (self.site / "libraries.pth").write_text(_PACKAGES)
        self.prefix = directory / "prefix"
        self.prefix.mkdir()
        self.etcd = Path(shutil.which("etcd"))
        self.enter: list[str] = []  # the prefix of every command
        self.variables = {"PATH": os.environ["PATH"], "HOME": str(directory)}

    def run(self, *arguments, prefix=(), code=0) -> subprocess.CompletedProcess[str]:
        command = [*self.enter, *prefix, self.python, "-P", *arguments]
        options = {"env": self.variables, "cwd": self.directory, "timeout": 200}
        ended = subprocess.run(command, capture_output=True, text=True, check=False, **options)
        assert ended.returncode == code, ended.stdout + ended.stderr
        return ended

    def library_variable(self) -> None:
        """Like setup-python on a self-hosted runner."""
        self._add_library(self.python, "libvariable.so.1")
        self.variables["LD_LIBRARY_PATH"] = str(self.prefix)

    def own_loader(self) -> None:
        """Like Nix, where each program can have another loader."""
        programs = self.prefix / "programs"
        programs.mkdir()
        for program in (self.python, Path(shutil.copy(shutil.which("setpriv"), programs))):
            loader = shutil.copy(
                _patchelf("--print-interpreter", program), self.prefix / f"{program.name}-ld.so"
            )
            _patchelf("--set-interpreter", loader, program)
        self.variables["PATH"] = f"{programs}:{self.variables['PATH']}"

    def module_library(self) -> None:
        """Like Homebrew. A partition imports this standard module, but its node agent does not."""
        if "_decimal" in sys.builtin_module_names:
            pytest.skip("this Python has no separate _decimal module to modify")
        modules = self.directory / "modules"
        modules.mkdir()
        module = shutil.copy(importlib.util.find_spec("_decimal").origin, modules)
        self._add_library(module, "libmodule.so.1")
        _patchelf("--add-rpath", f"{self.prefix}:{sys.base_prefix}/lib", module)
        (modules / "_pydecimal.py").write_text("import _decimal")  # the fallback would hide a failure
        self.variables["PYTHONPATH"] = str(modules)

    def linked_packages(self) -> None:
        """Like Nix's python.withPackages."""
        (self.site / "libraries.pth").unlink()
        for package in Path(_PACKAGES).iterdir():
            (self.site / package.name).symlink_to(package)

    def etcd_shim(self) -> None:
        """Like a version manager, which needs its own programs, files and variables to choose a binary."""
        shutil.copy(self.etcd, self.prefix / "etcd-chosen")
        (self.directory / ".tool-versions").write_text("chosen")
        self.variables["MANAGER_ROOT"] = str(self.prefix)
        self.etcd = self.directory / "etcd"
        self.etcd.write_text(
            '#!/usr/bin/env bash\n"$MANAGER_ROOT/etcd-$(cat ~/.tool-versions)" "$@"\nexit $?\n'
        )
        self.etcd.chmod(0o755)

    def _add_library(self, file, name: str) -> None:
        (source, *_) = re.findall(r"/\S+/libm\.so\.6", Path("/proc/self/maps").read_text())
        library = Path(shutil.copy(Path(source).with_name("libutil.so.1"), self.prefix / f"{name}.0"))
        _patchelf("--set-soname", name, library)
        (self.prefix / name).symlink_to(library.name)
        _patchelf("--add-needed", name, file)


LAYOUTS = ("library_variable", "own_loader", "module_library", "linked_packages", "etcd_shim")
