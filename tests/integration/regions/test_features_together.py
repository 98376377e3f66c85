"""One extended, attended pool goes through every operation of its life, and keeps its keys and roles."""

from __future__ import annotations

import hmac

import pytest

from hsm_pool.errors import KeyNotUsable
from hsm_pool.partition.core.access.roles import CRYPTO_USER
from mhsm.keys.v1 import keys_pb2
from tests.support.fabric_access import drain_now, mhsm_fabric, replace_now
from tests.support.firmware import release, versions
from tests.support.running_pool import PoolAccess, mhsm, until

pytestmark = [pytest.mark.pool(count=2), pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(1200)]

KEY = bytes(range(32))
DIGEST = bytes(32)


def contents(region):
    region.await_states(["SERVING"] * 3)
    with region.client() as client, region.client("administrator") as administrator:
        for name in ("keys/from-primary", "keys/from-extension"):
            assert client.sign(name, "HS256", DIGEST) == hmac.digest(KEY, DIGEST, "sha256")
        with pytest.raises(KeyNotUsable):
            client.sign("keys/revoked", "HS256", DIGEST)
        roles = {
            (each.principal_id, each.role_definition_id) for each in administrator.list_role_assignments()
        }
        return {key.name for key in client.list_keys()}, roles


def test_keys_and_roles_survive_each_operation(make_pool, tmp_path):
    primary = make_pool(options=("--activate", "--testing", "--name", "contoso"))
    extension = PoolAccess(primary.directory / "regions/contoso")
    regions = (primary, extension)

    def run(command, region=primary):
        mhsm(*command.split(), f"--data-dir={region.directory}", cwd=tmp_path)

    def submit_shares(attempt, officers, region=primary):
        files = f"--attempt {attempt} --security-domain {officers}/security-domain.json"
        for number in (1, 3):
            run(
                f"security-domain submit-share --yes {files} --officer-key {officers}/officer-{number}.key",
                region,
            )

    def check(step):
        run("region wait")
        assert [contents(region) for region in regions] == [expected, expected], step

    run("region add uksouth")
    for region, name in ((primary, "from-primary"), (extension, "from-extension")):
        with region.client() as client, region.client("administrator") as administrator:
            client.import_key(name, key_bytes=KEY)
            administrator.create_role_assignment(f"client/{name}", CRYPTO_USER.role_definition_id)
    with extension.client() as client:
        client.import_key("revoked", key_bytes=KEY)
        client.update_key("keys/revoked", key_attributes=keys_pb2.KeyAttributes(enabled=False))
    run("region wait")
    expected = contents(primary)
    assert ("client/from-extension", CRYPTO_USER.role_definition_id) in expected[1]
    run("backup create --output backup")

    def patch(region, version, *options):
        patched = mhsm_fabric(region, "patch", str(version), *options)
        assert patched.returncode == 0, patched.stderr
        check("patch")

    for _ in range(2):  # the primary must still trust the extension's installed code afterwards
        patch(primary, release(primary.directory))

    mhsm("officers", "create", "--output-dir", "new", cwd=tmp_path)
    certificates = " ".join(f"new/officer-{number}.crt" for number in (1, 2, 3))
    options = "--quorum-of-new-officers --required 2 --output change.json"
    run(f"security-domain rotate-shares {options} --officer {certificates}")
    submit_shares("change.json", primary.directory / "own-officers")
    run("security-domain fetch-file --output new/security-domain.json")
    submit_shares("change.json", "new")
    check("change of officers")
    patch(extension, 2)

    for region in regions:
        with region.client("administrator") as administrator:
            administrator.rotate_key_encryption_key()
        check("rotation of the key-encryption key")

    drain_now(extension, 1)
    replace_now(extension, 1, "--yes")
    check("replacement")

    run("down")
    run("up")
    for number, region in enumerate(regions):
        until((region.directory / "connection.json").exists, 60, "the region's supervisor")
        region.await_states(["LOCKED"] * 3)
        run(f"security-domain init-recovery --output unlock-{number}.json", region)
        submit_shares(f"unlock-{number}.json", "new", region)
    check("restart")

    run("key delete from-primary", extension)
    run("region wait")
    run("backup restore --from backup --yes")
    check("restore")

    patch(primary, release(primary.directory), "--partition", "0")  # the new region must not follow a canary
    run("region remove --yes")
    run("region add uksouth")
    check("extension of a patched pool")
    run("fabric rollback")
    for region in regions:
        assert versions(region.directory) == [2, 2, 2]
        run("audit verify", region)
