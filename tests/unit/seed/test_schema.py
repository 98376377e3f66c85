"""Reading and validating seeds: values stay as typed, and errors name the line but never a value."""

from __future__ import annotations

import codecs
import json
import os
from pathlib import Path

import pytest

from hsm_pool import seed
from hsm_pool.seed.model import Certificate, Key
from hsm_pool.seed.secret_files import FILE_BYTES_MAX
from tests.support.seed_files import CANARY, in_vault, load, values


@pytest.mark.parametrize("typed", ["no", "007", "1.10", "0x1F", "1e3", "12:30", "2030-01-31", "True", "${A}"])
def test_yaml_values_stay_as_typed(tmp_path: Path, typed: str) -> None:
    assert values(load(tmp_path, in_vault("secrets:", f"  007: {typed}"))) == {"007": typed}


def test_json_numbers_keep_their_spelling(tmp_path: Path) -> None:
    text = '{\n\t"vaults": {"kv1": {"secrets": {"a": 1.10, "b": true, "c": "\\ud83d\\ude00"}}}}'
    assert values(load(tmp_path, text, "seed.json")) == {"a": "1.10", "b": "true", "c": "\U0001f600"}


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_byte_order_marks_and_crlf_make_no_difference(tmp_path: Path, encoding: str) -> None:
    text = in_vault("secrets:", "  a: |", "    één", "    two")
    assert load(tmp_path, text.replace("\n", "\r\n").encode(encoding)) == load(tmp_path, text)


def test_an_alias_repeats_a_whole_value(tmp_path: Path) -> None:
    loaded = load(tmp_path, "vaults:\n  kv1: &shared {secrets: {a: b}}\n  kv2: *shared\n")
    assert [item.entry.vault for item in loaded.objects] == ["kv1", "kv2"]


def test_files_are_relative_to_the_seed(tmp_path: Path) -> None:
    (tmp_path / "token.txt").write_bytes(codecs.BOM_UTF8 + b"abc\r\n")
    (tmp_path / "app.env").write_text("DB_PASSWORD=007\n")
    loaded = load(tmp_path, in_vault("secrets_file: app.env", "secrets: {token: {file: token.txt}}"))
    assert values(loaded) == {"DB-PASSWORD": "007", "token": "abc"}


@pytest.mark.parametrize(
    ("azure", "plain"),
    [
        ("RSA-HSM", "RSA"),
        ("ec-hsm", "EC"),
        ("oct-HSM", "oct"),
        ("RSA-HSM-3072", "RSA-3072"),
        ("oct-128-HSM", "oct-128"),
        ("SECP256K1", "P-256K"),
    ],
)
def test_key_types_may_be_spelled_as_in_azure(azure: str, plain: str) -> None:
    (key,) = seed.load({"keys": {"a": azure}}).objects
    assert isinstance(key, Key)
    assert (key,) == seed.load({"keys": {"a": plain}}).objects


@pytest.mark.parametrize(("key_type", "exportable"), [("RSA", True), ("RSA-HSM", False), ("EC-HSM", False)])
def test_a_certificate_with_an_hsm_key_is_not_exportable(key_type: str, exportable: bool) -> None:
    entry = {"subject": "CN=a", "key_type": key_type}
    (certificate,) = seed.load({"vaults": {"kv1": {"certificates": {"a": entry}}}}).objects
    assert isinstance(certificate, Certificate)
    key = certificate.policy["key_props"]
    assert (key["kty"], key["exportable"]) == (key_type, exportable)


def assignment(fields: str) -> str:
    return f"principals: [app]\nrole_assignments:\n  - {{{fields}}}\n"


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("text", "line", "problem"),
    [
        (
            in_vault("secrets:", f"  a: {CANARY}", f"  a: {CANARY}"),
            5,
            "duplicate key; it first appears on line 4",
        ),
        (in_vault("secrets:", f"  a: {CANARY}", f"  A: {CANARY}"), 5, "already used"),
        (in_vault("secrets: {a: b}", "certificates: {a: {subject: CN=a}}"), 4, "already used"),
        (in_vault(f"secret: {{a: {CANARY}}}"), 3, "did you mean secrets?"),
        (in_vault(f"secrets: {{a: one, {CANARY}}}"), 3, "missing or null"),
        (in_vault(f"secrets: {{a: {{{CANARY}: x}}}}"), 3, "unknown field"),
        (in_vault(f"secrets: {{a: [{CANARY}]}}"), 3, "must be a string"),
        (in_vault(f"secrets: {{{CANARY}_: x}}"), 3, "a name must have"),
        (in_vault(f"secrets: {{a: *{CANARY}}}"), 3, "alias refers to no earlier value"),
        (in_vault(f"secrets: {{a: !{CANARY} x}}"), 3, "tags are not supported"),
        (in_vault("secrets:", f'  a: "{CANARY}'), 5, "quoted scalar from line 4"),
        (in_vault(f"secrets: {{a: {CANARY * 4000}}}"), 3, "larger than"),
        (in_vault(f"secrets: {{a: {{file: {CANARY}}}}}"), 3, "cannot read the file"),
        (in_vault("secrets: {a: {file: pipe}}"), 3, "regular file"),
        (in_vault(f"secrets: {{a: {{value: x, enabled: {CANARY}}}}}"), 3, "true or false"),
        (in_vault(f"secrets: {{a: {{value: x, expires: {CANARY}}}}}"), 3, "must be a date"),
        (in_vault("<<: {secrets: {}}"), 3, "merge keys"),
        (in_vault("recoverable_days: 6"), 3, "from 7 to 90"),
        (in_vault("access_policies: {development: [secrets/read]}"), 3, "must be one of"),
        (in_vault("keys: {a: RSA-1024}"), 3, "must be one of RSA,"),
        (in_vault("keys:", "  a:", "    type: EC", "    operations: [encrypt]"), 6, "encrypt"),
        (in_vault("keys: {a: {type: EC, rotation: {time_after_create: P1D}}}"), 3, "at least 7 days"),
        (in_vault("keys: {a: {file: seed.yaml}}", f"secrets: {{a: {CANARY}}}"), 3, "keys.a.file"),
        (in_vault("certificates: {a: {file: seed.yaml}}", f"secrets: {{b: {CANARY}}}"), 3, "a.file"),
        (in_vault("certificates: {a: {}}"), 3, "subject"),
        (
            in_vault("certificates: {a: {subject: CN=a, policy: {issuer: {name: Unknown}}}}"),
            3,
            "must be Self",
        ),
        (in_vault("certificates: {a: {subject: CN=a, policy: {key_props: {size: 1}}}}"), 3, "unknown field"),
        (in_vault("secrets:", f"  a: @{CANARY}"), 4, "invalid YAML at column 10"),
        (in_vault("secrets:", f"  a: Bearer: {CANARY}"), 4, "invalid YAML at column 16"),
    ],
    ids=lambda value: str(value)[-30:],
)
def test_errors_name_the_line_and_show_no_value(tmp_path: Path, text: str, line: int, problem: str) -> None:
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(seed.InvalidSeed) as raised:
        load(tmp_path, text)
    message = str(raised.value).removeprefix(str(tmp_path / "seed.yaml"))
    assert message.startswith((f": line {line} ", f": line {line}:"))
    assert problem in message
    assert CANARY not in message + raised.value.remedy


def test_json_errors_name_the_line(tmp_path: Path) -> None:
    document = {"vaults": {"kv1": {"secrets": {"a": '"{[,:', "b": {"value": "x", "tags": []}}}}}
    with pytest.raises(seed.InvalidSeed, match=r"line 8 \(vaults.kv1.secrets.b.tags\): must be a mapping"):
        load(tmp_path, json.dumps(document, indent=1), "seed.json")
    with pytest.raises(seed.InvalidSeed, match="line 2: duplicate key"):
        load(tmp_path, '{"keys": {},\n"keys": {}}', "seed.json")


def test_an_alias_bomb_is_rejected(tmp_path: Path) -> None:
    levels = [f"l{level}: &l{level} [{', '.join([f'*l{level - 1}'] * 10)}]" for level in range(1, 12)]
    with pytest.raises(seed.InvalidSeed, match="too large with its aliases expanded"):
        load(tmp_path, "\n".join(["l0: &l0 x", *levels]))


def test_oversized_and_empty_files_are_rejected(tmp_path: Path) -> None:
    with pytest.raises(seed.InvalidSeed, match="larger than 4 MiB"):
        load(tmp_path, b"#" * (FILE_BYTES_MAX + 1))
    with pytest.raises(seed.InvalidSeed, match="empty"):
        load(tmp_path, "# nothing\n")


def test_a_mapping_is_validated_like_a_file() -> None:
    loaded = seed.load({"vaults": {"kv1": {"secrets": {"a": 7, "b": CANARY}}}})
    assert values(loaded) == {"a": "7", "b": CANARY}
    assert CANARY not in repr(loaded)
    with pytest.raises(seed.InvalidSeed, match="type float is not supported"):
        seed.load({"vaults": {"kv1": {"secrets": {"a": 1.10}}}})
    with pytest.raises(seed.InvalidSeed, match=r"seed: vaults\.kv1: unknown field"):
        seed.load({"vaults": {"kv1": {"other": 1}}})
