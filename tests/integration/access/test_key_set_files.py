"""G3: a changed key set applies at every partition within seconds, wherever its file is."""

from __future__ import annotations

import json
import shutil
from functools import partial

import pytest

from hsm_pool.client.connection import load_connection
from tests.support.extended_pool import ExtendedPool
from tests.support.key_set_files import (
    ISSUER,
    WAYS,
    FileIssuer,
    await_all,
    check_rotation,
    create_releasable_key,
    releases,
    replace_file,
    sign_ins,
)
from tests.support.loopback_machines import LoopbackMachines
from tests.support.mock_issuer import HSM, KEYS, OID, mock_issuer
from tests.support.running_pool import RetryingPool, mhsm, until
from tests.support.unprivileged_machine import MHSM, Machine, unprivileged_machine

pytestmark = [pytest.mark.pool, pytest.mark.slow]


def start(make_pool, *options):
    pool = make_pool(attended=False, options=("--activate", *options))
    with pool.client() as client:
        create_releasable_key(client)
    return pool


def status(pool, *options):
    return mhsm("status", "--data-dir", str(pool.directory), *options, check=False).stdout


@pytest.mark.parametrize("ways", [("link", "parent"), pytest.param(WAYS * 2, marks=pytest.mark.full)])
def test_each_way_of_replacing_the_file(make_pool, tmp_path, ways):
    issuer = FileIssuer(tmp_path / "private")
    pool = start(make_pool, *issuer.options)
    for way in ways:
        check_rotation(pool.connection, issuer, way)
    assert json.loads(status(pool, "--json"))["findings"] == []


@pytest.mark.full
def test_a_deleted_file_is_a_finding_and_trusts_nobody_until_it_returns(make_pool, tmp_path):
    issuer = FileIssuer(tmp_path / "private")
    pool = start(make_pool, *issuer.options)
    token, content = issuer.token(), issuer.file.read_bytes()
    await_all(sign_ins, pool.connection, token, accepted=True)
    issuer.file.unlink()
    await_all(sign_ins, pool.connection, token, accepted=False)
    assert f"{issuer.file} is missing" in status(pool)
    pool.down()
    pool.mhsm("up")
    await_all(sign_ins, pool.connection, token, accepted=False)
    replace_file(issuer.file, content, "rename")
    await_all(sign_ins, pool.connection, token, accepted=True)


@pytest.mark.full
def test_after_the_supervisor_has_recreated_its_mounts(make_pool, tmp_path):
    issuer = FileIssuer(tmp_path / "private")
    pool = start(make_pool, *issuer.options)
    before = pool.process_id(1, "partition")
    mhsm("kill", "1", "--what", "agent", "--data-dir", str(pool.directory))
    until(lambda: pool.process_id(1, "partition") not in {before, None}, 60, "a new partition")
    pool.wait_until_healthy()
    check_rotation(pool.connection, issuer, "parent link")


@pytest.mark.full
def test_in_an_extended_region(make_pool, tmp_path):
    issuer = FileIssuer(tmp_path / "private")
    regions = ExtendedPool(start(make_pool, "--testing", *issuer.authority_options))
    regions.add()
    for way in WAYS:
        check_rotation(regions.extension.connection, issuer, way, [releases])


@pytest.mark.full
def test_on_three_machines(tmp_path):
    issuer = FileIssuer(tmp_path / "private")
    with LoopbackMachines(tmp_path) as machines:
        machines.create(*issuer.options)
        machines.up(0, 1, 2)
        machines.activate()
        connection = load_connection(machines.operator)
        with RetryingPool(connection, "application") as client:
            create_releasable_key(client)
        for way in WAYS:
            check_rotation(connection, issuer, way)


@pytest.mark.full
@pytest.mark.sampled
@pytest.mark.parametrize("is_in_pool", [False, True])
def test_after_a_recovery(make_pool, tmp_path, is_in_pool):
    issuer = FileIssuer(tmp_path / "private")
    lost = start(make_pool, *issuer.options)
    lost.down()
    if is_in_pool:
        issuer = FileIssuer(lost.directory / "private")
        lost.mhsm("up", *issuer.options)
        lost.down()
    pool = make_pool(attended=False, options=("--recover-from", str(lost.directory)))
    officers, attempt = lost.directory / "own-officers", str(tmp_path / "attempt.json")
    common = ("--security-domain", str(officers / "security-domain.json"), "--data-dir", str(pool.directory))
    mhsm("security-domain", "upload", "--attempt-output", attempt, *common)
    for key in sorted(officers.glob("officer-[12].key")):
        share = ("submit-share", "--yes", "--attempt", attempt, "--officer-key", str(key))
        review = mhsm("security-domain", *share, *common)
        assert "key-sets" not in review.stdout + review.stderr
        assert "token issuer: changed" not in review.stdout + review.stderr
    pool.await_states(["SERVING"] * 3)
    if is_in_pool:
        shutil.rmtree(lost.directory / "private")
        (issuer.file,) = pool.directory.glob("policy/inherited/*/set.json")
    check_rotation(pool.connection, issuer, "rename")


@pytest.mark.full
def test_as_an_ordinary_user(tmp_path):
    issuer = FileIssuer(tmp_path / "private")
    with unprivileged_machine() as enter:
        run = partial(Machine(enter, tmp_path).run, *MHSM)

        def signs_in(token):
            (tmp_path / "token").write_text(token)
            command = ("role", "assignment", "list", "--token-file", str(tmp_path / "token"))
            try:
                run(*command)
            except AssertionError:
                return False
            return True

        run("up", "--activate", *issuer.options)
        try:
            for way in WAYS:
                old = issuer.token()
                until(lambda: signs_in(old), 30, "the key")  # noqa: B023 - called at once
                issuer.rotate(way)
                until(lambda: not signs_in(old), 30, "the withdrawal")  # noqa: B023
        finally:
            run("down")


@pytest.mark.full
@pytest.mark.sampled
@pytest.mark.parametrize("address", ["127.0.0.1", "127.0.0.2"], ids=["loopback", "remote"])
def test_a_replaced_ca_file_applies_and_a_failed_fetch_shows_its_reason(make_pool, tmp_path, address):
    home = tmp_path / "private/ca"
    home.mkdir(parents=True)
    with mock_issuer(tmp_path) as other:
        replace_file(home / "ca.pem", other.ca_file.read_bytes(), "rename")
    with mock_issuer(tmp_path, address) as issuer:
        fields = {"issuer": ISSUER, "audience": HSM, "keys": issuer.url + KEYS, "keys_ca_file": "ca/ca.pem"}
        (description := home.with_name("issuer.json")).write_text(json.dumps(fields))
        pool = start(make_pool, "--token-issuer", str(description), "--administrator", OID)
        until(lambda: "CERTIFICATE_VERIFY_FAILED" in status(pool), 30, lambda: status(pool))
        token = issuer.token(iss=ISSUER)
        assert True not in sign_ins(pool.connection, token)
        replace_file(home / "ca.pem", issuer.ca_file.read_bytes(), "parent")
        await_all(sign_ins, pool.connection, token, accepted=True)
        assert issuer.url not in "".join(json.loads(status(pool, "--json")).get("key_set_failures", []))
