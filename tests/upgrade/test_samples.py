"""The self-test's samples are what the releases write."""

from __future__ import annotations

import pytest

from hsm_pool.partition.self_test import released_formats
from hsm_pool.partition.self_test.memory_pool import throwaway_keyring
from hsm_pool.partition.self_test.released_samples import SAMPLES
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
