"""Certificate files from common tools are imported whole, and damage is named, by the CLI and over REST."""

from __future__ import annotations

import base64
import json
import textwrap
from collections.abc import Callable
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import pkcs12

from hsm_pool.cli.certificates import certificate_files as cli_files
from hsm_pool.cli.common.exit_codes import Failure
from hsm_pool.errors import InvalidField
from hsm_pool.partition.core.certificates.certificate_policy import PEM, PKCS12, parse_document
from hsm_pool.partition.pki import certificate_files, certificate_reading, certificates
from hsm_pool.partition.pki.certificate_files import Imported
from security_domain import key_files
from tests.support.in_process.pool import InProcessPool
from tests.support.rest_client import RestClient
from tests.support.vault_client import VaultClient, body_of
from tests.unit.partition.pki import crafted
from tests.unit.partition.pki.crafted import armored, explicit, integer, oid, sequence
from tests.unit.partition.pki.sample_keys import NOW_MS, key, pkcs8, public_der, run

pytestmark = [pytest.mark.filterwarnings("error::UserWarning"), pytest.mark.slow]

PASSWORD = "pässword"
ROOT = certificates.create_ca("CN=root", key("EC", 1), NOW_MS)
POLICY = parse_document({"x509_props": {"subject": "CN=FRONT-END SERVER"}})
LEAF = certificates.issue(POLICY, key().public_key(), ROOT, key("EC", 1), NOW_MS)
CHAIN = (LEAF, ROOT)
KEY_PEM = armored("PRIVATE KEY", pkcs8(key()))
LEAF_PEM, ROOT_PEM = (armored("CERTIFICATE", one) for one in CHAIN)
WHOLE = KEY_PEM + LEAF_PEM + ROOT_PEM
Import = Callable[[bytes], Imported]


def pkcs7(*chain: bytes, ber: bool = False) -> bytes:
    """Return a PKCS #7 bundle in the given order; DER would sort it."""
    wrap = (lambda *fields: b"\x30\x80" + b"".join(fields) + b"\0\0") if ber else sequence
    signed = wrap(integer(1), b"\x31\0", sequence(oid(crafted.DATA)), explicit(b"".join(chain)), b"\x31\0")
    return wrap(oid("1.2.840.113549.1.7.2"), explicit(signed))


def over_api(content: bytes, password: str = PASSWORD) -> Imported:
    return certificate_files.parse_import(
        base64.b64encode(content).decode(), password, keep_order=False, now_ms=0
    )


def by_command(directory: Path, *contents: bytes) -> Imported:
    files = [directory / f"file{number}" for number in range(len(contents))]
    for file, content in zip(files, contents, strict=True):
        file.write_bytes(content)
    (directory / "password").write_text(PASSWORD, encoding="utf-8")
    return over_api(*cli_files.read_for_import(files, directory / "password"))


@pytest.fixture(params=["API", "CLI"])
def import_file(request: pytest.FixtureRequest, tmp_path: Path) -> Import:
    return over_api if request.param == "API" else lambda content: by_command(tmp_path, content)


def assert_whole(found: Imported) -> None:
    assert (found.chain, found.key.material.reveal()) == (CHAIN, pkcs8(key()))


ENCODINGS: dict[str, Callable[[str], bytes]] = {
    "plain": str.encode,
    "CRLF and BOM": lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
    "UTF-16": lambda text: text.encode("utf-16"),
    "UTF-16 followed by ASCII": lambda text: text[:500].encode("utf-16") + text[500:].encode(),
    "indented": lambda text: textwrap.indent(text, " \xa0\t").encode(),
    "one line": lambda text: text.replace("\n", " ").encode(),
    "text between blocks": lambda text: text.replace("-----BEGIN", "# M\xfcller\n-----BEGIN").encode(
        "cp1252"
    ),
    "dashes of a word processor": lambda text: text.replace("-----", "\u2014\u2013").encode(),
    "JSON": lambda text: json.dumps(text).encode(),
    "JSON of .NET or PHP": lambda text: json.dumps(text).replace("+", "\\u002B").replace("/", "\\/").encode(),
    "JSON twice, CRLF": lambda text: json.dumps(json.dumps(text.replace("\n", "\r\n"))).encode(),
    "base64": lambda text: base64.b64encode(text.encode()),
    "base64 in lines, UTF-16": lambda text: base64.encodebytes(text.encode()).decode().encode("utf-16"),
}
LAYOUTS = {
    "key first": WHOLE,
    "key last": ROOT_PEM + LEAF_PEM + KEY_PEM,
    "PKCS #7": KEY_PEM + armored("PKCS7", pkcs7(ROOT, LEAF)),
    "PKCS #7 with the long label": KEY_PEM + LEAF_PEM + armored("PKCS #7 SIGNED DATA", pkcs7(ROOT)),
    "PKCS #7 of certutil, BER": KEY_PEM + armored("CERTIFICATE", pkcs7(*CHAIN, ber=True)),
    "trusted": KEY_PEM + LEAF_PEM + armored("TRUSTED CERTIFICATE", ROOT + sequence(sequence(oid("1.2.3")))),
}
ROOT_LINES = ROOT_PEM.splitlines(keepends=True)
DAMAGED = {
    "cut off": (KEY_PEM + LEAF_PEM + "".join(ROOT_LINES[:3]), "certificate 2 is cut off"),
    "cut off before another": (ROOT_PEM[:200] + "\n" + LEAF_PEM + KEY_PEM, "certificate 1 is cut off"),
    "no BEGIN": (KEY_PEM + LEAF_PEM + "".join(ROOT_LINES[1:]), "certificate 2 is cut off: its BEGIN"),
    "line lost": (KEY_PEM + LEAF_PEM + "".join(ROOT_LINES[:2] + ROOT_LINES[3:]), "certificate 2 is damaged"),
    "line twice": (KEY_PEM + LEAF_PEM + "".join(ROOT_LINES[:3] + ROOT_LINES[2:]), "certificate 2 is damaged"),
    "not base64": (KEY_PEM + LEAF_PEM.replace("\nMI", "\n?I", 1), "certificate 1 is damaged"),
    "empty block": (KEY_PEM + LEAF_PEM + armored("CERTIFICATE", b""), "certificate 2 is damaged"),
    "key cut off": (LEAF_PEM + KEY_PEM[:100], "the private key is cut off"),
    "key shortened": (LEAF_PEM + armored("PRIVATE KEY", pkcs8(key())[:-9]), "private key is not readable"),
    "PKCS #7 shortened": (KEY_PEM + armored("PKCS7", pkcs7(*CHAIN)[:-9]), "PKCS #7 block is damaged"),
}


@pytest.mark.parametrize("encode", ENCODINGS.values(), ids=ENCODINGS)
def test_a_file_is_imported_whole_in_every_encoding(
    import_file: Import, encode: Callable[[str], bytes]
) -> None:
    for text in LAYOUTS.values():
        assert_whole(import_file(encode(text)))


@pytest.mark.parametrize(("text", "cause"), DAMAGED.values(), ids=DAMAGED)
def test_damage_is_named_in_every_encoding(import_file: Import, text: str, cause: str) -> None:
    for encode in ENCODINGS.values():
        with pytest.raises((InvalidField, Failure), match=cause):
            import_file(encode(text))


def test_a_chain_that_ends_anywhere_within_a_certificate_is_rejected() -> None:
    """Only a lone run of dashes counts as a separator, and the last dashes carry no information."""
    for length in range(len("-----B"), len(ROOT_PEM) - len("-----\n")):
        with pytest.raises(InvalidField, match="certificate 2 is cut off"):
            over_api((KEY_PEM + LEAF_PEM + ROOT_PEM[:length]).encode())


@pytest.mark.parametrize("label", ["", "PKCS7", "CERTIFICATE"])
@pytest.mark.parametrize("ber", [False, True])
def test_pkcs7_is_merged_and_imported_without_a_warning(label: str, ber: bool, tmp_path: Path) -> None:
    for order in (CHAIN, CHAIN[::-1]):
        bundle = pkcs7(*order, ber=ber)
        content = armored(label, bundle).encode() if label else bundle
        x5c = [base64.b64encode(content).decode()]
        assert certificate_files.parse_merge(x5c, public_der(key()), keep_order=True) == order
        assert_whole(by_command(tmp_path, content, KEY_PEM.encode()))


def test_separate_files_may_be_der_or_base64(tmp_path: Path) -> None:
    assert_whole(by_command(tmp_path, ROOT, pkcs8(key()), LEAF))
    assert_whole(by_command(tmp_path, LEAF + ROOT, pkcs8(key())))
    assert_whole(
        by_command(tmp_path, *(base64.b64encode(one.encode()) for one in (LEAF_PEM + ROOT_PEM, KEY_PEM)))
    )
    with pytest.raises(Failure, match="file1: the certificate is damaged"):
        by_command(tmp_path, LEAF, ROOT[:-9], pkcs8(key()))


def test_null_parameters_of_an_ecdsa_signature_are_accepted(import_file: Import) -> None:
    leaf = crafted.with_null_parameters(LEAF)
    found = import_file((KEY_PEM + armored("CERTIFICATE", leaf) + ROOT_PEM).encode())
    assert found.chain == (leaf, ROOT)
    downloaded = cli_files.encode(leaf, found.chain, pkcs8(key()), "pfx", PASSWORD)
    assert import_file(downloaded).chain == (leaf, ROOT)


def test_a_downloaded_pfx_uses_aes_and_opens_elsewhere(tmp_path: Path) -> None:
    content = cli_files.encode(LEAF, CHAIN[::-1], pkcs8(key()), "pfx", PASSWORD)
    loaded = pkcs12.load_pkcs12(content, PASSWORD.encode())
    assert (pkcs8(loaded.key), len(loaded.additional_certs)) == (pkcs8(key()), 1)
    assert content.count(oid("2.16.840.1.101.3.4.1.42")) == 2
    file = tmp_path / "own.pfx"
    file.write_bytes(content)
    assert "PRIVATE KEY" in run("openssl", "pkcs12", "-in", file, "-passin", f"pass:{PASSWORD}", "-nodes")


@pytest.mark.parametrize(("magic", "name"), [("feedfeed", "JKS"), ("cececece", "JCEKS")])
def test_a_java_key_store_is_named(import_file: Import, magic: str, name: str) -> None:
    store = bytes.fromhex(magic + "0000000200000000") + bytes(20)
    for content in (store, base64.b64encode(store)):
        with pytest.raises((InvalidField, Failure), match=rf"a Java key store \({name}\)"):
            import_file(content)


def test_a_pfx_that_certutil_encoded_is_imported(import_file: Import) -> None:
    container = certificate_files.as_pfx(key(), CHAIN, PASSWORD).reveal()
    found = import_file(armored("CERTIFICATE", container).encode())
    assert_whole(found)
    assert found.content_type == PKCS12


def test_the_command_sends_a_pfx_that_needs_no_password(tmp_path: Path) -> None:
    """Its key derivation is then not part of the request, and a retry sends the same bytes."""
    file, password_file = tmp_path / "own.pfx", tmp_path / "password"
    file.write_bytes(certificate_files.as_pfx(key(), CHAIN, PASSWORD).reveal())
    password_file.write_text(PASSWORD, encoding="utf-8")
    assert cli_files.read_for_import([file], password_file) == (
        certificate_files.as_pfx(key(), CHAIN).reveal(),
        "",
    )
    password_file.write_text("wrong")
    with pytest.raises(Failure, match=r"own\.pfx: the password does not open"):
        cli_files.read_for_import([file], password_file)


def encrypted_by_openssl(options: str) -> str:
    providers = ("-provider", "legacy", "-provider", "default")
    return run(
        "openssl", *options.split(), *providers, "-passout", f"pass:{PASSWORD}", stdin=KEY_PEM.encode()
    )


@pytest.mark.parametrize(
    "options",
    [
        "pkcs8 -topk8",
        "pkcs8 -topk8 -scrypt",
        "pkcs8 -topk8 -v2 des3 -v2prf hmacWithSHA1",
        "pkcs8 -topk8 -v2 aes128 -v2prf hmacWithSHA512",
        "pkcs8 -topk8 -v2 rc2",
        "pkcs8 -topk8 -v1 PBE-SHA1-3DES",
        "pkcs8 -topk8 -v1 PBE-SHA1-RC2-40",
        "pkcs8 -topk8 -v1 PBE-SHA1-RC4-128",
        "pkcs8 -topk8 -v1 PBE-MD5-DES",
        "pkcs8 -topk8 -v1 PBE-SHA1-RC2-64",
        "ec -aes128",
        "ec -aes256",
        "ec -des3",
    ],
)
def test_encrypted_pem_keys_of_openssl_are_imported(options: str) -> None:
    text = encrypted_by_openssl(options)
    content = (text + LEAF_PEM + ROOT_PEM).encode()
    found = over_api(content)
    assert_whole(found)
    assert found.content_type == PEM
    for name in ("one line", "JSON"):
        assert pkcs8(key_files.private_key(ENCODINGS[name](text), PASSWORD.encode)) == pkcs8(key())
    with pytest.raises(InvalidField, match="password does not decrypt") as rejected:
        over_api(content, "wrong")
    assert rejected.value.metadata == {"field": "pwd"}


@pytest.mark.parametrize(
    "options",
    [
        pytest.param("-legacy", id="3DES and RC2"),
        pytest.param("-legacy -descert", id="3DES", marks=pytest.mark.full),
        pytest.param("", id="AES", marks=pytest.mark.full),
    ],
)
def test_a_pfx_with_as_many_iterations_as_windows_accepts_is_imported(options: str, tmp_path: Path) -> None:
    source, file = tmp_path / "whole.pem", tmp_path / "whole.pfx"
    source.write_text(WHOLE)
    export = ("openssl", "pkcs12", "-export", "-iter", "600000", *options.split())
    run(*export, "-in", source, "-out", file, "-passout", "pass:")
    assert_whole(over_api(file.read_bytes(), ""))


def test_an_imported_ca_keeps_its_path_length() -> None:
    constraints = {"ca": True, "path_len_constraint": 0}
    policy = parse_document({"x509_props": {"subject": "CN=ca", "basic_constraints": constraints}})
    certificate = certificates.create_self_signed(policy, key(), NOW_MS)
    assert certificate_reading.x509_props(certificate)["basic_constraints"] == constraints


def test_rest_imports_an_encrypted_key_and_names_damage(api_pool: InProcessPool) -> None:
    owner = RestClient(api_pool, name="development")
    with api_pool.client("administrator") as administrator:
        administrator.create_vault("kv1", administrators=[owner.principal])
    vault = VaultClient(owner, "kv1")
    leaf = crafted.with_null_parameters(LEAF)
    value = encrypted_by_openssl("pkcs8 -topk8 -v1 PBE-SHA1-3DES") + armored("CERTIFICATE", leaf)
    imported = body_of(vault("POST", "/certificates/a/import", {"value": value, "pwd": PASSWORD}))
    assert base64.b64decode(imported["cer"]) == leaf
    for text, cause in DAMAGED.values():
        reply = vault("POST", "/certificates/b/import", {"value": text})
        assert (reply.status, cause in reply.value["error"]["message"]) == (400, True)
    assert vault("GET", "/certificates/b").status == 404
