"""G8: each condition on the numbers of an RSA private key is enforced."""

from __future__ import annotations

import itertools
import math

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from security_domain import rsa_keys
from security_domain.errors import UnreadableFile

P = 1013
Q = 1009
E = 5


def private_numbers(p=P, q=Q, **offsets):
    """Return the numbers of a key, with an offset added to some of them."""
    d = pow(E, -1, math.lcm(p - 1, q - 1))
    values = {"n": p * q, "e": E, "d": d, "dmp1": d % (p - 1), "dmq1": d % (q - 1), "iqmp": pow(q, -1, p)}
    values = {name: value + offsets.get(name, 0) for name, value in values.items()}
    public = rsa.RSAPublicNumbers(values.pop("e"), values.pop("n"))
    return rsa.RSAPrivateNumbers(p, q, **values, public_numbers=public)


INCONSISTENT = {
    **{f"wrong {name}": {name: 2} for name in ("n", "e", "d", "dmp1", "dmq1", "iqmp")},
    "unreduced e": {"e": 2 * (P - 1) * (Q - 1)},
    "unreduced d": {"d": 2 * (P - 1) * (Q - 1)},
    "unreduced iqmp": {"iqmp": P},
    "even modulus": {"q": Q + 1},
}


@pytest.mark.parametrize("case", INCONSISTENT)
def test_inconsistent_numbers_are_rejected(case):
    rsa_keys.check_consistency(private_numbers())
    with pytest.raises(UnreadableFile):
        rsa_keys.check_consistency(private_numbers(**INCONSISTENT[case]))


def test_the_key_size_is_limited(monkeypatch):
    numbers = private_numbers()
    monkeypatch.setattr(rsa_keys, "BITS_MAX", (P * Q).bit_length())
    rsa_keys.check_consistency(numbers)
    assert rsa_keys.from_exponents(P * Q, E, numbers.d) == numbers
    monkeypatch.setattr(rsa_keys, "BITS_MAX", (P * Q).bit_length() - 1)
    with pytest.raises(UnreadableFile):
        rsa_keys.check_consistency(numbers)
    with pytest.raises(UnreadableFile):
        rsa_keys.from_exponents(P * Q, E, numbers.d)


def test_any_small_numbers_are_either_factored_or_rejected():
    factored = set()
    for n, e, d in itertools.product(range(26), repeat=3):
        try:
            numbers = rsa_keys.from_exponents(n, e, d)
        except UnreadableFile:
            continue
        assert numbers.p * numbers.q == n
        assert all(2 < number < n for number in (e, d, numbers.p, numbers.q))
        factored.add(n)
    assert 15 in factored
