"""Reads JSON as Resource Manager does.

It accepts comments, trailing commas, unquoted field names, single quotes, line breaks in strings and a byte
order mark. One pass of a regular expression rewrites these forms, and the standard parser does the rest.
"""

from __future__ import annotations

import json
import math
import re
from typing import Any

from hsm_pool import limits
from hsm_pool.cloud.templates.errors import TemplateError
from hsm_pool.cloud.templates.values import INTEGERS
from security_domain import saved_text
from security_domain.errors import UnreadableFile

# Each match is a run of strict JSON and the lenient form that ends it, so that Python code runs only for
# those forms. A string or comment without an end extends to the end of the text, which keeps the time linear.
# The repeated groups are atomic because Python before 3.11.5 mishandles other possessive groups.
_LENIENT = re.compile(
    r"""
    (?P<strict>(?>
        [^"'/,A-Za-z_$]++
        | "(?>[^"\\]++|\\[^'])*+"
        | ,(?!\s*+[\]}/])
        | [A-Za-z_$][\w$]*+(?!\s*+[:/])
    )*+)
    (?:
        (?P<comment>//[^\r\n]*+|/\*(?>[^*]++|\*(?!/))*+\*/)
        | (?P<string>"(?>[^"\\]++|\\.)*+"|'(?>[^'\\]++|\\.)*+')
        | (?P<word>,|[A-Za-z_$][\w$]*+)
          (?=(?>\s++|//[^\r\n]*+|/\*(?>[^*]++|\*(?!/))*+\*/)*+(?P<next>.?))
        | .*+
    )
    """,
    re.VERBOSE | re.DOTALL,
)
_QUOTING = re.compile(r'\\.|"', re.DOTALL)
_REQUOTED = {"\\'": "'", '"': '\\"'}
_SURROGATE = re.compile(r"\\u[dD][89a-fA-F]")
_TOO_DEEP = f"JSON must not be nested more than {limits.TEMPLATE_JSON_DEPTH_MAX} levels deep"


def loads(source: bytes | str, place: str = "") -> Any:
    """Return the value of a JSON text in UTF-8, UTF-16 or UTF-32. The caller limits its size.

    Raises:
        TemplateError: The text is invalid. The message has the line, but none of the text.
    """
    try:
        text = source if isinstance(source, str) else saved_text.decode(source)
        value = _parse(text.removeprefix("\ufeff"))
        _check_depth(value)
        if _SURROGATE.search(text):
            json.dumps(value, ensure_ascii=False).encode()
    except json.JSONDecodeError as error:
        problem = error.msg.removesuffix(" at").removesuffix(" starting")
        line = error.lineno if "\n" in error.doc else error.doc.count("\r", 0, error.pos) + 1
        raise TemplateError(f"invalid JSON in line {line}: {problem}", place) from None
    except (UnreadableFile, UnicodeError):
        raise TemplateError("JSON must be valid Unicode, encoded as UTF-8 or UTF-16", place) from None
    except RecursionError:
        raise TemplateError(_TOO_DEEP, place) from None
    except ValueError as error:
        raise TemplateError(str(error), place) from None
    return value


def _parse(text: str) -> Any:
    try:
        return _DECODER.decode(text)
    except json.JSONDecodeError:
        return _DECODER.decode(_LENIENT.sub(_rewrite, text))


def _rewrite(match: re.Match[str]) -> str:
    strict, comment, string, word, following = match.groups()
    if comment:
        return strict + " " + "\n" * comment.count("\n")
    if string:
        return (
            strict + '"' + _QUOTING.sub(lambda found: _REQUOTED.get(found[0], found[0]), string[1:-1]) + '"'
        )
    if word == ",":
        return strict + (" " if following in ("]", "}") else ",")
    return f'{strict}"{word}"' if following == ":" else match[0]


def _integer(text: str) -> int:
    if len(text) > 20 or (number := int(text)) not in INTEGERS:
        raise ValueError("an integer must fit in 64 bits")
    return number


def _float(text: str) -> float:
    if not math.isfinite(number := float(text)):
        raise ValueError("a number must be finite")
    return number


_DECODER = json.JSONDecoder(strict=False, parse_int=_integer, parse_float=_float, parse_constant=_float)


def _check_depth(value: Any) -> None:
    level = [value]
    for _ in range(limits.TEMPLATE_JSON_DEPTH_MAX + 1):
        containers = [item for item in level if type(item) in (dict, list)]
        if not containers:
            return
        level = [item for node in containers for item in (node.values() if type(node) is dict else node)]
    raise ValueError(_TOO_DEEP)
