"""The parts of the token support that need no token: URIs, padding, and the PIN files of a ceremony plan."""

from __future__ import annotations

import io
import sys
from unittest.mock import Mock

import pytest
from click.testing import CliRunner
from cryptography.hazmat.primitives import hashes
from rich.console import Console

from hsm_pool.cli.common.exit_codes import Failure
from hsm_pool.cli.main import mhsm
from hsm_pool.cli.security_domain import rsa_padding, token_uri
from hsm_pool.cli.security_domain.officer_keys import PasswordFiles, find_key
from hsm_pool.tools.ceremony_runner import command
from hsm_pool.tools.ceremony_runner.plan import parse_plan
from hsm_pool.tools.ceremony_runner.runner import Runner
from security_domain.private_key import OAEP, PSS

URI = "pkcs11:token=a?module-path=/module.so"
PLAN = """
title: Check
purpose: Checks a share.
steps:
  - actor: officer
    action: Checks.
    expected: A valid share.
    command: [mhsm, security-domain, check-share, --officer-key, {}]
"""


@pytest.mark.parametrize(
    ("uri", "message"),
    [
        (f"{URI}&pin-value=hunter2", "must not contain pin-value"),
        (f"{URI};PIN-VALUE=hunter2", "must not contain pin-value"),
        (f"{URI}&pin-source=hunter2", "or pin-source"),
        (f"{URI}&module-name=hunter2", "only these attributes"),
        (f"{URI}&token=hunter2", "only these attributes"),
        ("pkcs11:x-pin=hunter2?module-path=/m", "only these attributes"),
        ("pkcs11:hunter2?module-path=/m", "only these attributes"),
        ("pkcs11:token=a;token=hunter2?module-path=/m", "must not repeat"),
        ("pkcs11:token=%hunter2?module-path=/m", "hexadecimal"),
        ("pkcs11:object=%ffhunter2?module-path=/m", "UTF-8"),
        ("pkcs11:module-path=/m;token=hunter2", "module-path must follow '[?]'"),
        ("pkcs11:token=hunter2;module-path=/m", "module-path must follow '[?]'"),
        ("pkcs11:type=cert?module-path=/m", "must be private"),
        ("pkcs11:token=hunter2", "absolute path"),
        ("pkcs11:?module-path=hunter2", "absolute path"),
        (f"{URI}%00", "absolute path"),
        (f"{URI}\udcff", "printable"),
    ],
    ids=ascii,
)
def test_an_invalid_uri_is_rejected_without_being_quoted(uri, message):
    with pytest.raises(ValueError, match=message) as raised:
        token_uri.parse(uri)
    assert "hunter2" not in str(raised.value)


def test_a_printed_uri_selects_the_same_key_and_is_safe_in_quotation_marks():
    for byte in range(256):
        uri = token_uri.parse(
            f"pkcs11:token=a%{byte:02x}b;serial=%{byte:02x}1;id=%{byte:02x}?module-path=/a%20b"
        )
        assert token_uri.parse(uri.canonical()) == uri
        assert not set(uri.canonical()) & set("' ")


def test_a_pin_file_applies_to_a_uri_with_padding_or_a_link_to_the_module(tmp_path):
    (tmp_path / "link").symlink_to("/module.so")
    assert token_uri.parse(f"pkcs11:token=a%20%00?module-path={tmp_path}/link") == token_uri.parse(URI)
    assert token_uri.parse(f"{URI}.1") != token_uri.parse(URI)


def test_a_missing_library_names_the_extra(monkeypatch):
    monkeypatch.setitem(sys.modules, "pkcs11", None)
    monkeypatch.delitem(sys.modules, "hsm_pool.cli.security_domain.token_keys", raising=False)
    with pytest.raises(Failure, match="needs the package python-pkcs11") as raised:
        find_key(token_uri.parse(URI), PasswordFiles())
    assert "[pkcs11]" in raised.value.next_steps


@pytest.mark.slow
def test_raw_rsa_with_the_padding_equals_oaep_and_pss(officers):
    key = officers[0].key
    numbers = key.private_numbers()

    def raw(block):
        return pow(int.from_bytes(block), numbers.d, numbers.public_numbers.n).to_bytes(len(block))

    block = raw(key.public_key().encrypt(b"message", OAEP))
    assert rsa_padding.remove_oaep(block[1:], key.key_size) == b"message"  # some tokens strip leading zeros
    with pytest.raises(ValueError, match="failed"):
        rsa_padding.remove_oaep(b"\xff" + block[1:], key.key_size)
    key.public_key().verify(
        raw(rsa_padding.add_pss(b"message", key.key_size)), b"message", PSS, hashes.SHA256()
    )


@pytest.mark.slow
@pytest.mark.parametrize("bits", [2049, 2051])
def test_pss_fits_a_key_of_an_odd_size(bits):
    key = rsa_padding._temporary_key.__wrapped__(bits)
    assert key.key_size == bits
    block = rsa_padding.add_pss(b"message", bits)
    signature = pow(int.from_bytes(block), key.private_numbers().d, key.public_key().public_numbers().n)
    key.public_key().verify(signature.to_bytes(len(block)), b"message", PSS, hashes.SHA256())


def test_a_plan_with_a_pin_is_not_displayed(tmp_path):
    (tmp_path / "plan").write_text(PLAN.format(f"'{URI}&pin-value=hunter2'"))
    ended = CliRunner().invoke(mhsm, ["ceremony", "run", str(tmp_path / "plan"), "--dry-run"])
    assert "must not contain pin-value" in ended.stderr
    assert "hunter2" not in ended.output


@pytest.mark.parametrize(
    ("key", "given", "expected"),
    [
        ("key.pem", "file", [["--password-file=file"], ["--password-file=file"]]),
        (f"'{URI}'", "file", [[], []]),
        (f"'{URI}'", f"{URI}=file", [[f"--password-file={URI}=file"], []]),
        (f"'{URI}', --password-file=own", "file", [["--password-file=own"]]),
    ],
)
def test_a_retried_step_does_not_send_a_pin_file_again(monkeypatch, key, given, expected):
    options = []

    def fail(words, _input, _console, output):
        options.append(words[5:])
        output.exit_code = 1

    monkeypatch.setattr(command, "run", fail)
    plan = parse_plan(PLAN.format(key).encode())
    officer = Mock(confirm=lambda _: "continue", confirm_retry=Mock(side_effect=[True, False]))
    Runner(plan, plan.steps, Console(file=io.StringIO()), officer, [given]).run(Mock(), Mock(), Mock(), list)
    assert options == expected
