"""The files of mhsm secret import: exact values, or an error that names the line and quotes nothing (G8)."""

from __future__ import annotations

import random
import subprocess
from pathlib import Path

import pytest

from hsm_pool.limits import SECRET_BYTES_MAX
from hsm_pool.seed import secret_files
from hsm_pool.seed.secret_files import BLANKS_MAX, FILE_BYTES_MAX, LINES_MAX, detect_format, parse
from security_domain.errors import UnreadableFile

VALUES = {"API-KEY": "grün $5", "PORT": "0123", "PEM": "one\ndHdv==\n", "DEBUG": "true", "EMPTY": ""}
FILES = {
    "dotenv": "# app\nAPI_KEY='grün $5'\n\nexport PORT=0123 # note\n"
    'PEM="one\ndHdv==\n"\nDEBUG=true\nEMPTY=\n',
    "json": '{\n"API_KEY": "grün $5",\n\n"PORT": "0123",\n'
    '"PEM":\n"one\\ndHdv==\\n"\n,\n"DEBUG": true,\n"EMPTY": ""}',
    "yaml": "---\nAPI_KEY: grün $5\n\nPORT: 0123 # note\nPEM: |\n  one\n  dHdv==\nDEBUG: true\nEMPTY: ''\n",
}


def values(text: str, file_format: str, *, shell_check: bool = True) -> dict[str, str]:
    return {entry.name: entry.value for entry in parse(text.encode(), file_format, shell_check=shell_check)}


@pytest.mark.parametrize("file_format", FILES)
def test_encodings_and_line_endings_do_not_change_values_or_lines(file_format: str) -> None:
    for encoding in ("utf-8", "utf-8-sig", "utf-16", "utf-16-be"):
        for ending in ("\n", "\r\n", "\r"):
            entries = parse(FILES[file_format].replace("\n", ending).encode(encoding), file_format)
            assert {entry.name: entry.value for entry in entries} == VALUES
            assert [entry.line for entry in entries] == [2, 4, 5, 8, 9]


@pytest.mark.parametrize(
    ("file_format", "text", "expected"),
    [
        *(("yaml", f"A: {plain}", plain) for plain in ("no", "0123", "1.10", "12:30", "2030-01-01", "0x1F")),
        *(("json", f'{{"A": {number}}}', number) for number in ("1.10", "-0", "1E5", "9" * 30)),
        ("yaml", "A: 'null'", "null"),
        ("yaml", "B: &shared x\nA: *shared", "x"),
        ("yaml", "A: !!str ~", "~"),
        ("json", '{"B": "\\"x\\": ", "A": "y"}', "y"),
        ("dotenv", "A = two words", "two words"),
        ("dotenv", "A=a#b", "a#b"),
        ("dotenv", "A= # comment", ""),
        ("dotenv", r'A="say \"5$\" in C:\Users"', r'say "5$" in C:\Users'),
    ],
)
def test_values_are_taken_as_written(file_format: str, text: str, expected: str) -> None:
    assert values(text, file_format)["A"] == expected


REJECTED = [
    ("dotenv", "A=hunter2$HOME", "ambiguous"),
    ("dotenv", 'A="${HOME}hunter2"', "ambiguous"),
    ("dotenv", "A=`hunter2`", "ambiguous"),
    ("dotenv", r'A="hunter2\n"', "ambiguous"),
    ("dotenv", "A=hunter2;B=2", "ambiguous"),
    ("dotenv", "A=hunter2 B=2", "ambiguous"),
    ("dotenv", 'A="hunter2\nB=2', "matching quotes"),
    ("dotenv", "hunter2", "expected NAME=value"),
    ("dotenv", "hunter2/+=", "a name must have"),
    ("dotenv", "first-one=hunter2", "collides with FIRST-ONE on line 1"),
    ("dotenv", "FIRST_ONE=hunter2", "collides"),
    ("dotenv", "A=hunter2" + "é" * (SECRET_BYTES_MAX // 2), "larger than"),
    ("dotenv", "A=hunter2" + " " * (BLANKS_MAX + 1) + "x", "consecutive blanks"),
    ("json", '"FIRST_ONE": "hunter2"', "collides"),
    ("json", '"A": {"B": "hunter2"}', "nested"),
    ("json", '"A": ["hunter2"]', "nested"),
    ("json", '"A": null', "null"),
    ("json", '"A": NaN', "not JSON numbers"),
    ("json", '"A": hunter2', "invalid JSON"),
    ("json", '"A": "hunter2\\ud800"', "surrogate"),
    ("json", '"": "hunter2"', "a name must have"),
    ("yaml", "FIRST_ONE: hunter2", "collides"),
    ("yaml", "A:\n  B: hunter2", "nested"),
    ("yaml", "A: " + "[" * 10_000, "nested"),
    ("yaml", "A:", "null"),
    ("yaml", "A: *hunter2", "alias"),
    ("yaml", "A: !hunter2", "tags"),
    ("yaml", "A: !!binary hunter2", "tags"),
    ("yaml", "A: 'hunter2", "invalid YAML"),
    ("yaml", "A: hunter2: 2", "invalid YAML"),
    ("yaml", 'A: "hunter2\\UFFFFFFFF"', "invalid YAML"),
    ("yaml", "A: hunter2\x1b", "control character"),
    ("yaml", "---\nA: hunter2", "one YAML document"),
]


@pytest.mark.parametrize(
    ("file_format", "third_line", "problem"), REJECTED, ids=lambda text: ascii(text[:24])
)
def test_an_error_names_the_line_but_not_the_value(file_format: str, third_line: str, problem: str) -> None:
    frame = {"dotenv": "FIRST_ONE=1\n\n%s", "json": '{"FIRST_ONE": 1,\n\n%s}', "yaml": "FIRST_ONE: 1\n\n%s"}
    with pytest.raises(UnreadableFile, match=f"^line 3: .*{problem}") as raised:
        values(frame[file_format] % third_line, file_format)
    assert "hunter2" not in f"{raised.value} {raised.value.remedy}"


@pytest.mark.parametrize(
    ("file_format", "content", "problem"),
    [
        ("dotenv", b"# nothing\n", "no secrets"),
        ("dotenv", b"A=1\nB=gr\xfcn\n", "UTF-8 or UTF-16, but line 2 is not"),
        ("dotenv", b"#" * (FILE_BYTES_MAX + 1), "larger than 4 MiB"),
        ("dotenv", b"#\n" * (LINES_MAX + 1), "more than 200000 lines"),
        ("json", b"\n", "the file is empty"),
        ("json", b'[["A", "1"]]', "line 1: expected an object"),
        ("json", b'{"A":' * 200_000, "nested too deeply"),
        ("yaml", b"A=1", "line 1: expected a mapping"),
    ],
    ids=lambda value: ascii(value[:16]),
)
def test_a_file_of_another_shape_is_rejected(file_format: str, content: bytes, problem: str) -> None:
    with pytest.raises(UnreadableFile, match=problem):
        parse(content, file_format)


@pytest.mark.parametrize(
    ("file_format", "text"),
    [
        ("json", '{"Db": {"Password": "hunter2"}}'),
        ("json", '{"Db:Password": "hunter2"}'),
        ("yaml", "Db:\n  Password: hunter2"),
        ("yaml", "Db:Password: hunter2"),
    ],
)
def test_a_dotnet_setting_is_rejected_with_the_form_that_works(file_format: str, text: str) -> None:
    with pytest.raises(UnreadableFile, match=r"^line 1: ") as raised:
        values(text, file_format)
    assert "Section--Name" in raised.value.remedy
    assert values('{"Db--Password": "hunter2"}', file_format) == {"Db--Password": "hunter2"}


@pytest.mark.parametrize("space", ["\u00a0", "\u202f", "\u3000"])
@pytest.mark.parametrize("text", ["A:%shunter2", "A:%shunter2\nB: 2", "A: 1\nB:%shunter2", "A:%sx: hunter2"])
def test_a_no_break_space_after_a_colon_is_named(text: str, space: str) -> None:
    with pytest.raises(UnreadableFile) as raised:
        values(text % space, "yaml")
    said = f"{raised.value} {raised.value.remedy}"
    assert "no-break space" in said
    assert "hunter2" not in said


def test_the_number_of_entries_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(secret_files, "VAULT_OBJECTS_MAX", 2)
    with pytest.raises(UnreadableFile, match="line 3: a vault holds at most 2"):
        values("A=1\nB=2\nC=3", "dotenv")


def test_variables_are_not_expanded_without_the_shell_check() -> None:
    found = values('A=1\nB=${A};$HOME\nC="x\\ny"', "dotenv", shell_check=False)
    assert found == {"A": "1", "B": "${A};$HOME", "C": "x\ny"}


def test_the_format_follows_the_extension_and_then_the_content() -> None:
    names = ("a.JSON", "a.yml", "a.yaml", ".env", ".env.local", "-")
    assert [detect_format(name, b"A=1") for name in names] == ["json", "yaml", "yaml", *["dotenv"] * 3]
    assert detect_format("-", ' {"A": 1}'.encode("utf-16")) == "json"


def test_an_accepted_dotenv_value_is_the_one_that_a_shell_assigns(seed: int, tmp_path: Path) -> None:
    draw = random.Random(seed)
    pieces = [*"xn é#$\\\\'\"={},~:;\t\u00a0", "HOME"]
    accepted = []
    while len(accepted) < 300:
        quote = draw.choice(["", "'", '"'])
        body = "".join(draw.choices(pieces + ["\n"] * bool(quote), k=draw.randrange(5)))
        line = f"{draw.choice(['', 'export '])}A={quote}{body}{quote}{draw.choice(['', ' # c', '#c'])}\n"
        try:
            found = values(line, "dotenv")
        except UnreadableFile:
            continue
        (tmp_path / str(len(accepted))).write_text(line)
        accepted.append((line, found["A"]))
    script = 'PATH=; for ((n = 0; n < 300; n++)); do unset A; . "./$n"; printf "%s\\0" "${A-unset}"; done'
    ran = subprocess.run(["bash", "-c", script], cwd=tmp_path, capture_output=True, check=True, timeout=60)
    assigned = ran.stdout.decode().split("\0")[:-1]
    assert assigned.count("unset") < 100
    for (line, value), in_shell in zip(accepted, assigned, strict=True):
        assert in_shell in {value, "unset"}, line


@pytest.mark.exhaustive
@pytest.mark.parametrize("file_format", FILES)
def test_a_damaged_file_raises_only_the_typed_error(file_format: str, seed: int) -> None:
    draw = random.Random(seed)
    for _ in range(200):
        content = bytearray(FILES[file_format].encode())
        for _ in range(draw.randint(1, 4)):
            content[draw.randrange(len(content))] = draw.choice(b"\0\xff\n \"'\\{}[]:,&*!%|#=-?")
        try:
            assert parse(bytes(content), file_format)
        except UnreadableFile:
            continue


@pytest.mark.parametrize("value", ['"${NAME}"', "${NAME}", "a${NAME:-b}"])
def test_a_variable_is_never_stored_silently(value: str) -> None:
    content = f"QUOTED='${{NAME}}'\nA={value}\n".encode()
    with pytest.raises(UnreadableFile, match=r"line 2: .* not expanded") as raised:
        parse(content, "dotenv")
    assert "--no-shell-check" not in raised.value.remedy
    (warning,) = secret_files.warnings_of(parse(content, "dotenv", shell_check=False), "file")
    assert "line 2: variables are not expanded" in warning
