"""A MkDocs hook for the two constructs that GitHub and Python-Markdown parse differently."""

from __future__ import annotations

import re

_CODE_OR_CONSTRUCT = re.compile(
    r"^(`{3,})(?s:.*?)^\1"
    r"|^(?P<row>\|.*)"
    r"|^(?P<item>(?P<marker>- |\d+\. ).*(?:\n+  .*)*)",
    re.MULTILINE,
)


def convert(match: re.Match[str]) -> str:
    if match["row"]:
        # GitHub needs a backslash before a bar in a table cell's code. Python-Markdown would show it.
        return re.sub(r"`[^`]+`", lambda code: code[0].replace(r"\|", "|"), match["row"])
    if match["item"] and ("\n\n" in match["item"] or "```" in match["item"]):
        # Blocks in a list item must be indented by four spaces, and the item set off by blank lines.
        indented = match["item"].replace("\n" + " " * len(match["marker"]), "\n    ")
        return f"\n{indented}\n"
    return match[0]


def on_page_markdown(markdown: str, **_: object) -> str:
    return _CODE_OR_CONSTRUCT.sub(convert, markdown)
