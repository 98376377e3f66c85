"""G3, G5: a pool of forks has the same isolation as a pool of new interpreters, and leaves no process."""

import json
import os
import re
import signal
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from hsm_pool.client.connection import load_connection
from hsm_pool.node.process_control.process_facts import process_files, stop_pool
from hsm_pool.partition.attestation.evidence import measurement
from security_domain.fingerprints import words
from tests.support.kernel import needs_root
from tests.support.process_attributes import is_fork, public_attributes
from tests.support.running_pool import until
from tests.support.unprivileged_machine import MHSM, Machine, unprivileged_machine

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full]

FORKS = {"cloud", *(f"{kind} {index}" for kind in ("node_agent", "partition") for index in range(3))}


@pytest.fixture
def directory(tmp_path):
    yield tmp_path / "pool"
    stop_pool(tmp_path / "pool")


@pytest.fixture(params=[pytest.param("root", marks=needs_root), "user"])
def machine(request, tmp_path):
    with ExitStack() as stack:
        enter = stack.enter_context(unprivileged_machine()) if request.param == "user" else []
        yield Machine(enter, tmp_path)


def processes_of(directory):
    connection = load_connection(directory)
    found = {
        "supervisor": connection.supervisor_process_id,
        "controller": connection.fabric_controller["process_id"],
        "cloud": connection.token_issuer["process_id"],
        "gateway": connection.gateway.process_id,
    }
    for entry in connection.partitions:
        found |= {f"{kind} {entry.index}": process_id for kind, process_id in entry.process_ids.items()}
    return found


def session_of(leader):
    found = set()
    for process_id, content in process_files("stat").items():
        state, _, _, session, *_ = content.rpartition(b")")[2].split()
        if int(session) == leader and state != b"Z":
            found.add(process_id)
    return found


def open_files(process_id):
    """Return the standard streams, and the other files. The number of connections varies and is omitted."""
    found = set()
    with suppress(PermissionError):  # the process is not dumpable; test_idle_forks.py compares from inside
        for link in Path(f"/proc/{process_id}/fd").iterdir():
            with suppress(FileNotFoundError):
                target = re.sub(r"\d{4,}", "N", str(link.readlink()))
                found.add((min(int(link.name), 3), target))
    return found


def observe(machine, directory):
    """Return the names of the forks, and everything that must not depend on the way of starting."""

    def complete_status():
        status = json.loads(machine.run(*MHSM, "status", "--json").stdout)
        responded = all(row.get("hardening") for row in (*status["partitions"], status["fabric_controller"]))
        return status if responded else None

    status = until(complete_status, 60, "the status of all processes")
    processes = processes_of(directory)
    facts = {name: public_attributes(process_id) for name, process_id in processes.items()}
    for name in processes.keys() - {"supervisor", *FORKS}:
        del facts[name]["command"]  # the options of etcd and the gateway vary between starts
    facts["users"] = status["users"]
    for row in status["partitions"]:
        facts[row["index"]] = [row[name] for name in ("hardening", "node_agent_hardening", "secret_memory")]
    for name in ("supervisor", *FORKS):
        facts[name]["files"] = open_files(processes[name])
    attested = json.loads(machine.run(*MHSM, "attest", "--json").stdout)["partitions"]
    assert [row["measurement_words"] for row in attested] == [words(measurement())] * 3
    for name in ("supervisor", *FORKS):  # ignore files that were open only briefly
        facts[name]["files"] &= open_files(processes[name])
    return {name for name, process_id in processes.items() if is_fork(process_id)}, facts


def test_both_ways_of_starting_give_the_same_processes(machine, directory):
    machine.run(*MHSM, "up", "--activate")
    forks, first = observe(machine, directory)
    assert forks == FORKS, (directory / "supervisor.log").read_text()
    assert str(directory) in machine.run(*MHSM, "pools", "--json").stdout
    supervisor = processes_of(directory)["supervisor"]
    os.kill(supervisor, signal.SIGKILL)
    until(lambda: not session_of(supervisor), 10, "the exit of all processes")

    machine.run(*MHSM, "up", "--activate")
    forks, second = observe(machine, directory)
    assert not forks
    first["supervisor"]["command"].remove("--delay-controller")
    for name, facts in first.items():
        assert facts == second[name], name


def test_no_idle_fork_remains_and_restarts_use_new_interpreters(tmp_path, directory):
    Machine([], tmp_path).run(*MHSM, "up", "--activate", "--token-issuer=none")  # one idle fork is left over
    connection = load_connection(directory)
    before = [entry.process_ids for entry in connection.partitions]
    expected = {ids[kind] for ids in before for kind in ("node_agent", "partition")}
    assert set(filter(is_fork, session_of(connection.supervisor_process_id))) == expected

    def new_partitions():
        ids = {entry.process_ids["partition"] for entry in load_connection(directory).partitions}
        return ids - expected - {None}

    os.kill(before[0]["partition"], signal.SIGKILL)
    os.kill(before[1]["node_agent"], signal.SIGKILL)
    until(lambda: len(new_partitions()) == 2, 30, "both restarts")
    assert not any(map(is_fork, new_partitions()))


def test_other_pools_are_not_forked(tmp_path, directory):
    Machine([], tmp_path).run(*MHSM, "up")
    assert not any(map(is_fork, filter(None, processes_of(directory).values())))


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_an_interrupted_command_leaves_no_preloader_or_idle_fork(tmp_path, directory, number):
    waits = (
        "from hsm_pool.cli.pool.up import up_command; up_command._create_pool = lambda *_: time.sleep(300)"
    )
    program = f"import time; {waits}; from hsm_pool.cli.main import main; main()"
    with Machine([], tmp_path).started(MHSM[0], "-c", program, "up", "--activate") as command:
        children = Path(f"/proc/{command.pid}/task/{command.pid}/children")

        def preloader_with_idle_forks():
            ids = map(int, children.read_text().split())
            return next((process_id for process_id in ids if len(session_of(process_id)) == 5), None)

        preloader = until(preloader_with_idle_forks, 30, "the idle forks")
        command.send_signal(number)
        until(lambda: not session_of(preloader), 10, "the exit of all processes")
