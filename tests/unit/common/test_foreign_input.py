"""Parsers accept each form of base64 that other tools write, and name unknown and missing fields."""

from __future__ import annotations

import base64
import codecs
import itertools
import json
import textwrap

import pytest
from click.testing import CliRunner
from joserfc.jwk import ECKey, RSAKey

from hsm_pool.cli.pool.machines_command import machines_group
from hsm_pool.client import key_material
from hsm_pool.cloud.graph import federation
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.common.keys import jwk
from hsm_pool.errors import InvalidField
from hsm_pool.partition.api.rest import external_key_routes, security_domain_routes
from hsm_pool.partition.attestation.key_attestation import KeyAttestation
from hsm_pool.partition.core.keys import key_transfer, release_policy
from hsm_pool.partition.services.keys.external import external_keys
from hsm_pool.partition.tokens.issuer_keys import parse_key_set
from security_domain import encoding, pem
from security_domain.errors import InvalidFile
from tests.support.transfer_blobs import blob

DATA = b"\xfb\xff" * 16
"""Its base64 form has padding, and both of the characters in which the alphabets differ."""
ATTESTATION = {"certificatePemFile": "", "privateKeyAttestation": "", "version": "1"}
READERS = {
    "byok": lambda text: key_transfer.parse(blob(ciphertext=text)).ciphertext,
    "rest": lambda text: JsonFields({"value": text}).base64url("value"),
    "jwk": lambda text: jwk.material({"kty": "oct", "k": text})["key_bytes"],
    "key file": lambda text: key_material._read(text.encode(), "base64"),
    "certificate file": lambda text: pem.from_base64(text.encode()),
    "officer": lambda text: security_domain_routes._certificate({"x5c": [text]}),
    "key manager CA": external_key_routes._decode_certificate,
    "key manager response": lambda text: external_keys._decode_field({"value": text}, "value"),
    "attestation": lambda text: (
        KeyAttestation.from_json(ATTESTATION | {"certificatePemFile": text}).certificates_pem
    ),
}


def forms(data):
    for alphabet, stripped, newline in itertools.product((b"+/", b"-_"), ("", "="), ("", "\n", "\r\n")):
        text = base64.b64encode(data, alphabet).decode().rstrip(stripped)
        yield newline.join(textwrap.wrap(text, 20)) + newline


@pytest.mark.parametrize("reader", READERS)
def test_each_form_of_base64_is_accepted(reader):
    assert {READERS[reader](text) for text in forms(DATA)} == {DATA}


def test_key_sets_are_accepted_in_each_form():
    for key, name in ((RSAKey.generate_key(2048), "n"), (ECKey.generate_key("P-256"), "x")):
        public = key.as_dict(private=False) | {"kid": "k"}
        for text in forms(encoding.decode(public[name])):
            key_set = {"keys": [public | {name: text}]}
            assert parse_key_set(json.dumps(key_set).encode())["k"].thumbprint() == key.thumbprint()
            if name == "n":
                assert federation.public_keys(JsonFields(key_set)) == [public]


def test_a_transfer_blob_may_have_a_byte_order_mark():
    assert key_transfer.parse(codecs.BOM_UTF8 + blob()) == key_transfer.parse(blob())


@pytest.mark.parametrize(
    "text", ["AAAAA", "AA AA", "AA==AA==", "=AAA", "AAA*", "AAA\xe9", "AAA\ud800", None, 1234]
)
def test_ambiguous_or_damaged_base64_is_rejected(text):
    with pytest.raises(ValueError, match=r"base64|padding"):
        encoding.decode_lenient(text)


def test_signed_formats_accept_only_the_canonical_form():
    for text in set(forms(DATA)) - {encoding.encode(DATA)}:
        with pytest.raises(InvalidFile):
            encoding.decode(text)


CONDITION = {"claim": "site", "equals": "north"}
AUTHORITY = {"authority": "https://a.invalid", "allOf": [CONDITION]}
POLICY = {"version": "1.0.0", "anyOf": [AUTHORITY]}


def parse_policy(value):
    release_policy.parse(json.dumps(value))


def parse_authority(value):
    parse_policy(POLICY | {"anyOf": [value]})


def parse_condition(value):
    parse_authority(AUTHORITY | {"allOf": [value]})


@pytest.mark.parametrize(
    ("parse", "valid", "required"),
    [
        (parse_policy, POLICY, "version"),
        (parse_authority, AUTHORITY, "authority"),
        (parse_condition, CONDITION, "claim"),
        (parse_condition, {"anyOf": [CONDITION]}, None),
        (KeyAttestation.from_json, ATTESTATION, "version"),
        (lambda value: encoding.check_object(value, {"a": int}), {"a": 1}, "a"),
    ],
)
def test_unknown_and_missing_fields_are_told_apart(parse, valid, required):
    errors = (InvalidField, InvalidFile, ValueError)
    parse(valid)
    with pytest.raises(errors, match='unknown field "description"') as raised:
        parse(valid | {"description": ""})
    assert "missing" not in str(raised.value)
    if required:
        with pytest.raises(errors, match=f'missing field "{required}"') as raised:
            parse({name: value for name, value in valid.items() if name != required})
        assert "unknown" not in str(raised.value)


@pytest.mark.parametrize("option", ["--token-issuer", "--attestation-authority"])
def test_an_unknown_field_of_an_issuer_is_named(tmp_path, option):
    file = tmp_path / "issuer.json"
    file.write_text('{"issuer": "https://localhost/", "description": ""}')
    addresses = [f"--address=127.0.0.{number}" for number in (1, 2, 3)]
    arguments = ["create", *addresses, f"--output-dir={tmp_path}/hsm", f"{option}={file}"]
    assert 'unknown field "description"' in CliRunner().invoke(machines_group, arguments).output


def test_an_unknown_name_is_escaped_and_truncated():
    message = encoding.field_mismatch({"\x1b\ud800" + "x" * 9999: 1}, [])
    assert message.isprintable()
    assert len(message) < 100
