"""Renders the JUnit XML report of every mode of ``mhsm chaos``."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable
from typing import Final, Literal, NamedTuple
from xml.etree.ElementTree import Element, SubElement, indent, tostring

_COLOUR_OR_NOT_XML: Final = re.compile(
    "\x1b\\[[0-9;]{0,32}m|[^\t\n\r -\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]"
)


class Entry(NamedTuple):
    """One test case. It has passed if it has no ``problem``."""

    name: str
    problem: Literal["failure", "error", "skipped"] | None = None
    """A failure is a violation that the test found. An error means that the test is inconclusive."""
    message: str = ""
    details: str = ""
    seconds: float = 0.0
    """Some parsers need a duration for every case, so one that was not timed has 0."""


def render(mode: str, entries: Iterable[Entry]) -> bytes:
    name = f"mhsm.chaos.{mode}"
    root = Element("testsuites")
    suite = SubElement(root, "testsuite", name=name)
    problems: Counter[str | None] = Counter()
    seconds = 0.0
    for entry in entries:
        problems[entry.problem] += 1
        seconds += entry.seconds
        case = SubElement(suite, "testcase", classname=name, name=_printable(entry.name))
        case.set("time", f"{entry.seconds:.3f}")
        if entry.problem:
            SubElement(case, entry.problem, message=_printable(entry.message)).text = _printable(
                entry.details
            )
        elif entry.details:
            SubElement(case, "system-out").text = _printable(entry.details)
    suite.attrib.update(
        tests=str(problems.total()),
        failures=str(problems["failure"]),
        errors=str(problems["error"]),
        skipped=str(problems["skipped"]),
    )
    for element in (root, suite):
        element.set("time", f"{seconds:.3f}")
    indent(root)
    content: bytes = tostring(root, encoding="utf-8", xml_declaration=True)
    return content + b"\n"


def _printable(text: str) -> str:
    """A program's output may contain control characters, which XML cannot even escape."""
    return _COLOUR_OR_NOT_XML.sub("", text)
