"""mhsm console as a process, with the actions that need a real pool."""

from __future__ import annotations

import signal
from collections.abc import Iterator

import pytest

from hsm_pool.client import tokens
from tests.integration.console import served
from tests.integration.console.served import Visitor, commands_in, text_of
from tests.support.running_pool import until

pytestmark = [pytest.mark.pool, pytest.mark.shared_pool("ceremonies", with_full=False)]


@pytest.fixture(scope="module")
def console(pool) -> Iterator[Visitor]:
    with served.as_command(pool.directory) as link:
        yield Visitor(link)


def shows(console: Visitor, *texts: str) -> None:
    page = ""

    def found() -> bool:
        nonlocal page
        page = console.text("/")
        return all(text in page for text in texts)

    until(found, 60, lambda: f"{texts} in {page}")


def test_a_killed_partition_heals(console, pool):
    shows(console, "3 of 3", "etcd 0 Running", "Fabric controller Running", "per second")
    killed = pool.process_id(1, "partition")
    assert console.post("/actions/kill?partition=1").status_code == 400

    def lane():
        return console.get("/").text.partition('id="lane-1"')[2].partition("</svg>")[0]

    # A running agent could restart the partition between two of the console's samples.
    agent = pool.process_id(1, "node_agent")
    pool.signal_process(agent, signal.SIGSTOP)
    try:
        assert commands_in(console.act("kill?partition=1", confirm="yes"))[0].startswith(
            "mhsm kill 1 --data-dir"
        )
        until(lambda: 'class="bad"' in lane(), 60, "a sample of the outage")
    finally:
        pool.signal_process(agent, signal.SIGCONT)
    until(lambda: pool.process_id(1, "partition") not in {killed, None}, 60, "a new process")
    pool.await_states(["SERVING"] * 3)
    shows(console, "3 of 3")
    assert 'class="bad"' in lane()
    assert "Killed partition 1" in lane()


def test_azure_urls_and_the_names_of_signed_in_principals_are_shown(console, pool):
    assert "URL for mhsm run https://shown.vault.azure.net Copy" in text_of(
        console.act("vault/create", name="shown")
    )
    secret = console.act("secret/create?vault=shown", name="db", value="x")
    assert "Identifier without version https://shown.vault.azure.net/secrets/db Copy" in text_of(secret)
    assert f"URL for mhsm run {pool.connection.gateway.hsm_url} Copy" in console.text("/keys")
    for name, principal_id in (
        ("by-run", tokens.principal_credentials(pool.connection, "by-run")["client_id"]),
        ("by-token", tokens.development_token(pool.connection, "by-token")["oid"]),
    ):
        fields = {"role": "Key Vault Reader", "assignee": name, "scope": "/vaults/shown"}
        assert f"{name} {principal_id}" in text_of(console.act("role/assign?vault=shown", **fields))


def test_a_failover_shows_the_controllers_command(console):
    shows(console, "3 of 3", "Scheduled tasks active")  # an event needs a sample from before the change
    console.act("fail-over")
    shows(console, "RELINQUISH(", "runs the scheduled tasks")


@pytest.mark.full
def test_a_paused_process_is_shown_until_it_is_resumed(console, pool):
    for what, name in (("", "Partition 2"), ("store", "etcd 2")):
        console.act(f"pause?partition=2&what={what}", confirm="yes")
        try:
            shows(console, f"{name} Paused")
        finally:
            console.act(f"resume?partition=2&what={what}")
        pool.await_states(["SERVING"] * 3)
        shows(console, "3 of 3", "etcd 2 Running")


def test_a_pool_without_firmware_or_test_controls_says_so(console):
    assert "cannot be patched" in text_of(console.get("/actions/patch"))
    assert "This is not a testing pool" in console.text("/controls")
