"""p11-kit's protocol: encodings round-trip, and any bytes from an application fail cleanly (G8)."""

from __future__ import annotations

import pickle
import socket
import struct
import threading
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from hsm_pool.common.secret import SecretBytes
from hsm_pool.pkcs11.application import Application
from hsm_pool.pkcs11.calls import CALLS, Prototype
from hsm_pool.pkcs11.constants import Attribute, Mechanism, ObjectClass, ReturnValue
from hsm_pool.pkcs11.encoding import Malformed, Reader, RequestedMechanism, Space, encode
from hsm_pool.pkcs11.refusals import Refused
from hsm_pool.pkcs11.server import CALL_BYTES_MAX, Connection, Stream, handle_request
from tests.support.pkcs11_caller import (
    BY_NAME,
    HANDSHAKE,
    USER,
    WRITES,
    Returned,
    encode_request,
    found,
    generate_key_pair,
    read,
)
from tests.unit.pkcs11.partition_token import PIN, PartitionTokens, program

NUMBERS = st.integers(0, 2**64 - 1)
LENGTHS = st.integers(0, 2**32 - 1)
BYTE_STRINGS = st.binary(max_size=40)
TRUTHS = (Attribute.TOKEN, Attribute.SENSITIVE, Attribute.SIGN, Attribute.COPYABLE)
NUMBERED = (Attribute.CLASS, Attribute.KEY_TYPE, Attribute.MODULUS_BITS, Attribute.VALUE_LEN)
TEMPLATES = st.builds(
    lambda *parts: {int(kind): value for part in parts for kind, value in part.items()},
    st.dictionaries(st.sampled_from(TRUTHS), st.booleans()),
    st.dictionaries(st.sampled_from(NUMBERED), NUMBERS),
    st.dictionaries(
        st.sampled_from((Attribute.LABEL, Attribute.ID, Attribute.VALUE, 0x80000001)), BYTE_STRINGS
    ),
)
MECHANISMS = st.one_of(
    st.sampled_from([Mechanism.SHA256, Mechanism.ECDSA, Mechanism.AES_ECB]).map(RequestedMechanism),
    st.builds(RequestedMechanism, st.just(Mechanism.AES_CBC), st.just(()), st.tuples(BYTE_STRINGS)),
    st.builds(RequestedMechanism, st.just(Mechanism.RSA_PKCS_PSS), st.tuples(NUMBERS, NUMBERS, NUMBERS)),
    st.builds(
        RequestedMechanism,
        st.just(Mechanism.RSA_PKCS_OAEP),
        st.tuples(NUMBERS, NUMBERS, NUMBERS),
        st.tuples(BYTE_STRINGS),
    ),
    st.builds(
        RequestedMechanism,
        st.just(Mechanism.AES_GCM),
        st.tuples(NUMBERS, NUMBERS),
        st.tuples(BYTE_STRINGS, BYTE_STRINGS),
    ),
)
VALUES: dict[str, st.SearchStrategy[Any]] = {
    "u": st.integers(0, 5) | NUMBERS,
    "y": st.integers(0, 255),
    "z": BYTE_STRINGS,
    "ay": BYTE_STRINGS,
    "ay*": BYTE_STRINGS,
    "fy": st.integers(0, 64) | LENGTHS,
    "fu": LENGTHS,
    "aA": TEMPLATES,
    "fA": st.lists(LENGTHS, max_size=5),
    "M": MECHANISMS,
}


@pytest.fixture(scope="module")
def tokens(tmp_path_factory: pytest.TempPathFactory) -> PartitionTokens:
    """Hypothesis does not accept a function-scoped fixture."""
    return PartitionTokens(tmp_path_factory.mktemp("token"))


@st.composite
def calls(draw: st.DrawFn) -> tuple[Prototype, list[Any]]:
    call = CALLS[draw(st.sampled_from(sorted(CALLS)))]
    return call, [draw(VALUES[code]) for code in call.request_codes]


@given(calls(), st.booleans())
def test_requests_round_trip(sample: tuple[Prototype, list[Any]], marked: bool) -> None:
    """For old and new clients."""
    call, values = sample
    data = encode_request(call, values, marked=marked)
    values_ = Reader(data, 8 + len(call.request), version=2 if marked else 0).values(call.request_codes)
    found = [value.reveal() if isinstance(value, SecretBytes) else value for value in values_]
    expected = [
        [(kind, 4096) for kind in value] if code == "fA" else value
        for code, value in zip(call.request_codes, values, strict=True)
    ]
    assert found == expected


@pytest.mark.parametrize(
    ("name", "values"),
    [
        ("Login", [1, 1, PIN]),
        ("InitPIN", [1, PIN]),
        ("SetPIN", [1, PIN, PIN]),
        ("InitToken", [1, PIN, b"label"]),
    ],
)
def test_a_pin_is_neither_printed_nor_pickled(name: str, values: list[Any]) -> None:
    """G3: from the moment it is decoded."""
    call = BY_NAME[name]
    decoded = Reader(encode_request(call, values), 8 + len(call.request)).values(call.request_codes)
    assert PIN.decode() not in repr(decoded)
    with pytest.raises(TypeError):
        pickle.dumps(decoded)


@given(TEMPLATES, BYTE_STRINGS | LENGTHS.map(Space), st.lists(NUMBERS, max_size=5) | LENGTHS.map(Space))
def test_responses_round_trip(template: Any, data: Any, numbers: Any) -> None:
    for name, values in {
        "GetAttributeValue": (list(template.items()), 0),
        "Sign": (data,),
        "FindObjects": (numbers,),
    }.items():
        call = BY_NAME[name]
        head = struct.pack(">II", call.number, len(call.response)) + call.response.encode()
        decoded = read(call, head + encode(call.response_codes, values))
        assert decoded[0] == (template if name == "GetAttributeValue" else values[0])


@given(calls(), st.data())
def test_truncated_or_extended_requests_are_rejected(
    sample: tuple[Prototype, list[Any]], data: st.DataObject
) -> None:
    call, values = sample
    content = encode_request(call, values)[8 + len(call.request) :]
    if content:
        shorter = content[: data.draw(st.integers(0, len(content) - 1))]
        with pytest.raises((Malformed, Refused)):
            Reader(shorter).values(call.request_codes)
    with pytest.raises(Malformed):
        Reader(content + b"\0").values(call.request_codes)


def begun(tokens: PartitionTokens) -> Application:
    """Return a logged-in application with a session and objects that have small handles."""
    call, application = program(tokens)
    session = call("OpenSession", 0, WRITES)
    call("Login", session, USER, PIN)
    call("CreateObject", session, {Attribute.CLASS: ObjectClass.DATA})
    if len(found(call, session)) < 4:  # another example has deleted them
        call("GenerateKey", session, Mechanism.AES_KEY_GEN, {Attribute.VALUE_LEN: 32, Attribute.TOKEN: True})
        generate_key_pair(call, session, "p")
    return application


@given(sample=calls(), flips=st.lists(st.tuples(st.integers(0, 200), st.integers(0, 255)), max_size=3))
@example(sample=(BY_NAME["GenerateRandom"], [1, 2**32 - 1]), flips=[])
def test_every_call_gets_a_response(
    tokens: PartitionTokens, sample: tuple[Prototype, list[Any]], flips: list[tuple[int, int]]
) -> None:
    """With unusual values or corrupted bytes. GENERAL_ERROR would indicate an unhandled exception."""
    call, values = sample
    data = bytearray(encode_request(call, values))
    for position, value in flips:
        data[position % len(data)] = value
    response = handle_request(begun(tokens), SecretBytes(bytes(data)))
    (number,) = struct.unpack_from(">I", data)
    if number == BY_NAME["Initialize"].number:  # a wrong handshake is a general error
        return
    try:
        read(CALLS.get(number, call), response)
    except Returned as returned:
        assert returned.value is not ReturnValue.GENERAL_ERROR


FRAMES = st.one_of(
    st.binary(max_size=64),
    st.builds(lambda head, rest: struct.pack(">III", *head) + rest, st.tuples(*[LENGTHS] * 3), BYTE_STRINGS),
    st.just(struct.pack(">III", 1, 0, CALL_BYTES_MAX + 1)),
    st.builds(lambda data: struct.pack(">III", 1, 0, len(data)) + data, st.binary(max_size=64)),
)


@given(data=st.lists(FRAMES, max_size=3).map(b"".join))
def test_the_connection_terminates_on_arbitrary_input(tokens: PartitionTokens, data: bytes) -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        stream = Stream(theirs.fileno(), theirs.fileno())
        served = threading.Thread(target=Connection(stream, tokens).serve)  # type: ignore[arg-type]
        served.start()
        ours.sendall(b"\0" + data)
        ours.shutdown(socket.SHUT_WR)
        served.join(60)
        assert not served.is_alive()


def test_a_disconnect_with_calls_in_flight_ends_the_connection(tokens: PartitionTokens) -> None:
    """Nothing is left to read the responses."""
    ours, theirs = socket.socketpair()
    with theirs:
        served = threading.Thread(
            target=Connection(Stream(theirs.fileno(), theirs.fileno()), tokens).serve  # type: ignore[arg-type]
        )
        served.start()
        begin = encode_request(BY_NAME["Initialize"], [HANDSHAKE, 0, b""])
        with ours:
            ours.sendall(b"\0" + 1000 * (struct.pack(">III", 1, 0, len(begin)) + begin))
        served.join(60)
        assert not served.is_alive()
