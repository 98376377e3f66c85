"""Which attestation authority a release policy refers to after its key is restored to another pool."""

from __future__ import annotations

import json

import pytest

from hsm_pool import errors
from hsm_pool.common.azure import development_authority
from hsm_pool.common.settings import AttestationAuthority
from hsm_pool.partition.core.keys import key_release
from hsm_pool.partition.core.model import KeyReleasePolicy
from hsm_pool.partition.tokens.attestation import AttestationVerifier

ISSUER = "https://127.0.0.1:40001"
HERE = ISSUER + "/attestation"
LOST = "https://127.0.0.1:51234/attestation"
OTHERS = "https://127.0.0.1:5000/attestation"


def released(policy_names: str, authorities: list[str], token_issuer: str, vouching: str = HERE) -> bool:
    """Return whether a key is released for a token from the given attestation authority."""
    conditions = [{"claim": "tee", "equals": "good"}]
    document = {"version": "1.0.0", "anyOf": [{"authority": policy_names, "allOf": conditions}]}
    policy = KeyReleasePolicy(json.dumps(document).encode(), immutable=True)
    configured = [AttestationAuthority(name, "/keys.json", "") for name in authorities]
    verifier = AttestationVerifier(configured, token_issuer=token_issuer)
    try:
        key_release.check_target(policy, vouching, {"tee": "good"}, verifier.resolve_authority)
    except errors.KeyReleaseRefused:
        return False
    return True


@pytest.mark.parametrize("name", [development_authority.NAME, development_authority.NAME + "/", LOST, HERE])
def test_any_development_authority_name_resolves_to_this_pools(name: str) -> None:
    assert released(name, [OTHERS, HERE], ISSUER)


def test_g3_no_other_authority_matches_a_development_name() -> None:
    assert not released(LOST, [HERE], "https://login.example"), "a pool without the development profile"
    assert not released(LOST, [OTHERS], "", vouching=OTHERS)
    assert not released(LOST, [OTHERS, HERE], ISSUER, vouching=OTHERS), "another authority of the pool"


@pytest.mark.parametrize("name", [OTHERS, OTHERS + "/", "https://attest.example", LOST + "/other"])
def test_g3_the_development_authority_matches_no_other_name(name: str) -> None:
    """It attests any claims on request."""
    assert not released(name, [OTHERS, HERE], ISSUER)


def test_the_name_of_the_development_authority_can_be_given_to_another_one() -> None:
    """A policy with that name then refers to the other authority."""
    authorities = [development_authority.NAME, HERE]
    assert not released(development_authority.NAME, authorities, ISSUER)
    assert released(development_authority.NAME, authorities, ISSUER, vouching=development_authority.NAME)
