"""The self-test covers every algorithm, and fails for exactly those that are broken."""

from __future__ import annotations

import importlib
import inspect
import pkgutil
import sys
from dataclasses import replace

import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding

from hsm_pool.common.keys import algorithms
from hsm_pool.partition.crypto import key_transport, operations
from hsm_pool.partition.payment import crypto as payment_crypto
from hsm_pool.partition.payment.crypto import pin_blocks, verification_values
from hsm_pool.partition.self_test import checks, key_algorithms, payment_algorithms, storage
from hsm_pool.partition.self_test.known_answers import KNOWN_ANSWERS
from hsm_pool.partition.services.keys.crypto import Crypto

TESTS = key_algorithms.tests() | payment_algorithms.tests()
NO_ALGORITHMS = {"check_encryption_algorithm", "check_table", "check_strength", "type_of"}


def failing(tests=TESTS):
    return {line.partition(":")[0] for line in checks.run(tests)}


@pytest.mark.slow
def test_the_known_answers_are_those_of_this_code(tmp_path):
    results = {name: test() for name, test in (TESTS | storage.tests(tmp_path)).items()}
    assert {name: checks.fingerprint(result) for name, result in results.items() if result} == KNOWN_ANSWERS
    assert failing() == set()


@pytest.mark.slow
def test_every_cryptographic_function_is_called():
    payment = pkgutil.iter_modules(payment_crypto.__path__, f"{payment_crypto.__name__}.")
    modules = [operations, key_transport, *(importlib.import_module(found.name) for found in payment)]
    called = set()
    sys.setprofile(lambda frame, *_: called.add(frame.f_code))
    try:
        checks.run(TESTS)
    finally:
        sys.setprofile(None)
    untested = {
        name
        for module in modules
        for name, function in inspect.getmembers(module, inspect.isfunction)
        if function.__module__ == module.__name__ and name[0] != "_" and function.__code__ not in called
    }
    assert untested == NO_ALGORITHMS


@pytest.mark.exhaustive
@pytest.mark.sampled(count=20, others="full")
@pytest.mark.parametrize(
    ("name", "operation"),
    [
        (algorithm.name, operation.name.lower())
        for algorithm in algorithms.ALGORITHMS
        for operation in sorted(algorithm.operations)
        if not operation.name.startswith("SECURE")  # these call wrap_key and unwrap_key
    ],
)
def test_a_wrong_result_of_any_algorithm_and_operation_is_detected(name, operation, monkeypatch):
    original = getattr(operations, operation)

    def wrong(*arguments):
        if operation == "verify":
            return None  # accepts every signature
        result = original(*arguments)
        if operation == "encrypt":
            return replace(result, ciphertext=result.ciphertext[::-1])
        return result[::-1]

    monkeypatch.setattr(operations, operation, wrong)
    assert failing({name: TESTS[name]}) == {name}


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("module", "name", "fault", "expected"),
    [
        (operations, "_signature_padding", lambda _: padding.PKCS1v15(), {"PS256", "PS384", "PS512"}),
        (operations, "_encryption_padding", lambda _: padding.PKCS1v15(), {"RSA-OAEP", "RSA-OAEP-256"}),
        (
            operations,
            "kem_key_encryption_key",
            lambda secret: secret,
            {"ML-KEM-768-HKDF-SHA256-A256KW", "ML-KEM-1024-HKDF-SHA256-A256KW"},
        ),
        (pin_blocks, "pan_field", lambda _: bytes(16), {"PIN block 4"}),
        (verification_values, "cvv", lambda *_: "000", {"PVV, CVV and IBM 3624"}),
    ],
    ids=["PSS", "OAEP", "ML-KEM", "PIN block", "CVV"],
)
def test_a_fault_that_a_round_trip_hides_is_detected(module, name, fault, expected, monkeypatch):
    monkeypatch.setattr(module, name, fault)
    assert failing({name: TESTS[name] for name in [*expected, "RS256"]}) == expected


@pytest.mark.parametrize(
    ("name", "fault"),
    [
        ("ES256", lambda signature: signature.lstrip(b"\0")),
        ("ES256", lambda signature: signature[:32] + signature[32:].lstrip(b"\0").ljust(32, b"\0")),
        ("PS256", lambda signature: signature[:384]),
    ],
    ids=["short r", "misaligned s", "largest key"],
)
def test_a_fault_in_only_some_signatures_is_detected(name, fault, monkeypatch):
    sign = operations.sign
    monkeypatch.setattr(operations, "sign", lambda *arguments: fault(sign(*arguments)))
    assert failing({name: TESTS[name]}) == {name}


@pytest.mark.parametrize(
    ("function", "fault"),
    [
        ("sign_message", lambda key, _, message, **__: key.private.sign(message)),
        ("verify_message", lambda *_: None),
    ],
    ids=["the context is ignored", "every signature verifies"],
)
def test_a_fault_in_the_signatures_of_messages_is_detected(function, fault, monkeypatch):
    monkeypatch.setattr(operations, function, fault)
    assert failing({"ML-DSA-44": TESTS["ML-DSA-44"]}) == {"ML-DSA-44"}


def test_a_wrong_row_of_the_table_is_detected(monkeypatch):
    row = replace(algorithms.named("RSA-OAEP-256"), hash=hashes.SHA384())
    monkeypatch.setitem(algorithms._BY_NAME, row.name, row)
    assert failing({row.name: TESTS[row.name]}) == {row.name}


def test_an_exception_in_the_service_is_reported_with_its_place(monkeypatch):
    monkeypatch.setattr(Crypto, "sign", lambda *_: 1 / 0)
    (line,) = checks.run({"ES256": TESTS["ES256"]})
    assert line.startswith("ES256: ZeroDivisionError at test_self_test.py:")
