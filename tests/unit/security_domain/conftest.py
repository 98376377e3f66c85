"""Officers with 2048-bit keys, generated once because RSA key generation is slow."""

from __future__ import annotations

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from tests.support.running_pool import TestOfficer
from tests.unit.security_domain.helpers import self_signed


@pytest.fixture(scope="session")
def ten_officers() -> list[TestOfficer]:
    """Ten officers, generated for this run."""
    keys = [rsa.generate_private_key(65537, 2048) for _ in range(10)]
    return [TestOfficer(self_signed(key, f"officer-{index}"), key) for index, key in enumerate(keys)]
