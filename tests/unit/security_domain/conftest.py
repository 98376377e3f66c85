"""Officers with 2048-bit keys, generated once because RSA key generation is slow."""

from __future__ import annotations

import pytest

from tests.support.running_pool import TestOfficer
from tests.unit.security_domain.helpers import generate_ten_officers


@pytest.fixture(scope="session")
def ten_officers() -> list[TestOfficer]:
    """Ten officers, generated for this run."""
    return generate_ten_officers()
