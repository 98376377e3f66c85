"""Typing mistakes in seeds: errors give the position, changed values get a warning, and no value is shown."""

from __future__ import annotations

import json
import random
import re
import traceback
import warnings
from collections.abc import Callable
from pathlib import Path

import pytest
import yaml

from hsm_pool import seed
from hsm_pool.seed.mistakes import WARNINGS_MAX
from tests.support.seed_files import CANARY, in_vault, load, values

pytestmark = [pytest.mark.exhaustive, pytest.mark.filterwarnings("error::hsm_pool.seed.SeedWarning")]


def secrets(text: str) -> str:
    """Return a seed in which the secrets in ``text`` start on line 4. PW stands for the canary."""
    return in_vault("secrets:", *(f"  {line}" for line in text.replace("PW", CANARY).split("\n")))


@pytest.mark.parametrize(
    ("text", "line", "cause"),
    [
        (r"a: {file: files\PW.txt}", 4, "backslash"),
        (r'a: {file: "files\new-PW"}', 4, "backslash"),
        ("a: {file: ~/PW}", 4, "not expanded"),
        ("\u00a0a: PW", 4, "a name must have"),
        ("a:PW", 3, "must be a mapping"),
        ("a: &PW", 4, "starts with & in quotes"),
        ("a: *PW", 4, "starts with * in quotes"),
        ("a: !PW", 4, "starts with ! in quotes"),
        ("a: #PW", 4, "starts with # in quotes"),
        ("a: [PW]", 4, "starts with [ or { in quotes"),
        ("a: {{PW}}", 4, "starts with [ or { in quotes"),
        ("a: {PW}", 4, "an entry has no value"),
        ("- name: a\n  value: PW", 3, "NAME: VALUE entries, not a list"),
        ("{a: Server=x,PW}", 4, "contains a comma in quotes"),
        ("{a: Server=x,Password=PW}", 4, "contains a comma in quotes"),
        ("a: {value: x,PW}", 4, "contains a comma in quotes"),
        ("{a:PW}", 4, "space after each colon"),
    ],
    ids=ascii,
)
def test_an_error_names_its_line_and_cause(tmp_path: Path, text: str, line: int, cause: str) -> None:
    with pytest.raises(seed.InvalidSeed) as raised:
        load(tmp_path, secrets(text))
    message = str(raised.value).removeprefix(str(tmp_path / "seed.yaml"))
    assert message.startswith((f": line {line} ", f": line {line}:")), message
    assert cause in message
    assert CANARY not in message + raised.value.remedy


@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [
        ("seed.yaml", "a: b\n\tc: d", "line 2: invalid YAML at column 1"),
        ("seed.yaml", "a: b\nc: d: e", "line 2: invalid YAML at column 5"),
        ("seed.yaml", 'a: b\nc: "\\UFFFFFFFF"', "line 2: invalid YAML at column 7"),
        (
            "seed.yaml",
            "a: b\r\nc: \x1b",
            "line 2: invalid YAML at column 4: control characters are not allowed",
        ),
        (
            "seed.yaml",
            "a: 'b\nc: d\n",
            "line 3: invalid YAML at column 1, while scanning a quoted scalar from line 1, column 4",
        ),
        ("seed.json", '{"keys":\n  b}', "line 2: invalid JSON at column 3: Expecting value"),
        ("seed.json", '{"keys":\n "b', "line 2: invalid JSON at column 2: Unterminated string"),
    ],
    ids=ascii,
)
def test_a_syntax_error_gives_its_line_and_column(
    tmp_path: Path, name: str, text: str, expected: str
) -> None:
    with pytest.raises(seed.InvalidSeed) as raised:
        load(tmp_path, text, name)
    assert str(raised.value) == f"{tmp_path / name}: {expected}"


_SYNTAX = [*"&*!|>%@`,[]{}?-#:'\"\\\t \n\x1b", ": ", "\\U", "\n%", "\n  "]


@pytest.mark.parametrize(
    ("name", "frame", "parse"),
    [
        ("seed.yaml", secrets("a: VALUE\nb: c"), lambda text: list(yaml.parse(text, yaml.SafeLoader))),
        ("seed.json", '{"vaults": {"kv1": {"secrets": {\n"a": "VALUE"}}}}', json.loads),
    ],
    ids=["yaml", "json"],
)
def test_a_syntax_error_has_a_position_and_no_character_of_a_secret(
    tmp_path: Path, request: pytest.FixtureRequest, name: str, frame: str, parse: Callable[[str], object]
) -> None:
    """The parsers' own messages quote single characters as well as whole words."""
    draw = random.Random(request.config.getoption("--seed"))
    rejected = located = 0
    for _ in range(500):
        pieces = draw.choices([*_SYNTAX, *[CANARY, "Ж", "§"] * 3], k=draw.randint(1, 6))
        text = frame.replace("VALUE", "".join(pieces))
        try:
            parse(text)
        except (yaml.YAMLError, ValueError):
            rejected += 1
        else:
            continue
        with pytest.raises(seed.InvalidSeed) as raised:
            load(tmp_path, text, name)
        shown = "".join([*traceback.format_exception(raised.value), raised.value.remedy])
        assert not re.search(f"{CANARY}|Ж|§", shown), text
        located += bool(re.search(r"line \d+: invalid (YAML|JSON) at column \d+", str(raised.value)))
    # An unknown alias or tag is reported first, even if a syntax error follows it.
    assert located > 0.8 * rejected > 50


@pytest.mark.parametrize("name", ["list.json", "list.yaml"])
def test_a_listing_of_secrets_is_recognized(tmp_path: Path, name: str) -> None:
    (tmp_path / name).write_text('[{"id": "https://kv1.vault.azure.net/secrets/a", "name": "a"}]')
    with pytest.raises(seed.InvalidSeed, match=r"without values, .* az keyvault secret list"):
        load(tmp_path, in_vault(f"secrets_file: {name}"))


def test_a_shortened_certificate_password_is_explained(tmp_path: Path) -> None:
    (tmp_path / "a.pfx").write_bytes(b"\x30\x00")
    text = in_vault("certificates:", "  a:", "    file: a.pfx", f"    password: {CANARY} #x")
    with pytest.raises(seed.InvalidSeed, match="in the password, the text from # on"):
        load(tmp_path, text)


@pytest.mark.parametrize("in_secrets_file", [False, True])
@pytest.mark.parametrize(
    ("text", "stored", "cause"),
    [
        ("a: &PW PW", "PW", "anchor"),
        ("a: &x PW\nb: &x y\nc: *x", "PW", "anchor"),
        ("a: PW #PW", "PW", "comment"),
        ("a: PW # PW", "PW", "comment"),
        ("a: PW   #PW", "PW", "comment"),
        ('a: "PW"#PW"', "PW", "comment"),
        (r'a: "C:\temp\new-PW"', "C:\temp\new-PW", "backslash"),
        (r'a: "Source=d:\\PW\x64"', "Source=d:\\PWd", "backslash"),
        (r'a: "\\PW\temp"', "\\PW\temp", "backslash"),
        (r'a: ".\newPW"', ".\newPW", "backslash"),
        (r'a: "%TEMP%\newPW"', "%TEMP%\newPW", "backslash"),
        (r'a: "CORP\tom"', "CORP\tom", "backslash"),
        (r'a: "PW\admin"', "PW\admin", "backslash"),
        ("{a: PW,b: c}", "PW", "comma"),
        ("a: BEGIN\n  PW\n  END", "BEGIN PW END", "joined"),
        ("a: 'BEGIN\n  PW'", "BEGIN PW", "joined"),
        ("a: >", "", "empty"),
    ],
    ids=ascii,
)
def test_a_changed_value_keeps_its_meaning_and_gets_a_warning(
    tmp_path: Path, text: str, stored: str, cause: str, in_secrets_file: bool
) -> None:
    (tmp_path / "more.yaml").write_text("\n\n\n" + text.replace("PW", CANARY))
    with pytest.warns(seed.SeedWarning, match=f"line 4.*{cause}") as issued:
        loaded = load(tmp_path, in_vault("secrets_file: more.yaml") if in_secrets_file else secrets(text))
    assert values(loaded)["a"] == stored.replace("PW", CANARY)
    assert [str(item.message) for item in issued] == list(loaded.warnings)
    (warning,) = loaded.warnings
    assert CANARY not in warning


@pytest.mark.parametrize(
    "text",
    [
        "a: &x PW\nb: *x",
        "a: &x {value: PW}",
        "a: PW  # note\n# note\nb: PW#1",
        "a: 'PW #1' # note",
        "a:\n  value: PW\n  enabled: true # note",
        r"a: 'C:\temp\new'",
        r"a: C:\temp\new",
        r'a: "C:\\temp\\new\\bin\n"',
        r'a: "one\r\ntwo\n\tthree \"\u00e9\""',
        "a: |\n  one\n  two #2\nb: >-\n  one\n  two",
        "{a: PW, b: PW,}",
    ],
    ids=ascii,
)
def test_deliberate_syntax_gets_no_warning(tmp_path: Path, text: str) -> None:
    assert load(tmp_path, secrets(text)).warnings == ()


def test_generated_files_get_no_warning(tmp_path: Path) -> None:
    stored = {"a": "word " * 60, "b": "one\ntwo\n", "c": "C:\\René\\temp", "d": "&a #b", "e": "é " * 90}
    document = {"vaults": {"kv1": {"secrets": stored}}}
    assert values(load(tmp_path, yaml.safe_dump(document))) == stored
    assert values(load(tmp_path, json.dumps(document), "seed.json")) == stored


def test_json_and_dotenv_files_get_warnings(tmp_path: Path) -> None:
    (tmp_path / "more.json").write_text('{"b": 1,\n"c": "C:\\temp"}')
    (tmp_path / "more.env").write_text("A='x' # note\nB=x  # note\nC=x #y\n")
    text = r"""{"vaults": {"kv1": {"secrets_file": "more.json"}, "kv2": {"secrets_file": "more.env"},
        "kv3": {"secrets": {"a": {"value": "C:\temp"}}}}}"""
    with pytest.warns(seed.SeedWarning):
        first, second, third = load(tmp_path, text, "seed.json").warnings
    assert "kv1.secrets_file): line 2: the value is not stored as typed" in first
    assert "kv2.secrets_file): line 3: the text from # on" in second
    assert "line 2 (vaults.kv3.secrets.a.value): the value is not stored as typed" in third


def test_the_number_of_warnings_is_limited(tmp_path: Path) -> None:
    with pytest.warns(seed.SeedWarning):
        loaded = load(tmp_path, secrets("\n".join(f"a{index}: x #y" for index in range(WARNINGS_MAX + 5))))
    assert loaded.warnings[WARNINGS_MAX:] == (f"{tmp_path / 'seed.yaml'}: 5 more not shown",)


def test_no_message_shows_part_of_a_random_password(tmp_path: Path, request: pytest.FixtureRequest) -> None:
    draw = random.Random(request.config.getoption("--seed"))
    pieces = [*"&*!|>%@`,[]{}?-#:'\"\\\t \u00a0\x85", *[CANARY] * 6]
    for _ in range(300):
        password = "".join(draw.choices(pieces, k=draw.randint(1, 5)))
        with warnings.catch_warnings(action="ignore"):
            try:
                messages = load(tmp_path, secrets(f"a: {password}\nb: c")).warnings
            except seed.InvalidSeed as error:
                messages = (str(error), error.remedy)
            assert CANARY not in " ".join(messages), password


def test_a_rotation_policy_that_can_never_run_is_reported(tmp_path: Path) -> None:
    key = "  k: {type: EC, rotation: {time_before_expiry: P30D, expiry_time: P90D}"
    with pytest.warns(seed.SeedWarning, match="line 4.*will not rotate.*no expiry date"):
        load(tmp_path, in_vault("keys:", key + "}"))
    assert not load(tmp_path, in_vault("keys:", key + ", expires: 2100-01-01}")).warnings
