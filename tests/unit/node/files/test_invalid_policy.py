"""An admission policy that is edited while the pool runs: the last valid one stays in force."""

from __future__ import annotations

import itertools

import pytest

from hsm_pool.common.files import spare_files
from hsm_pool.data_directory.pool_files import ADMISSION_POLICY
from hsm_pool.errors import InvalidField
from hsm_pool.node.files import damage
from hsm_pool.node.supervisor.admission_policy_spare import AdmissionPolicySpare
from hsm_pool.partition.attestation import admission_policy

VALID = [admission_policy.default_document(floor).encode() for floor in (1, 2)]
INVALID = [VALID[0].replace(b",", b",,", 1), b"// a comment\n" + VALID[0], b"{}", b"\xff\xfe\xff"]


@pytest.fixture
def file(tmp_path):
    (tmp_path / ADMISSION_POLICY).parent.mkdir()
    return tmp_path / ADMISSION_POLICY


def test_a_partition_starts_with_the_last_valid_policy_after_any_edits(file, tmp_path):
    for edits in itertools.product([*VALID, *INVALID, b""], repeat=2):
        for copy in spare_files.copies(file):
            copy.unlink(missing_ok=True)
        spare = AdmissionPolicySpare(tmp_path)
        expected = None
        for content in edits:
            file.write_bytes(content)
            spare.update()
            if content in VALID:
                expected = admission_policy.parse(content)
            assert admission_policy.last_valid_policy(file) == expected
            assert bool(damage.find_invalid_policies(tmp_path)) == (content in INVALID)


def test_the_error_names_the_file_and_the_line(file, tmp_path):
    file.write_bytes(INVALID[0])
    (found,) = damage.find_invalid_policies(tmp_path)
    with pytest.raises(InvalidField) as raised:
        admission_policy.own_policy(file)
    for message in (found.description, raised.value.message):
        assert str(file) in message
        assert "line 2, column 22" in message


def test_an_invalid_spare_does_not_become_the_default_policy(file):
    """The supervisor of release 1.7 copied a policy without parsing it."""
    for copy in spare_files.copies(file):
        copy.write_bytes(INVALID[0])
    with pytest.raises(InvalidField):
        admission_policy.last_valid_policy(file)
