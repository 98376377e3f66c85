"""Spoil each option of a valid command in turn: a failure leaves files, objects and ceremonies unchanged."""

from __future__ import annotations

import itertools
import json
import shlex
import shutil
import socket
import sys
import uuid
from pathlib import Path

import pytest

from hsm_pool.cli.common.exit_codes import UNREACHABLE, USAGE
from hsm_pool.cli.pool.up import pool_settings, pool_start, supervisor_launcher
from hsm_pool.cli.pool.up.settings_snapshot import SettingsSnapshot
from hsm_pool.data_directory import cloud_settings
from hsm_pool.node.files import inventory, table
from hsm_pool.node.provisioning import ports
from hsm_pool.node.provisioning.layout import NewPool, provision
from hsm_pool.partition.core.model import VaultRecord
from hsm_pool.tools.development import development_officers, development_payment
from tests.integration.cli import outage_table
from tests.integration.cli.rejected_commands import cases
from tests.integration.cli.rejected_commands.variants import (
    GROUPS,
    DeniedOutput,
    create_unusable_files,
    find_command,
    run,
    variants,
)
from tests.selection import full_only
from tests.support.command_tree import command_names
from tests.support.file_damage import start_without_processes
from tests.support.reserved_ports import reserved_ports
from tests.support.running_pool import mhsm

pytestmark = pytest.mark.slow

_SLOW = ("upload", "officers create", "machines create", "release", "publish", "shares", "generation")
_numbers = itertools.count()


def name_of(case):
    words = case[-1].split()
    return " ".join(words[: find_command(words)[1]])


def files_in(directory, pattern="**/*"):
    return {path: path.is_file() and path.read_bytes() for path in directory.glob(pattern)}


def state_of(pool):
    state = files_in(pool.directory, "clients/*") | files_in(pool.directory, "pkcs11/**/*")
    state["journal"] = b"".join(files_in(pool.directory, "fabric/journal*").values())
    for index, server in enumerate(pool.servers):
        ceremony = server.services.security_domain.current()
        state[f"ceremony {index}"] = ceremony and (ceremony.attempt_id, ceremony.accepted)
        state[f"partition {index}"] = server.services.pool_status.status().state.name
    state["header"] = pool.servers[0].partition.activation.stored_header()
    if state["partition 0"] == "SERVING":
        records = pool.records().items()
        # A background job removes purged vaults.
        state |= {name: one for name, one in records if not (isinstance(one, VaultRecord) and one.purging)}
    return state


def changes(before, after):
    return sorted(str(key) for key in before.keys() | after.keys() if before.get(key) != after.get(key))


def succeed(line):
    ended = run(shlex.split(line))
    assert ended.exit_code == 0, f"{line}: {ended.stderr}"


@pytest.fixture
def prepare(tmp_path, monkeypatch):
    """Return a function that prepares a case in a new working directory, and returns its last line."""

    def prepared(case, **values):
        name = f"name{next(_numbers)}"
        guid = uuid.uuid4()
        monkeypatch.chdir(tmp_path)
        shutil.rmtree("work", ignore_errors=True)
        Path("work").mkdir()
        monkeypatch.chdir("work")
        create_unusable_files()
        Path("seed.yaml").write_text(f"vaults: {{{name}: {{secrets: {{one: a}}}}}}")
        Path("secrets.env").write_text(f"{name}=a\n")
        *earlier, last = (line.format(name=name, guid=guid, **values) for line in case)
        for line in earlier:
            succeed(line)
        return shlex.split(last)

    return prepared


def check(begin, pool_state=dict):
    """``begin`` returns the valid command line. It is called again whenever the state has changed."""

    def state():
        return files_in(Path()) | pool_state()

    words = begin()
    before = state()
    problems = []
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        for index, _ in enumerate(variants(words, port)):
            variant = list(variants(words, port))[index]
            ended = run(variant)
            if changed := changes(before, state()):
                if ended.exit_code:
                    problems.append(
                        f"{shlex.join(variant[-2:]):.60} changed {changed[:4]}: {ended.stderr[-250:]}"
                    )
                words = begin()
                before = state()
    ended = run(words, DeniedOutput())
    assert changes(before, state()), f"the valid command must change something: {ended.stderr}"
    if ended.exit_code and ended.is_definite:
        problems.append(f"a failure after the change is definite: {ended.stderr}")
    assert not problems, "\n".join(problems)


def test_every_command_has_a_case_or_a_reason():
    commands = {name for program, group in GROUPS.items() for name in command_names(group, program)}
    commands -= set(map(name_of, [[cases.UP], *cases.NEW_POOL, *cases.ACTIVE_POOL, *cases.READ_ONLY]))
    commands -= {name_of([line]) for line in (*cases.REAL_POOL, *cases.READ_ONLY_ON_REAL_POOL)}
    exempt = [name for names in cases.WITHOUT_CASE.values() for name in names.split(", ")]
    assert sorted(exempt) == sorted(commands), f"add a case or a reason to {cases.__file__}"


def test_a_directory_in_the_place_of_an_exported_file_creates_no_pool(tmp_path):
    (tmp_path / "ca/mhsm-truststore.p12").mkdir(parents=True)
    ended = run(shlex.split(f"mhsm up --data-dir {tmp_path}/pool --export-ca {tmp_path}/ca"))
    assert "mhsm-truststore.p12 is a directory" in ended.stderr
    assert not (tmp_path / "pool").exists()


# -- running pools ---------------------------------------------------------------------------


@pytest.fixture(scope="module")
def active_pool(make_api_pool):
    pool = make_api_pool(testing=True, payment=True)
    development_officers.activate(pool.directory, None, list)
    pool.await_states(["SERVING"] * 3)
    development_payment.prepare(pool.directory)
    for line in ("client create stranger", "vault create shared"):
        succeed(f"mhsm {line} --data-dir {pool.directory}")
    return pool


@pytest.fixture(scope="module")
def inputs(active_pool, tmp_path_factory):
    directory = tmp_path_factory.mktemp("inputs")
    outage_table.write_inputs(directory, outage_table.officers_in(active_pool.directory))
    shutil.copy(active_pool.directory / "own-officers/security-domain.json", directory / "domain")
    return directory


def end_work(pool, case):
    """End what an accepted command has started, because it would block the next one."""
    for index, server in enumerate(pool.servers):
        if server.services.security_domain.current():
            succeed(f"mhsm security-domain cancel --partition {index}")
    if case[-1].startswith("mhsm payment"):
        run(["mhsm", "payment", "cancel"])
    if case[-1].startswith("mhsm fault"):
        succeed("mhsm fault clear")
    if case[-1].startswith("mhsm-fabric"):
        run(["mhsm-fabric", "halt", "--abandon"])
        succeed("mhsm-fabric resume 2")
        pool.await_states(["SERVING"] * 3)
        (pool.directory / "fabric/status.json").touch()  # as a running controller does


@pytest.mark.sampled(count=15, others="full")
@pytest.mark.parametrize(
    "case",
    [
        full_only(case) if name_of(case).endswith(_SLOW) else case
        for case in (*cases.NEW_POOL, *cases.ACTIVE_POOL)
    ],
    ids=name_of,
)
def test_a_rejected_command_changes_nothing(case, active_pool, make_api_pool, inputs, prepare, monkeypatch):
    pool = make_api_pool() if case in cases.NEW_POOL else active_pool
    monkeypatch.setenv("MHSM_DATA_DIR", str(pool.directory))

    def begin():
        end_work(pool, case)
        return prepare(case, inputs=inputs)

    try:
        check(begin, lambda: state_of(pool))
    finally:
        end_work(pool, case)
        if pool is not active_pool:
            pool.down()


@pytest.mark.parametrize("case", cases.READ_ONLY, ids=name_of)
def test_a_read_only_command_fails_definitely(case, active_pool, inputs, prepare, monkeypatch):
    monkeypatch.setenv("MHSM_DATA_DIR", str(active_pool.directory))
    ended = run(prepare(case, inputs=inputs), DeniedOutput())
    assert ended.exit_code not in {0, USAGE}, ended.stderr
    assert ended.is_definite, ended.stderr


def test_a_failure_after_an_earlier_request_is_not_definite(active_pool, prepare, monkeypatch):
    """The seed's vault is created, and then its secret is denied."""
    monkeypatch.setenv("MHSM_DATA_DIR", str(active_pool.directory))
    words = prepare(["mhsm fault add --status 403 --operation SecretSet", "mhsm apply seed.yaml"])
    try:
        assert not run(words).is_definite
        assert run(["mhsm", "secret", "set", "one", "--vault", "shared", "--value", "a"]).is_definite
    finally:
        succeed("mhsm fault clear")


# -- mhsm up ---------------------------------------------------------------------------------


@pytest.fixture
def begin_up(tmp_path, prepare, monkeypatch):
    """Return a function that prepares a stopped pool without the ``lost`` files, which never starts."""
    monkeypatch.setattr(pool_start.PoolStart, "begin", lambda _: sys.exit(0))
    monkeypatch.setattr(pool_start, "PORT_SECONDS", 0.0)
    monkeypatch.setattr(supervisor_launcher.SupervisorLauncher, "_start_preloader", lambda _: None)
    stored = tmp_path / "stored"
    provision(stored, NewPool(attended=False, recoverable_days=90, etcd_binary="etcd"))
    start_without_processes(stored)
    free = sorted(ports.own_ports(stored))

    def begin(options="", lost=(), *, is_new=False):
        # The stored pool's ports are reserved, so a new pool does not draw them.
        chosen = free if is_new else reserved_ports(2, {*free, ports.rest_port(stored)})
        words = prepare([f"{cases.UP} {options}"], ports=chosen)
        if not is_new:
            shutil.copytree(stored, "pool")
        for name in lost:
            Path("pool", name).write_text("?")
        return words

    return begin


_LOST = (table.CLIENT_SECRET, "cloud.json")
_ACCEPT = " ".join(f"--accept-loss {name}" for name in _LOST)


@pytest.mark.parametrize(
    "situation",
    [
        full_only({}),
        full_only({"options": "--payment"}),
        {"options": _ACCEPT, "lost": _LOST},
        {"is_new": True},
    ],
    ids=["stopped", "payment", "losses", "new"],
)
def test_a_rejected_start_changes_nothing(begin_up, situation):
    check(lambda: begin_up(**situation))


def test_losses_are_accepted_together(begin_up):
    words = begin_up(f"--accept-loss {_LOST[0]}", _LOST)
    before = files_in(Path())
    (remedy,) = json.loads(run(words).stderr.splitlines()[-1])["error"]["next"]
    assert not changes(before, files_in(Path()))
    succeed(remedy)


@pytest.mark.parametrize("has_losses", [False, True])
def test_a_failed_start_restores_the_settings(begin_up, monkeypatch, has_losses):
    def fail_to_start(_):
        inventory.record(Path("pool"))
        raise pool_start.NotStarted("the supervisor exited", "")

    options = "--payment --first-user-id 70000 --firmware-repository repository --client-secret-file secret"
    words = begin_up(f"{options} {_ACCEPT * has_losses}", _LOST * has_losses)
    succeed("mhsm firmware new-repository --output repository --keys-output keys")
    Path("secret").write_text("0123456789abcdef")
    before = files_in(Path())
    monkeypatch.setattr(pool_start.PoolStart, "begin", fail_to_start)
    ended = run(words)
    assert ended.exit_code == UNREACHABLE
    changed = [name for name in changes(before, files_in(Path())) if not Path(name).is_dir()]
    assert bool(changed) == has_losses, changed
    assert ended.is_definite != has_losses
    assert not cloud_settings.load(Path("pool")).is_exposed
    start_without_processes(Path("pool").absolute())


@pytest.mark.parametrize("name", ["fabric/fabric.json", "nodes/0/partition.json", "nodes/0/node.json"])
def test_a_start_reports_a_required_field_that_it_does_not_know(begin_up, name):
    words = begin_up()
    file = Path("pool", name)
    file.write_text(json.dumps(json.loads(file.read_text()) | {"later": 1, "required_fields": ["later"]}))
    errors = run(words).stderr
    assert name in errors
    assert "required" in errors


def test_the_settings_that_another_hsm_inherits_are_restored_too(tmp_path):
    pool, other = tmp_path / "pool", tmp_path / "pool/hsms/other"
    for directory in (pool, other):
        provision(directory, NewPool(attended=False, etcd_binary="etcd"))
    before = files_in(other)
    snapshot = SettingsSnapshot(pool)
    for write in pool_settings.plan_options(pool, {"strict": False}, [other]):
        write()
    assert changes(before, files_in(other))
    snapshot.restore()
    assert not changes(before, files_in(other))


@pytest.mark.pool
@pytest.mark.full
@pytest.mark.independent
def test_a_real_pool_starts_again_after_a_start_that_failed_on_an_option(make_pool):
    """Only the supervisor finds that the port is taken on the new address."""
    pool = make_pool(attended=False)
    pool.mhsm("down")
    before = cloud_settings.load(pool.directory)
    command = ["up", "--json", "--data-dir", str(pool.directory), "--listen", "127.0.0.2", "--payment"]
    with socket.create_server(("127.0.0.2", before.proxy_port)):
        for options in ([], ["--foreground"]):
            failed = mhsm(*command, *options, check=False)
            assert failed.returncode == UNREACHABLE
            assert "previous settings were restored" in failed.stderr
            assert cloud_settings.load(pool.directory) == before
        assert "damaged" not in mhsm("up", "--data-dir", str(pool.directory)).stderr
    assert not pool.connection.payment


@pytest.mark.pool
@pytest.mark.full
@pytest.mark.independent
def test_commands_on_a_real_pool_are_definite_unless_they_have_acted(make_pool, monkeypatch):
    pool = make_pool(options=("--activate",))
    monkeypatch.setenv("MHSM_DATA_DIR", str(pool.directory))
    assert run(shlex.split("mhsm fault hold no-such-fault")).is_definite
    for line in cases.READ_ONLY_ON_REAL_POOL:
        assert run(shlex.split(line), DeniedOutput()).is_definite, line
    for line in cases.REAL_POOL:
        assert not run(shlex.split(line), DeniedOutput()).is_definite, line
