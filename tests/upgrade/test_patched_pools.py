"""A stopped pool that any release patched runs the installed code, without the tests' dependencies."""

from __future__ import annotations

import importlib.metadata
import json
import re
import shlex
import shutil

import pytest
from packaging.utils import canonicalize_name

from hsm_pool.cli.common.exit_codes import FAILED
from hsm_pool.partition.firmware.image import unpack
from hsm_pool.partition.firmware.slots import Slots
from tests.support.firmware import versions
from tests.support.installed_package import InstalledPackage
from tests.support.loopback_machines import ALL, LoopbackMachines
from tests.support.running_pool import until
from tests.upgrade.released import FIRST, LATEST, ROOT
from tests.upgrade.stored_pool import ACTIVATION, StoredPool, share

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(900)]

NEW_REPOSITORY = "mhsm firmware new-repository --output repository --keys-output keys"
PUBLISH = "mhsm firmware publish --repository repository --image 1.zip --keys keys"
SIGN = "mhsm crypto sign signer --algorithm ES256 --file value --output {}"
VERIFY = "mhsm crypto verify signer --algorithm ES256 --file value --signature {}"
USE_KEY = (VERIFY.format("old"), SIGN.format("new"), VERIFY.format("new"))
MOVED = "was moved to the installed release"


@pytest.fixture(scope="module")
def package(tmp_path_factory):
    """The checkout's wheel, with only the packages that it depends on."""
    package = InstalledPackage(tmp_path_factory.mktemp("plain"), dependencies=tmp_path_factory.mktemp("none"))
    (site,) = package.programs.parent.glob("lib/python*/site-packages")
    site.chmod(0o755)  # as pip leaves it, so that root can separate the pool's users
    needed = re.findall(r"(?m)^([\w-]+)==", (ROOT / "requirements/run.txt").read_text())
    for distribution in importlib.metadata.distributions():
        if canonicalize_name(distribution.name) in needed:
            for file in distribution.files:
                if file.parts[0] != ".." and file.locate().exists():
                    (site / file).parent.mkdir(parents=True, exist_ok=True)
                    shutil.copy2(file.locate(), site / file)
    for name in ("cheroot", "werkzeug", "pytest"):
        assert "ModuleNotFoundError" in package.run("python", "-c", f"import {name}").stderr
    return package


@pytest.fixture
def plain(package, tmp_path):
    """Runs a command line of the plain installation, for the pool in ``tmp_path``."""

    def run(line, exit_code=0):
        done = package.run("env", f"--chdir={tmp_path}", f"XDG_STATE_HOME={tmp_path}", *shlex.split(line))
        assert done.returncode == exit_code, f"{line}: {done.stdout}{done.stderr}"
        return done

    return run


@pytest.fixture
def pool(tmp_path):
    (tmp_path / "value").write_text("signed before the upgrade")
    pool = StoredPool(tmp_path)
    yield pool
    pool.end()


def patch_and_stop(released, pool, options="", security_version=1):
    released.commands(
        NEW_REPOSITORY,
        f"mhsm up --firmware-repository repository {options}",
        "mhsm officers create --output-dir officers",
        *ACTIVATION,
        "mhsm key create signer --type EC --curve P-256",
        SIGN.format("old"),
        f"mhsm firmware build --version 1 --security-version {security_version} --output 1.zip",
        PUBLISH,
        "mhsm-fabric patch 1",
        home=pool.directory,
    )
    nodes = [Slots(pool.data / f"nodes/{index}/firmware") for index in ALL]
    until(lambda: all(node.floor() == security_version for node in nodes), 60, "the floor is stored")
    released.commands("mhsm down", home=pool.directory)
    pool.hold_ports()


@pytest.mark.sampled(count=2)
def test_a_patched_pool_opens_and_its_key_works(release, released, pool, plain):
    patch_and_stop(released, pool, "--testing" if release.has_cloud else "")  # confirms a patch sooner
    assert MOVED in plain("mhsm up").stderr
    assert versions(pool.data) == [0, 0, 0]
    for line in USE_KEY:
        plain(line)
    plain("mhsm-fabric patch 1", FAILED)  # G5: the move must not let the controller return to the old code
    assert versions(pool.data) == [0, 0, 0]


def unlock(plain):
    plain("mhsm security-domain init-recovery --output unlock.json")
    for officer in (1, 3):
        plain(f"{share('unlock.json', officer)} --firmware-repository repository")


def findings(plain):
    return json.loads(plain("mhsm status --json").stdout)["findings"]


def test_an_attended_pool_is_unlocked_after_the_move(program_of, pool, plain):
    patch_and_stop(program_of(LATEST), pool, "--attended --testing")
    assert MOVED in plain("mhsm up").stderr
    unlock(plain)
    assert versions(pool.data) == [0, 0, 0]
    for line in USE_KEY:
        plain(line)


def test_above_the_floor_the_last_release_serves_until_the_status_is_followed(program_of, pool, plain):
    patch_and_stop(program_of(LATEST), pool, "--testing", security_version=2)
    assert "stays active" in plain("mhsm up").stderr
    plain(USE_KEY[0])
    (finding,) = findings(plain)
    assert finding["code"] == "RELEASE_OUTDATED"
    release, patch, _ = (shlex.join(step["command"]) for step in finding["steps"])
    plain(f"{release} --keys keys")
    plain(patch.replace("VERSION", "2"))
    assert versions(pool.data) == [2, 2, 2]
    for line in USE_KEY:
        plain(line)
    until(lambda: not findings(plain), 60, lambda: str(findings(plain)))


def test_above_the_floor_the_printed_command_signs_the_installed_code(program_of, pool, plain):
    patch_and_stop(program_of(FIRST), pool, "--attended", security_version=2)
    (command,) = re.findall(r"(?m)^next: (.*)", plain("mhsm up", FAILED).stderr)
    start, patch = re.findall(r"(?m)^next: (.*)", plain(command.replace("DIRECTORY", "keys")).stderr)
    assert "signed as version 2" in plain(start).stderr
    unlock(plain)
    assert versions(pool.data) == [2, 2, 2]
    for line in (*USE_KEY, patch):
        plain(line)
    assert findings(plain) == []


def select_image(firmware, file):
    """Leave a stopped node as a patch does. The first release has neither machines nor nested pools."""
    slots = Slots(firmware)
    unpack(file.read_bytes(), slots.path(1))
    slots.revert(1)


def test_each_of_three_machines_moves_its_node(program_of, tmp_path):
    build = "mhsm firmware build --version 1 --output 1.zip"
    program_of(FIRST).commands(NEW_REPOSITORY, build, PUBLISH, home=tmp_path)
    with LoopbackMachines(tmp_path) as machines:
        machines.create("--firmware-repository repository")
        machines.boot(*ALL)
        machines.await_states("PROVISIONED")
        for line in (*ACTIVATION, "mhsm key create signer --type EC --curve P-256"):
            machines.use(line)
        machines.await_states("SERVING")
        for index in ALL:
            machines.run(f"mhsm down --data-dir {machines.directory(index)}")
            select_image(machines.directory(index) / f"nodes/{index}/firmware", tmp_path / "1.zip")
        for index in ALL:
            assert MOVED in machines.run(f"mhsm up --data-dir {machines.directory(index)}").stderr
        machines.await_states("SERVING")
        for index in ALL:
            with machines.client(index) as client:
                client.sign("keys/signer", "ES256", bytes(32))
