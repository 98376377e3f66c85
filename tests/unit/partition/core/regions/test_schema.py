"""Every field of a replicated record either reaches the other region, or is declared local."""

from __future__ import annotations

from dataclasses import fields, replace

import pytest

from hsm_pool.errors import VersionsDiffer
from hsm_pool.partition.core import model
from hsm_pool.partition.core.commands import EnablePurgeProtection
from hsm_pool.partition.core.regions import exchange, items, journal
from hsm_pool.partition.regions import messages
from mhsm.region.v1.fields_pb2 import ReplicatedFields
from tests.support.core_commands import oid
from tests.unit.partition.core.regions.pair import CUSTOM_ROLE, USER, new_pair, synchronize

NOT_MERGED = {
    model.ObjectRecord: {
        "identity": "object_id",
        "follows from the versions": "version_ids",
        "only in vaults": "certificate event_sequence last_event",
    },
    model.ObjectVersion: {
        "identity": "object_id version_id",
        "immutable, sent with the version": "sealed_material created_ms",
        "only in vaults": "empty_tags",
    },
    model.KeyPayload: {
        "immutable, sent with the version": "key_type curve size_bits public_key_der exportable origin "
        "external_key_id",
        "only in vaults": "software keep_order",
    },
    model.PrincipalRecord: {"identity": "principal_id"},
    model.RoleAssignment: {"identity": "principal_id"},
    model.RoleDefinitionRecord: {
        "identity": "role_definition_id",
        "only in Azure RBAC": "azure created_ms updated_ms",
    },
    model.PoolRecord: {
        "immutable, sent with the handover": "recoverable_days keys_max versions_per_key_max testing",
        "sent with every message": "clock_offset_ms",
        "local": "drained header_digest epoch next_epoch holders housekeeper admissions security_versions "
        "security_version_floor",
    },
}


def variants(value):
    """Yield copies of a value that each differ in one field, for all fields that are not in NOT_MERGED."""
    match value:
        case bool():
            yield not value
        case model.KeyOperation():
            yield model.KeyOperation.UNWRAP_KEY
        case int():
            yield value + 1
        case str():
            yield value + "é"
        case bytes():
            yield value + b"\xff"
        case dict():
            yield value | {"name": "value"}
        case (first, *rest):
            yield from ((each, *rest) for each in variants(first))
        case _:
            declared = set(" ".join(NOT_MERGED.get(type(value), {}).values()).split())
            names = {field.name for field in fields(value)}
            assert declared <= names
            for name in sorted(names - declared):
                assert getattr(value, name) not in (None, ()), (
                    f"set {name} in the fixture, or declare it local"
                )
                yield from (replace(value, **{name: each}) for each in variants(getattr(value, name)))


def store(region, record):
    """Store and journal a record, as any command does."""
    changes = {model.name_of(record): record}
    caused = journal.caused_by(EnablePurgeProtection(), None, changes, region.state, region.now_ms)
    region.state = region.state.apply({**changes, **caused})


@pytest.fixture
def regions():
    primary, extension = new_pair()
    version_id = primary.create("k", key_operations=(model.KeyOperation.SIGN,))
    version = primary.version("k")
    store(
        primary, replace(version, payload=replace(version.key, release_policy=model.KeyReleasePolicy(b"{}")))
    )
    store(primary, model.ObjectRecord(oid("k"), (version_id,), 1, 2, model.RotationPolicy("P30D")))
    store(primary, model.RoleDefinitionRecord(CUSTOM_ROLE, "Custom", "", ("a",), ("b",)))
    primary.assign("alice", USER)
    synchronize(primary, extension)
    return primary, extension


def test_a_change_of_any_field_replicates_unless_the_field_is_declared_local(regions):
    primary, extension = regions
    states = primary.state, extension.state
    records = [primary.state.get(name) for name in primary.state.names() if items.item_of(name)]
    assert len(set(map(type, records))) == 5
    for record in records:
        for changed in variants(record):
            primary.state, extension.state = states
            store(primary, changed)
            synchronize(primary, extension)
            assert extension.contents() == primary.contents()


def test_the_schema_has_exactly_the_fields_that_are_sent(regions):
    state = regions[0].state
    sent = {
        field.partition("/")[0]: value
        for item in items.all_items(state)
        for field, value in items.read(state, item).items()
    }
    (assignment,) = sent["grant"].values()
    for value, schema in (
        (sent, ReplicatedFields),
        (sent["rotation_policy"], ReplicatedFields.RotationPolicy),
        (sent["release_policy"], ReplicatedFields.ReleasePolicy),
        (assignment, ReplicatedFields.Assignment),
    ):
        assert set(value) == set(schema.DESCRIPTOR.fields_by_name)


@pytest.mark.parametrize(
    "unknown", [{"field": "expires/alice", "value": 1}, {"value": {"alice": {"expires_ms": 1}}}]
)
def test_a_field_of_a_later_release_is_rejected_without_details(regions, unknown):
    primary, extension = regions
    primary.assign("bob")
    message = exchange.outgoing(primary.state, primary.record, primary.now_ms)
    (change,) = message.changes
    later = replace(change, writes=(replace(change.writes[0], **unknown),))
    with pytest.raises(VersionsDiffer, match="upgrade this region") as raised:
        extension.receive(messages.seal(primary.keys, 1, primary.record, replace(message, changes=(later,))))
    assert "alice" not in str(raised.value)
