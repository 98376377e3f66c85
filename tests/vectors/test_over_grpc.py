"""Known answers and seeded negative cases through the client library and the gRPC API (G8).

All seeded cases run. Each known answer needs its own imported key, so the default run samples one for each
algorithm and outcome; --full samples every file and parameter set.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import cache
from itertools import product

import pytest

from hsm_pool.client.pool import Pool
from hsm_pool.common.keys.algorithms import ALGORITHMS, Scheme
from hsm_pool.common.keys.key_kinds import KeyOperation, KeyType
from hsm_pool.errors import InvalidField
from hsm_pool.limits import VERSIONS_PER_KEY_MAX
from mhsm.crypto.v1 import crypto_pb2
from tests.selection import full_only
from tests.support.in_process.pool import InProcessPool
from tests.vectors.cases import Case, Key, Outcome, sample
from tests.vectors.checks import check, receiving_operations
from tests.vectors.known_answers import known_answers, unsupported_private_keys
from tests.vectors.seeded_cases import seeded_cases

pytestmark = pytest.mark.slow

OCT_OPERATIONS = ["sign", "verify", "encrypt", "decrypt", "wrapKey", "unwrapKey"]


@dataclass(frozen=True)
class Requests:
    """One operation on one key version of the pool."""

    client: Pool
    name: str
    operation: KeyOperation

    def receive(self, case: Case) -> bytes | None:
        algorithm = case.algorithm.name
        if self.operation is KeyOperation.UNWRAP_KEY:
            return self.client.unwrap_key(self.name, algorithm, case.protected)
        if self.operation is KeyOperation.VERIFY:
            (valid,) = self.client.verify_batch(self.name, algorithm, [(case.plain, case.protected)])
            return case.plain if valid else None
        ciphertext = crypto_pb2.Ciphertext(
            ciphertext=case.protected,
            initialization_vector=case.iv,
            authentication_tag=case.tag,
            additional_data=case.additional_data,
        )
        return self.client.decrypt(self.name, algorithm, ciphertext)

    def send(self, case: Case) -> Case:
        algorithm = case.algorithm.name
        if self.operation is KeyOperation.UNWRAP_KEY:
            return replace(case, protected=bytes(self.client.wrap_key(self.name, algorithm, case.plain)))
        if self.operation is KeyOperation.VERIFY:
            return replace(case, protected=bytes(self.client.sign(self.name, algorithm, case.plain)))
        data = self.client.encrypt(self.name, algorithm, case.plain, case.additional_data, case.iv)
        return replace(
            case, protected=data.ciphertext, iv=data.initialization_vector, tag=data.authentication_tag
        )


@pytest.fixture(scope="module")
def client(api_pool: InProcessPool) -> Iterator[Pool]:
    with api_pool.client() as connected:
        yield connected


@pytest.fixture(scope="module")
def imported(client: Pool) -> Callable[[KeyType, Key], str]:
    """Import each key once and return its version's name; a pool has room for few keys but many versions."""
    counts: Counter[KeyType] = Counter()

    @cache
    def version_name(key_type: KeyType, key: Key) -> str:
        key_id = f"{key_type.name}-{counts[key_type] // VERSIONS_PER_KEY_MAX}"
        counts[key_type] += 1
        if key_type is KeyType.OCT:
            return client.import_key(key_id, key_bytes=key.material, key_operations=OCT_OPERATIONS).name
        version = client.import_key(key_id, pkcs8_der=key.material)
        assert version.public_key_der.endswith(key.raw_public_key)
        return version.name

    return version_name


SLOW_SCHEMES = {Scheme.RSA_PKCS1V15, Scheme.RSA_PSS}
"""These run with --full only. test_algorithms.py checks their vectors without gRPC in every run."""
SCHEMES = [full_only(scheme) if scheme in SLOW_SCHEMES else scheme for scheme in Scheme]


@pytest.mark.parametrize("scheme", SCHEMES, ids=lambda scheme: scheme.name)
def test_vectors(
    client: Pool, imported: Callable[[KeyType, Key], str], scheme: Scheme, full: bool, seed: int
) -> None:
    for algorithm in (algorithm for algorithm in ALGORITHMS if algorithm.scheme is scheme):
        published = [case for case in known_answers(algorithm) if case.key.importable]
        if full:
            published = sample(published, 3, seed)
        else:
            published = [replace(case, label="known answer") for case in sample(published, 1, seed)]
            published = sample(published, 1, seed)
        cases = [*published, *seeded_cases(algorithm, seed)]
        assert {Outcome.ACCEPTED, Outcome.REJECTED} <= {case.outcome for case in cases}
        for case, operation in product(cases, receiving_operations(algorithm)):
            requests = Requests(client, imported(algorithm.key_type, case.key), operation)
            check(requests, case)


def test_unsupported_keys_are_rejected(client: Pool) -> None:
    for key in dict(unsupported_private_keys()).values():
        with pytest.raises(InvalidField):
            client.import_key("unsupported", pkcs8_der=key.material)
    for length in (15, 20, 64):
        with pytest.raises(InvalidField):
            client.import_key("unsupported", key_bytes=bytes(length))
