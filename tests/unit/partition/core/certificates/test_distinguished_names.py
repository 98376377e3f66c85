"""Subjects as Azure's users write them, and as Windows writes them."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hsm_pool.errors import InvalidField
from hsm_pool.partition.core.certificates import distinguished_names
from hsm_pool.partition.core.certificates.distinguished_names import Attribute

OIDS = {"CN": "2.5.4.3", "O": "2.5.4.10", "OU": "2.5.4.11", "S": "2.5.4.8", "C": "2.5.4.6"}
OIDS |= {"E": "1.2.840.113549.1.9.1", "DC": "0.9.2342.19200300.100.1.25"}


@pytest.mark.parametrize(
    ("text", "expected", "written"),
    [
        ('CN=x, O="Acme, Inc.", S=WA, C=US', ["CN=x", "O=Acme, Inc.", "S=WA", "C=US"], None),
        (r"cn = x ;O=Acme\, Inc. , ST=WA", ["CN=x", "O=Acme, Inc.", "S=WA"], 'CN=x, O="Acme, Inc.", S=WA'),
        ("E=a@example.com,DC=example,DC=com", ["E=a@example.com", "DC=example", "DC=com"], None),
        ("emailAddress=a@example.com", ["E=a@example.com"], "E=a@example.com"),
        ('CN="a ""b"""', ['CN=a "b"'], None),
        (r"CN=DOMAIN\user", [r"CN=DOMAIN\user"], None),
        ("OID.2.5.4.3=x,2.5.4.10=y", ["CN=x", "O=y"], "CN=x, O=y"),
        ("CN=*.example.com", ["CN=*.example.com"], None),
    ],
)
def test_names_are_read_and_written(text: str, expected: list[str], written: str | None) -> None:
    parts = distinguished_names.parse(text, "subject")
    pairs = [one.split("=", 1) for one in expected]
    assert parts == tuple((Attribute(OIDS[name], value),) for name, value in pairs)
    assert distinguished_names.text_of(parts) == (written or text.replace(",DC", ", DC"))


def test_plus_sign_joins_attributes_into_one_rdn() -> None:
    (both, last) = distinguished_names.parse("CN=x+OU=y,O=z", "subject")
    assert [one.value for one in both] == ["x", "y"]
    assert [one.value for one in last] == ["z"]


@pytest.mark.parametrize("text", ["example.com", "O=Acme, Inc.", "CN=x,", "=x", "XX=y", 'CN="x', "CN=x,,O=y"])
def test_invalid_name_is_rejected(text: str) -> None:
    with pytest.raises(InvalidField) as refused:
        distinguished_names.parse(text, "policy.x509_props.subject")
    assert refused.value.metadata == {"field": "policy.x509_props.subject"}


VALUES = st.text(max_size=12) | st.text(alphabet=' \\",;+=#<>\na', max_size=12)


@given(st.lists(st.lists(VALUES, min_size=1, max_size=3), max_size=4))
def test_formatted_names_round_trip(names: list[list[str]]) -> None:
    parts = tuple(tuple(Attribute("2.5.4.3", value) for value in part) for part in names)
    assert distinguished_names.parse(distinguished_names.text_of(parts), "subject") == parts


@given(st.text(alphabet='CNO =",;+\\a1.', max_size=30))
def test_any_text_is_a_name_or_refused(text: str) -> None:
    try:
        parts = distinguished_names.parse(text, "subject")
    except InvalidField:
        return
    assert distinguished_names.parse(distinguished_names.text_of(parts), "subject") == parts


@pytest.mark.slow
def test_long_whitespace_runs_take_linear_time() -> None:
    """G8: at this length, a parser that is quadratic or worse does not finish before the test times out."""
    spaces = " " * 1_000_000
    for text in (f'CN={spaces}"', f'CN=a{spaces}"', f'CN="a"{spaces}b', f"{spaces}CN{spaces}"):
        with pytest.raises(InvalidField):
            distinguished_names.parse(text, "subject")
    ((parsed,),) = distinguished_names.parse(f"CN=a{spaces}b{spaces}", "subject")
    assert parsed.value == f"a{spaces}b"


@pytest.mark.parametrize(("text", "value"), [("CN=a  ", "a"), ("CN=a\\  ", "a "), ("CN=a\\ \\  ", "a  ")])
def test_only_escaped_trailing_whitespace_is_kept(text: str, value: str) -> None:
    assert distinguished_names.parse(text, "subject") == ((Attribute("2.5.4.3", value),),)
