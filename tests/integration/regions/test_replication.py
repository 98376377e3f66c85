"""The handover and the exchange between two regions, through their gRPC services."""

from __future__ import annotations

import contextlib
import uuid

import grpc
import pytest

from hsm_pool.client import backups, locations
from hsm_pool.client.builders import testing_calls
from hsm_pool.client.calls import Call
from hsm_pool.cloud.region_link import LinkFailed
from hsm_pool.common.network import inner_channels
from hsm_pool.common.network.rpc_errors import from_rpc
from hsm_pool.errors import (
    EvidenceRefused,
    KeyNotFound,
    KeyNotUsable,
    PermissionDenied,
    RegionState,
)
from hsm_pool.node.provisioning import region_state
from hsm_pool.partition.core.access import roles
from hsm_pool.partition.core.model import REGION
from hsm_pool.partition.core.regions import catch_up
from mhsm.keys.v1 import keys_pb2
from mhsm.region.v1 import region_pb2
from mhsm.region.v1.region_pb2_grpc import RegionServiceStub
from tests.support.in_process.regions import InProcessRegions
from tests.support.rest_client import RestClient, token_of
from tests.support.running_pool import until

pytestmark = pytest.mark.slow

AES = {"key_type": keys_pb2.KEY_TYPE_OCT, "size_bits": 256}


@pytest.fixture(scope="module")
def primary(make_api_pool, officers):
    pool = make_api_pool(testing=True)
    pool.activate(officers, 2)
    return pool


@pytest.fixture
def unjoined(primary, tmp_path):
    with contextlib.closing(InProcessRegions(primary, tmp_path / "extension")) as regions:
        yield regions
    replica = primary.servers[0].partition.serving().replica
    until(lambda: replica.snapshot.state.get(REGION) is None, 30, "the end of the replication")
    assert replica.snapshot.state.journal() == []


@pytest.fixture
def regions(unjoined):
    unjoined.synchronize()
    return unjoined


def new_name() -> str:
    return f"keys/k{uuid.uuid4().hex}"


def create(client, name):
    return client.create_key(name.removeprefix("keys/"), **AES)


def region_call(method, request):
    return Call(RegionServiceStub, method, request, "read", lambda response: response)


@contextlib.contextmanager
def as_link(regions, pool):
    endpoint = pool.servers[0].partition.settings.client_endpoint
    with inner_channels.open_channel(endpoint, regions.link_credentials()) as channel:
        try:
            yield RegionServiceStub(channel)
        except grpc.RpcError as error:
            raise from_rpc(error) from None


def submit_all(pool, client, ceremony, officers):
    for officer in officers:
        submission = pool.submission(officer, ceremony)
        latest = client.submit_share(ceremony.partition_index, ceremony.attempt_id, submission)
    return latest


def test_keys_and_roles_replicate_in_both_directions(unjoined):
    regions = unjoined
    old = new_name()
    new = new_name()
    with regions.primary.client() as first, regions.extension.client() as second:
        create(first, old)
        ciphertext = first.encrypt(old, "A256GCM", b"before the extension")
        regions.synchronize()
        assert second.decrypt(old, "A256GCM", ciphertext) == b"before the extension"

        create(second, new)
        second.update_key(old, key_attributes=keys_pb2.KeyAttributes(enabled=False))
        with pytest.raises(KeyNotFound):
            first.get_key(new)
        regions.synchronize()
        assert first.decrypt(new, "A256GCM", second.encrypt(new, "A256GCM", b"after")) == b"after"
        with pytest.raises(KeyNotUsable):
            first.decrypt(old, "A256GCM", ciphertext)

    with (
        regions.primary.client("administrator") as first,
        regions.extension.client("administrator") as second,
    ):
        second.create_role_assignment(str(uuid.uuid4()), roles.CRYPTO_USER.role_definition_id)
        regions.synchronize()
        assert list(first.list_role_assignments()) == list(second.list_role_assignments())

    first_keys, second_keys = (
        pool.servers[0].partition.serving().keyring() for pool in (regions.primary, regions.extension)
    )
    assert first_keys.derive(1, b"") != second_keys.derive(1, b""), "each region has its own pool keys"


def test_only_the_pinned_and_attested_region_gets_the_security_domain(unjoined, officers):
    """Guarantee G3 across regions: each side verifies the other, and no client activates the extension."""
    regions = unjoined
    with regions.extension.client("administrator") as administrator, pytest.raises(RegionState):
        administrator.download_security_domain([officer.certificate_der for officer in officers], 2)
    with regions.primary.client("administrator") as administrator, pytest.raises(PermissionDenied):
        administrator.call(region_call("OfferHandover", region_pb2.OfferHandoverRequest()))

    for pool, other in ((regions.primary, regions.extension), (regions.extension, regions.primary)):
        regions.pin(pool, pool.directory)
        with pytest.raises(LinkFailed, match="does not verify under the platform root"):
            regions.link.step()
        regions.pin(pool, other.directory)
    assert regions.extension.states() == ["PROVISIONED"] * 3
    regions.synchronize()

    # The link cannot claim that a region is empty, which would discard that region's changes.
    with pytest.raises(EvidenceRefused), as_link(regions, regions.primary) as giver:
        offer = giver.OfferHandover(region_pb2.OfferHandoverRequest()).offer
        with as_link(regions, regions.extension) as taker:
            requested = taker.RequestHandover(region_pb2.RequestHandoverRequest(offer=offer))
        giver.GrantHandover(region_pb2.GrantHandoverRequest(request=requested.request, is_empty=True))


def test_a_region_whose_file_is_deleted_is_still_a_region(regions):
    for pool in (regions.primary, regions.extension):
        (pool.directory / "policy/region.json").unlink()
    try:
        with (
            regions.extension.client("administrator") as administrator,
            pytest.raises(RegionState, match="only the primary region, eastus"),
        ):
            administrator.call(testing_calls.reset())
        regions.synchronize()
    finally:
        regions.pin(regions.primary, regions.extension.directory)
        regions.pin(regions.extension, regions.primary.directory)


def test_the_lag_follows_the_test_clock_and_a_reset_covers_both_regions(regions):
    name = new_name()
    with regions.extension.client("administrator") as administrator:
        administrator.call(region_call("SetRegionLag", region_pb2.SetRegionLagRequest(seconds=360)))
        with pytest.raises(RegionState, match="only the primary region, eastus"):
            administrator.call(testing_calls.reset())
    with (
        regions.primary.client() as first,
        regions.extension.client() as second,
        regions.primary.client("administrator") as administrator,
    ):
        create(second, name)
        regions.synchronize()
        with pytest.raises(KeyNotFound):
            first.get_key(name)
        administrator.call(testing_calls.advance_clock("6m"))
        regions.synchronize()
        first.get_key(name)

        request_id = str(uuid.uuid4())
        second.create_key("again", request_id=request_id, **AES)
        administrator.call(testing_calls.reset())
        regions.synchronize()
        assert list(first.list_keys()) == list(second.list_keys()) == []
        second.get_key(second.create_key("again", request_id=request_id, **AES).name)


def test_a_recovery_that_is_due_arrives_before_the_scheduled_purge(regions, monkeypatch):
    monkeypatch.setattr(catch_up, "SILENCE_SECONDS", catch_up.WAIT_SECONDS_MAX)
    name = new_name()
    with (
        regions.primary.client() as first,
        regions.extension.client() as second,
        regions.primary.client("administrator", timeout_seconds=3) as administrator,
    ):
        create(first, name)
        first.delete_key(name)
        regions.synchronize()
        second.recover_deleted_key(name)
        assert administrator.call(testing_calls.advance_clock("91d")).pending_actions == 1
        regions.synchronize()
        assert administrator.call(testing_calls.advance_clock("0s")).pending_actions == 0
        assert first.get_key(name) == second.get_key(name)


def test_using_a_new_version_or_role_within_six_minutes_is_a_notice(unjoined):
    regions = unjoined
    old, new = new_name(), new_name()
    with regions.primary.client() as user, regions.primary.client("administrator") as administrator:

        def notices_after_reading(name, principal):
            administrator.clear_compat_findings()
            assert RestClient(regions.primary, name=principal).call("GET", f"/{name}").status == 200
            return [notice.message for notice in administrator.compat_report().notices]

        def assign(principal, scope):
            principal_id = token_of(regions.primary, principal)["oid"]
            administrator.create_role_assignment(principal_id, roles.CRYPTO_USER.role_definition_id, scope)

        create(user, old)
        assign("veteran", "/")
        regions.synchronize()
        create(user, new)
        assign("newcomer", "/")
        assign("veteran", f"/{old}")
        assert notices_after_reading(old, "veteran") == []
        assert notices_after_reading(new, "veteran") == [
            f"used a version of key {new.removeprefix('keys/')} within six minutes of its creation"
        ]
        assert notices_after_reading(old, "newcomer") == [
            "used a role assignment for KeyGet within six minutes of its creation"
        ]
        administrator.call(testing_calls.advance_clock("6m"))
        assert notices_after_reading(new, "newcomer") == []


def test_a_leaving_region_rejects_writes_and_delivers_what_the_lag_held_back(regions):
    name = new_name()
    with regions.extension.client("administrator") as administrator:
        administrator.call(region_call("SetRegionLag", region_pb2.SetRegionLagRequest(seconds=360)))
    with regions.primary.client() as first, regions.extension.client() as second:
        create(second, name)
        region_state.set_leaving(regions.extension.directory, is_leaving=True)
        with pytest.raises(RegionState, match="being removed"):
            create(second, new_name())
        regions.synchronize()
        assert first.get_key(name) == second.get_key(name)


def test_a_full_restore_refills_the_extension(regions, tmp_path):
    location = locations.open_location(str(tmp_path / "backup"))
    kept = new_name()
    with regions.extension.client() as user, regions.extension.client("administrator") as administrator:
        create(user, kept)
        ciphertext = user.encrypt(kept, "A256GCM", b"kept")
        backups.take(administrator, location, lambda *_: None)
        discarded = create(user, new_name())
        with pytest.raises(RegionState):
            backups.restore(administrator, location, lambda *_: None)
        with regions.primary.client("administrator") as in_primary:
            backups.restore(in_primary, location, lambda *_: None)
        regions.synchronize()
        assert user.decrypt(kept, "A256GCM", ciphertext) == b"kept"
        with pytest.raises(KeyNotFound):
            user.get_key(discarded.name)


@pytest.mark.full
def test_the_extension_follows_new_officers_and_a_new_generation(
    make_api_pool, officers, other_officers, tmp_path
):
    """Guarantee G4 across regions: revoked officers open neither region, nor the link."""
    primary = make_api_pool()
    primary.activate(officers, 2)
    certificates = [officer.certificate_der for officer in other_officers]
    name = new_name()
    with (
        contextlib.closing(InProcessRegions(primary, tmp_path / "extension")) as regions,
        primary.client() as user,
        primary.client("administrator") as first,
        regions.extension.client("administrator") as second,
    ):
        regions.synchronize()
        with pytest.raises(RegionState):
            second.new_generation(certificates, 2)
        with pytest.raises(RegionState):
            second.announce_rescue(certificates, 2)
        proving = submit_all(primary, first, first.rotate_shares(certificates, 3), officers[:2])
        submit_all(primary, first, proving, other_officers)
        regions.synchronize()
        assert submit_all(regions.extension, second, second.verify_security_domain(), other_officers).complete

        create(user, name)
        first_backup = user.backup_key(name)
        with as_link(regions, primary) as link:
            old_message = link.ExchangeChanges(region_pb2.ExchangeChangesRequest()).message
        certificates = [officer.certificate_der for officer in officers]
        proving = submit_all(primary, first, first.new_generation(certificates, 2), other_officers)
        submit_all(primary, first, proving, officers)
        regions.synchronize()
        assert submit_all(regions.extension, second, second.verify_security_domain(), officers[:2]).complete
        assert regions.extension.servers[0].partition.serving().keyring().epoch == 2
        with pytest.raises(PermissionDenied), as_link(regions, regions.extension) as link:
            link.ExchangeChanges(region_pb2.ExchangeChangesRequest(message=old_message))

    with contextlib.closing(InProcessRegions(primary, tmp_path / "later")) as regions:
        regions.synchronize()
        with regions.extension.client() as user:
            user.delete_key(name)
            user.purge_deleted_key(name)
            user.restore_key(first_backup)
