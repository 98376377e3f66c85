"""The scan for factors of RSA moduli finds planted factors (a control for G3 and G5)."""

from __future__ import annotations

import random
from typing import Literal

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from hsm_pool.tools.chaos.checkers.factors import Factors, form


@pytest.fixture(scope="module", params=[2048, 3072])
def numbers(request: pytest.FixtureRequest) -> rsa.RSAPrivateNumbers:
    return rsa.generate_private_key(65537, request.param).private_numbers()


@pytest.mark.exhaustive
@pytest.mark.parametrize("order", ["little", "big"])
def test_a_factor_is_found_wherever_it_begins(
    numbers: rsa.RSAPrivateNumbers, order: Literal["little", "big"], seed: int
) -> None:
    bits = numbers.public_numbers.n.bit_length()
    factors = Factors({"key": numbers.public_numbers.n})
    around = random.Random(seed)
    for number, prime in enumerate((numbers.p, numbers.q) * 4):
        data = prime.to_bytes(bits // 16, order)
        assert factors.scan(bytes(500 + number) + data + bytes(300)) == {f"key ({form(order)})": 1}
        assert factors.scan(around.randbytes(500 + number) + data + around.randbytes(300)) == {
            f"key ({form(order)})": 1
        }
    assert factors.scan(data) == {f"key ({form(order)})": 1}
    assert not factors.scan(data[1:] + b"x")
    assert factors.divisions > 100


@pytest.mark.slow
def test_what_divides_nothing_is_no_hit(seed: int) -> None:
    """Random data, another key's factor and non-random numbers do not match."""
    key, other = (rsa.generate_private_key(65537, 2048).private_numbers() for _ in range(2))
    factors = Factors({"key": key.public_numbers.n})
    assert not factors.scan(random.Random(seed).randbytes(200_000))
    assert not factors.scan(other.p.to_bytes(128, "big"))
    assert not factors.scan(bytes(100_000) + b"\xff" * 100_000)
    assert not factors.scan(key.public_numbers.n.to_bytes(256, "big"))
    assert not factors.scan(b"")
