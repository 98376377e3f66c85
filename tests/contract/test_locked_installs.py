"""A locked install gets the pinned versions, whatever other projects have released since."""

from __future__ import annotations

import hashlib
import os
import re
import subprocess
import sys
import zipfile

import pytest

from tests.support.running_pool import ROOT

LIBRARY = ROOT / "scripts/lib/install_locked.sh"


def write_wheel(directory, name, version, *metadata):
    """Return the wheel's line in a requirements file."""
    wheel = directory / f"{name}-{version}-py3-none-any.whl"
    files = {
        "METADATA": ["Metadata-Version: 2.1", f"Name: {name}", f"Version: {version}", *metadata],
        "WHEEL": ["Wheel-Version: 1.0", "Root-Is-Purelib: true", "Tag: py3-none-any"],
        "RECORD": [],
    }
    with zipfile.ZipFile(wheel, "w") as archive:
        for file, lines in files.items():
            archive.writestr(f"{name}-{version}.dist-info/{file}", "".join(f"{line}\n" for line in lines))
    return f"{name}=={version} --hash=sha256:{hashlib.sha256(wheel.read_bytes()).hexdigest()}\n"


@pytest.mark.slow
@pytest.mark.parametrize("is_complete", [True, False])
def test_a_newer_release_of_a_dependency_with_an_extra_is_ignored(tmp_path, is_complete):
    pins = write_wheel(tmp_path, "application", "1.0", "Requires-Dist: tokens[crypto]>=1")
    dependency = write_wheel(tmp_path, "tokens", "1.0", "Provides-Extra: crypto")
    write_wheel(tmp_path, "tokens", "2.0", "Provides-Extra: crypto")
    (tmp_path / "pins.txt").write_text(pins + dependency if is_complete else pins)
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "venv"], check=True)
    script = 'source "$1"; pip=("$2" -m pip --python venv/bin/python); install_locked pip pins.txt'
    done = subprocess.run(
        ["bash", "-ec", f"{script}; check_complete pip", "bash", LIBRARY, sys.executable],
        cwd=tmp_path,
        env=os.environ | {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
    )
    installed = {path.stem for path in tmp_path.glob("venv/lib/*/site-packages/*.dist-info")}
    if is_complete:
        assert (done.returncode, installed) == (0, {"application-1.0", "tokens-1.0"}), done.stderr
    else:
        assert (done.returncode, installed) == (1, {"application-1.0"})
        assert "requires tokens" in done.stderr


def test_no_script_resolves_the_dependencies_of_pinned_packages():
    files = [
        path for folder in ("scripts", "deploy", ".ci", ".github") for path in (ROOT / folder).rglob("*")
    ]
    lines = [
        line
        for path in files
        if path.is_file()
        for line in re.sub(rb"\\\n", b"", path.read_bytes()).splitlines()
        if b"--require-hashes" in line
    ]
    assert lines
    assert [line for line in lines if b"--no-deps" not in line] == []
