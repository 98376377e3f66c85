"""A MkDocs hook that ranks the guides above the pages that match almost every query.

The weights are not in the pages' front matter, because ``mhsm help`` would print it.
"""

from __future__ import annotations

from typing import Any

_LOW_RANKED = (
    "development/",
    "reference/cli.md",
    "reference/glossary.md",
    "reference/python.md",
    "reference/python-methods.md",
)


def on_page_markdown(markdown: str, page: Any, **_: object) -> str:
    if page.file.src_uri.startswith(_LOW_RANKED):
        page.meta["search"] = {"boost": 0.3}
    return markdown
