"""Parse the dotenv, JSON and YAML files of ``mhsm secret import`` and of a seed's ``secrets_file``.

Values are taken as written: nothing is expanded or converted. Errors give a line number and never quote
the file, because even an invalid name may be a piece of a secret.
"""

from __future__ import annotations

import io
import json
import re
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from typing import Final

import yaml

from hsm_pool.limits import KEY_ID_LENGTH_MAX, SECRET_BYTES_MAX, VAULT_OBJECTS_MAX
from hsm_pool.seed import mistakes
from security_domain.errors import UnreadableFile
from security_domain.saved_text import decode

FILE_BYTES_MAX: Final = 4 * 1024 * 1024
LINES_MAX: Final = 200_000
BLANKS_MAX: Final = 256
"""The limit on consecutive blanks in a dotenv file, which python-dotenv parses in quadratic time."""

_NAME: Final = re.compile(rf"[0-9a-zA-Z_-]{{1,{KEY_ID_LENGTH_MAX}}}")
_VALUE_FIELD: Final = re.compile(r"""\bvalue["']?\s*+:""")
_NESTED: Final = "the value must be a string, a number or a boolean; nested values are not supported"
_SECTIONS: Final = (
    "write a .NET setting as Section--Name, which .NET's Key Vault provider reads as Section:Name"
)
_NO_BREAK_SPACE: Final = re.compile(r":[^\S \t\n]")
_NULL: Final = 'the value is null; write "" for an empty secret, or put the text in quotes'


@dataclass(frozen=True, slots=True)
class Entry:
    line: int
    name: str
    value: str = field(repr=False)
    reading: mistakes.Reading = field(default_factory=mistakes.Reading, compare=False)


def detect_format(file_name: str, content: bytes) -> str:
    """Return "yaml", "json" or "dotenv" according to the file's extension.

    If the extension is not known, a file that starts with "{" is JSON, and any other is dotenv.
    """
    extension = file_name.lower().rpartition(".")[2]
    if extension in {"yaml", "yml"}:
        return "yaml"
    return "json" if extension == "json" or decode_text(content).lstrip().startswith("{") else "dotenv"


def parse(content: bytes, file_format: str, *, shell_check: bool = True) -> list[Entry]:
    """Parse a file of secrets, and return them in the order in which they appear.

    Underscores in names are replaced by hyphens. ``file_format`` is dotenv, json or yaml. With
    ``shell_check``, a dotenv line is rejected if a shell would assign a different value than this parser
    does.

    Raises:
        UnreadableFile: The file or one of its entries is invalid.
    """
    text = decode_text(content)
    if not text.strip():
        raise UnreadableFile("the file is empty")
    if text.count("\n") > LINES_MAX:
        raise UnreadableFile(f"the file has more than {LINES_MAX} lines", "split it into smaller files")
    if file_format == "dotenv":
        entries = _dotenv_entries(text, shell_check)
    else:
        entries = _json_entries(text) if file_format == "json" else _yaml_entries(text)
    found: dict[str, Entry] = {}
    for entry in entries:
        _validate(entry)
        name = entry.name.replace("_", "-")
        if earlier := found.get(name.lower()):
            raise line_error(
                entry.line,
                f"the name collides with {earlier.name} on line {earlier.line}",
                "names are case-insensitive, and underscores become hyphens",
            )
        if len(found) == VAULT_OBJECTS_MAX:
            raise line_error(entry.line, f"a vault holds at most {VAULT_OBJECTS_MAX} secrets")
        found[name.lower()] = replace(entry, name=name)
    if not found:
        raise UnreadableFile("the file contains no secrets")
    return list(found.values())


def warnings_of(entries: list[Entry], source: str) -> list[str]:
    """Return a warning for each entry of the file ``source`` whose value may differ from what was typed."""
    return [f"{source}: line {item.line}: {item.reading.warning}" for item in entries if item.reading.warning]


def with_cause(problem: str, cause: str) -> str:
    """Append ``cause``, which may be empty, to an error message."""
    return f"{problem}: {cause}" if cause else problem


def line_error(line: int, problem: str, remedy: str = "") -> UnreadableFile:
    return UnreadableFile(f"line {line}: {problem}", remedy)


def line_at(text: str, position: int) -> int:
    return text.count("\n", 0, position) + 1


def decode_text(content: bytes) -> str:
    """Check a file's size, decode it as UTF-8 or UTF-16, and normalize its line endings."""
    if len(content) > FILE_BYTES_MAX:
        raise UnreadableFile(
            f"the file is larger than {FILE_BYTES_MAX >> 20} MiB", "split it into smaller files"
        )
    return decode(content).replace("\r\n", "\n").replace("\r", "\n")


def _list_cause(text: str) -> str:
    if _VALUE_FIELD.search(text):
        return "the file is a list"
    return "the file is a list without values, such as the output of az keyvault secret list"


def _space_cause(text: str) -> str:
    if _NO_BREAK_SPACE.search(text):
        return "a colon is followed by a no-break space or a similar character; replace it with a plain space"
    return ""


def _validate(entry: Entry) -> None:
    if not _NAME.fullmatch(entry.name):
        problem = f"a name must have 1-{KEY_ID_LENGTH_MAX} characters of 0-9 a-z A-Z - _"
        is_setting = _NAME.fullmatch(entry.name.replace(":", "--"))
        raise line_error(
            entry.line, with_cause(problem, _space_cause(entry.name)), _SECTIONS if is_setting else ""
        )
    try:
        size = len(entry.value.encode())
    except UnicodeEncodeError:
        raise line_error(entry.line, "the value contains an unpaired surrogate") from None
    if size > SECRET_BYTES_MAX:
        raise line_error(entry.line, f"the value is larger than {SECRET_BYTES_MAX} bytes")


# -- dotenv ----------------------------------------------------------------------------------

_BLANK_RUN: Final = re.compile(rf"(?<![^\S\n])[^\S\n]{{{BLANKS_MAX + 1}}}")
_QUOTED: Final = re.compile(
    r"""[ \t]*+(?:'(?P<single>[^']*+)'|"(?P<double>(?>(?:\\.|[^"\\])*))")(?:[ \t]++(?:#[^\n]*+)?)?\n?""",
    re.DOTALL,
)
_COMMENT: Final = re.compile(r"[ \t]#")
_BLANK_OR_BRACE: Final = re.compile(r"[ \t{]")
_SHELL_ESCAPE: Final = re.compile(r"""\\(?:\n|([$`"\\]))""")
_EXPANSION: Final = re.compile(r"`|\$[\w{(\[@*#?$!-]")
_VARIABLE: Final = re.compile(r"\$\{[^}$]*+\}")
"""Matches a reference that both a shell and python-dotenv would expand."""
_SHELL_SYNTAX: Final = re.compile(r"""[\\'";&|<>()]|(?:^|:)~|[ \t]\w++\+?=""")
"""Matches shell syntax in an unquoted value: quotes, operators, ~ or a second assignment."""


def _dotenv_entries(text: str, shell_check: bool) -> Iterator[Entry]:
    from dotenv.parser import parse_stream

    if run := _BLANK_RUN.search(text):
        raise line_error(line_at(text, run.start()), f"more than {BLANKS_MAX} consecutive blanks")
    for binding in parse_stream(io.StringIO(text)):
        source = binding.original.string.lstrip()
        # A binding starts with the blank lines before it.
        line = binding.original.line + binding.original.string.removesuffix(source).count("\n")
        if binding.error or (binding.key is not None and binding.value is None):
            raise line_error(
                line,
                "expected NAME=value, with matching quotes",
                "put a value of several lines in quotes; for JSON or YAML use --format",
            )
        if binding.key is None or binding.value is None:
            continue
        ambiguous = _shell_value(source) != binding.value
        has_variable = ambiguous and _VARIABLE.search(binding.value) is not None
        if shell_check and has_variable:
            raise line_error(
                line,
                "the value is ambiguous: variables are not expanded, so write the variable's value instead, "
                "or use single quotes to keep the text",
            )
        if shell_check and ambiguous:
            raise line_error(
                line,
                "the value is ambiguous: a shell would expand it or read it differently than dotenv",
                "put the value in single quotes, or use --no-shell-check to read it as dotenv does",
            )
        raw = source.partition("=")[2]
        end = len(_COMMENT.split(raw, maxsplit=1)[0].rstrip(" \t"))
        change = "" if raw.lstrip().startswith(("'", '"')) else mistakes.comment_change(raw, end)
        if has_variable:
            change = change or "variables are not expanded, so the value contains the variable's name"
        yield Entry(line, binding.key, binding.value, mistakes.Reading(change))


def _shell_value(source: str) -> str | None:
    """Return the value that a shell would assign if it ran the dotenv line ``source``.

    Return None if the shell would do more than remove quotes, such as expand a variable. Spaces around the
    equals sign and between unquoted words are tolerated: a shell would not treat such a line as an assignment
    at all, so it could not assign a different value.
    """
    name, _, raw = source.partition("=")
    exported = len(name.split()) > 1
    if quoted := _QUOTED.fullmatch(raw):
        if exported and raw[0] in " \t":
            return None
        if quoted["single"] is not None:
            return quoted["single"]
        if _EXPANSION.search(_SHELL_ESCAPE.sub(lambda found: " " if found[1] else "", quoted["double"])):
            return None
        return _SHELL_ESCAPE.sub(lambda found: found[1] or "", quoted["double"])
    value = _COMMENT.split(raw, maxsplit=1)[0].rstrip(" \t\n")
    # After "export", a blank starts another argument, and bash expands braces.
    if (
        _EXPANSION.search(value)
        or _SHELL_SYNTAX.search(value)
        or (exported and _BLANK_OR_BRACE.search(value))
    ):
        return None
    return value.lstrip(" \t")


# -- JSON ------------------------------------------------------------------------------------

_JSON_STRING: Final = re.compile(r'"(?>(?:\\.|[^"\\])*)"?(?P<colon>\s*+:\s*+)?')


def load_json(text: str) -> object:
    """Parse JSON without losing duplicate keys or changing how numbers are written.

    Each object is returned as a tuple of (key, value) pairs, and each number as its original text.
    """
    try:
        return json.loads(text, object_pairs_hook=tuple, parse_int=str, parse_float=str)
    except json.JSONDecodeError as error:
        problem = error.msg.removesuffix(" at").removesuffix(" starting")
        raise line_error(
            error.lineno,
            f"invalid JSON at column {error.colno}: {problem}",
            "check for comments, trailing commas, Markdown fences, wrong quotes and unescaped backslashes",
        ) from None
    except RecursionError:
        raise UnreadableFile("the JSON is nested too deeply") from None


def _json_entries(text: str) -> Iterator[Entry]:
    pairs = load_json(text)
    if not isinstance(pairs, tuple):
        cause = _list_cause(text) if isinstance(pairs, list) else ""
        line = line_at(text, len(text) - len(text.lstrip()))
        raise line_error(line, with_cause('expected an object such as {"NAME": "value"}', cause))
    # The json module reports no positions. Up to the first nested value, the names appear in this order.
    names = (found for found in _JSON_STRING.finditer(text) if found["colon"])
    line, previous = 1, 0
    for (name, value), found in zip(pairs, names, strict=False):
        line, previous = line + text.count("\n", previous, found.start()), found.start()
        if isinstance(value, float):
            raise line_error(line, "NaN and Infinity are not JSON numbers", "put the value in quotes")
        if not isinstance(value, str | bool):
            remedy = _SECTIONS if isinstance(value, tuple) else ""
            raise line_error(line, _NULL if value is None else _NESTED, remedy)
        string = _JSON_STRING.match(text, found.end())
        reading = mistakes.json_reading(string[0] if string else "")
        yield Entry(line, name, value if isinstance(value, str) else json.dumps(value), reading)


# -- YAML ------------------------------------------------------------------------------------

YAML_NULLS: Final = frozenset({"", "~", "null", "Null", "NULL"})
YAML_TAGS: Final = frozenset(
    {None, *(f"tag:yaml.org,2002:{name}" for name in ("str", "int", "float", "bool"))}
)
_Scalar = tuple[yaml.ScalarEvent, mistakes.Reading]


def _yaml_entries(text: str) -> Iterator[Entry]:
    """Read the entries of a YAML file from parser events, so that values stay as written.

    ``yaml.load`` would convert ``no`` to False and ``0123`` to 83, and would drop duplicate names.
    """
    anchors: dict[str, _Scalar] = {}
    in_mapping = False
    name: tuple[int, str] | None = None
    for line, event in yaml_events(text):
        if isinstance(event, yaml.DocumentStartEvent) and in_mapping:
            raise line_error(line, "the file must contain only one YAML document")
        if not isinstance(event, yaml.NodeEvent):
            continue
        if not in_mapping:
            if not isinstance(event, yaml.MappingStartEvent):
                cause = (
                    _list_cause(text) if isinstance(event, yaml.SequenceStartEvent) else _space_cause(text)
                )
                raise line_error(line, with_cause("expected a mapping of names to values", cause))
            in_mapping = True
            continue
        scalar, reading = _yaml_scalar(text, name[0] if name else line, event, anchors)
        if name is None:
            name = line, scalar.value
            continue
        if scalar.style is None and scalar.tag is None and scalar.value in YAML_NULLS:
            raise line_error(
                name[0], f"the value is null: {reading.null_cause}" if reading.null_cause else _NULL
            )
        yield Entry(*name, scalar.value, reading)
        name = None


def _yaml_scalar(text: str, line: int, event: yaml.NodeEvent, anchors: dict[str, _Scalar]) -> _Scalar:
    if isinstance(event, yaml.AliasEvent):
        if event.anchor not in anchors:
            raise line_error(line, mistakes.UNKNOWN_ALIAS)
        anchors[event.anchor][1].has_unused_anchor = False
        return anchors[event.anchor]
    if not isinstance(event, yaml.ScalarEvent):
        is_section = isinstance(event, yaml.MappingStartEvent) and not event.flow_style
        raise line_error(
            line, _NESTED, _SECTIONS if is_section else "put a value that starts with [ or { in quotes"
        )
    if event.tag not in YAML_TAGS:
        raise line_error(line, mistakes.UNKNOWN_TAG)
    scalar = event, mistakes.yaml_reading(text, event)
    if event.anchor:
        anchors[event.anchor] = scalar
    return scalar


def yaml_events(text: str) -> Iterator[tuple[int, yaml.Event]]:
    """Yield each YAML parser event with its line number.

    PyYAML's message and its ``problem`` are never shown, because they quote the file and could reveal a
    secret. Its ``context`` is a fixed phrase, such as "while scanning a quoted scalar".
    """
    try:
        loader = yaml.SafeLoader(text)
        while event := loader.get_event():  # type: ignore[no-untyped-call]
            yield event.start_mark.line + 1, event
    except yaml.MarkedYAMLError as error:
        # The parser may stop long after the mistake, for example if a quote is not closed.
        start = error.context_mark
        context = f", {error.context} from line {start.line + 1}, column {start.column + 1}" if start else ""
        assert error.problem_mark
        raise _yaml_error(error.problem_mark, context) from None
    except yaml.reader.ReaderError as error:
        column = error.position - text.rfind("\n", 0, error.position)
        raise line_error(
            line_at(text, error.position),
            f"invalid YAML at column {column}: control characters are not allowed",
        ) from None
    except (ValueError, OverflowError):  # PyYAML does not check the range of \U escapes
        raise _yaml_error(loader.get_mark()) from None


def _yaml_error(mark: yaml.Mark, context: str = "") -> UnreadableFile:
    return line_error(
        mark.line + 1,
        f"invalid YAML at column {mark.column + 1}{context}",
        "check for tabs, no-break spaces, Markdown fences, and values with symbols that need single quotes",
    )
