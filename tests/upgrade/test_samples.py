"""The self-test's samples are what the releases write."""

from __future__ import annotations

import pytest
from google.protobuf.message import Message

from hsm_pool.partition.self_test import released_formats
from hsm_pool.partition.self_test.memory_pool import throwaway_keyring
from hsm_pool.partition.self_test.released_samples import SAMPLES
from mhsm.record.v1.record_pb2 import Record
from tests.upgrade.released import LATEST
from tests.upgrade.samples import SAMPLED, current_records, write_sample

pytestmark = pytest.mark.full


@pytest.mark.parametrize("name", SAMPLED)
def test_a_release_writes_its_sample_again(name, program_of, tmp_path):
    stored = released_formats.unpack(SAMPLES[name])
    packed = write_sample(program_of(SAMPLED[name], compiled=False), stored["records"].values())
    written = released_formats.unpack(packed)
    for sample in (stored, written):  # these contain the time and an ephemeral key
        del sample["backup"]["manifest"], sample["backup"]["object"]
    assert written == stored
    keys = throwaway_keyring()
    assert released_formats.read(keys, tmp_path / "a", packed) == released_formats.read(
        keys, tmp_path / "b", SAMPLES[name]
    )


def test_a_new_sample_of_every_release_is_readable(release, program_of, tmp_path):
    packed = write_sample(program_of(release, compiled=False), current_records())
    assert b"b'material'" in released_formats.read(throwaway_keyring(), tmp_path / "state", packed)


def fields_of(message):
    for field, value in message.ListFields():
        yield field.full_name
        for item in value if field.is_repeated else [value]:
            if isinstance(item, Message):
                yield from fields_of(item)


def sampled_fields(*samples):
    records = [record for packed in samples for record in released_formats.unpack(packed)["records"].values()]
    return {name for record in records for name in fields_of(Record.FromString(record[1:]))}


def test_the_samples_have_every_record_field_of_the_latest_release(program_of):
    """If this fails, follow the last step of docs/development/releasing.md."""
    packed = write_sample(program_of(LATEST, compiled=False), current_records())
    assert sampled_fields(packed) - sampled_fields(*SAMPLES.values()) == set()
