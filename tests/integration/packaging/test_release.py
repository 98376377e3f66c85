"""scripts/release, in a clone of the working tree."""

from __future__ import annotations

import email
import os
import re
import subprocess
import zipfile

import pytest
import yaml

from hsm_pool import __version__
from tests.support.installed_package import git_repository
from tests.support.run_record import RECORDS, append
from tests.support.running_pool import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.full, pytest.mark.needs("release")]

URL = "https://git.example/owner/project"
TAG = f"v{__version__}"


def release(clone, *arguments, code=0):
    ended = subprocess.run(
        [clone / "scripts/release", *arguments],
        env=os.environ | {"REPOSITORY_URL": URL},
        capture_output=True,
        text=True,
        check=False,
    )
    assert ended.returncode == code, ended.stdout + ended.stderr
    return ended.stderr


def record_a_passing_run(clone):
    commit = subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=clone, text=True).strip()
    run = clone / RECORDS / f"{commit}-0/0.jsonl"
    append(run, expected=["a"], test="a", outcome="passed", group="a", seconds=1)


@pytest.fixture(scope="module")
def built(tmp_path_factory):
    directory = tmp_path_factory.mktemp("release")
    clone = directory / "clone"
    subprocess.run(["git", "clone", "--quiet", git_repository(directory), clone], check=True)
    (clone / ".programs").symlink_to(ROOT / ".programs")
    (clone / "fabric_controller/untracked.key").touch()
    record_a_passing_run(clone)
    release(clone, "build", TAG)
    return clone


def test_the_workflow_uploads_every_distribution(built):
    jobs = yaml.safe_load((ROOT / ".github/workflows/release.yaml").read_text())["jobs"]
    projects = {wheel.parent.name for wheel in built.glob("dist/*/*.whl")}
    assert projects == set(jobs["pypi"]["strategy"]["matrix"]["project"])


def test_each_wheel_has_the_licence_and_no_untracked_file(built):
    for path in built.glob("dist/*/*.whl"):
        with zipfile.ZipFile(path) as wheel:
            names = {name.rpartition("/")[2] for name in wheel.namelist()}
        assert "LICENSE" in names and "untracked.key" not in names, path


def test_the_description_and_the_notes_link_to_the_tagged_files(built):
    (wheel,) = built.glob("dist/mhsm-pool-simulator/*.whl")
    metadata = zipfile.Path(wheel, f"mhsm_pool_simulator-{__version__}.dist-info/METADATA").read_text("utf-8")
    assert f"Source, {URL}" in email.message_from_string(metadata).get_all("Project-URL")
    assert f"]({URL}/blob/{TAG}/docs/index.md)" in metadata
    assert re.search(rf"!\[.*\]\({URL}/raw/{TAG}/docs/\S+\.svg\)", metadata)
    notes = (built / "dist/notes.md").read_text()
    assert "\n## " not in notes
    assert not re.findall(r"\]\((?!https://|#).*", metadata + notes)


def test_an_earlier_build_is_not_overwritten(built):
    assert "already exists" in release(built, "build", code=1)


def test_the_tag_must_match_the_version(built, tmp_path):
    subprocess.run(["git", "clone", "--quiet", built, tmp_path], check=True)
    record_a_passing_run(tmp_path)
    assert f"the tag must be {TAG}" in release(tmp_path, "build", "v0.0.1", code=1)
    assert not (tmp_path / "dist").exists()


@pytest.mark.needs("actionlint")
def test_actionlint_accepts_the_workflows():
    release(ROOT, "lint")
