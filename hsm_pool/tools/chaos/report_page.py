"""The files and the HTML frame that the reports of a chaos run and of a sweep share."""

from __future__ import annotations

import json
from collections.abc import Iterable
from html import escape
from importlib import resources
from pathlib import Path
from typing import Any, Final

from hsm_pool.common.files.atomic_write import write_new_file

PAGE: Final = "report.html"
DOCUMENT: Final = "report.json"
JUNIT: Final = "junit.xml"
TONES: Final = {"valid": "good", "invalid": "bad", "unknown": "warn"}
_STYLE: Final = """
main { display: grid; grid-template-columns: minmax(0, 1fr); gap: 1rem }
main { max-width: 70rem; margin: 0 auto; padding: 1.5rem 1rem }
h1 .badge { font-size: 0.9rem; vertical-align: middle }
"""


def write(directory: Path, page: str, document: dict[str, Any], junit: bytes) -> list[str]:
    """Write the reports, which must not exist yet, and return their file names."""
    write_new_file(directory / DOCUMENT, (json.dumps(document, indent=1) + "\n").encode(), 0o666)
    write_new_file(directory / PAGE, page.encode(errors="replace"), 0o666)
    write_new_file(directory / JUNIT, junit, 0o666)
    return [PAGE, DOCUMENT, JUNIT]


def render(title: str, verdict: str, parts: Iterable[str], replay: str, style: str = "") -> str:
    """Return a self-contained page with the look of the web console. ``title`` and ``parts`` are HTML."""
    theme = resources.files("hsm_pool.tools").joinpath("theme.css").read_text()
    head = (
        '<meta charset="utf-8"><meta name="viewport" content="width=device-width, initial-scale=1">'
        f"<title>{title}</title><style>{theme}{_STYLE}{style}</style>"
    )
    heading = f'<h1>{title} <span class="badge {TONES[verdict]}">{verdict}</span></h1>'
    repeat = card("Repeat this run", f'<div class="body"><pre>{escape(replay)}</pre></div>')
    body = f"<main>{heading}{''.join(parts)}{repeat}</main>"
    return f'<!doctype html><html lang="en"><head>{head}</head><body>{body}</body></html>\n'


def card(title: str, content: str, note: str = "") -> str:
    """All arguments are HTML."""
    footer = f"<footer>{note}</footer>" if note else ""
    return f'<section class="card"><header><h2>{title}</h2></header>{content}{footer}</section>'
