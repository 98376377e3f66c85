"""MkDocs hooks that add to the site the files outside docs/ to which the manual links.

Pages use relative links, which work in the repository. In the site, a linked Markdown file becomes a page,
and any other file or directory becomes a page that lists its source.
"""

from __future__ import annotations

import os
import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files, InclusionLevel
from mkdocs.structure.pages import Page

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
_CODE_OR_LINK = re.compile(r"(?ms)^(`{3,}).*?^\1|(?<=\]\()(?P<path>[\w./-]+)(?=[#)])")
_SOURCE_SUFFIXES = {".bicep", ".cs", ".go", ".hcl", ".ini", ".java", ".js", ".py", ".sh", ".tf", ".yaml"}
"""A directory's page lists only these, so that it omits the state and keys that running an example leaves."""

_sources: dict[str, Path] = {}
"""The file or directory behind each page, by the page's path in the site."""


def site_path(path: Path) -> str:
    if path.is_relative_to(DOCS):
        return path.relative_to(DOCS).as_posix()
    # MkDocs does not publish names that start with a dot.
    name = "/".join(part.lstrip(".") for part in path.relative_to(ROOT).parts)
    return f"repository/{name.removesuffix('.md')}.md"


def listing(path: Path) -> str:
    """Return a page with the text of a file, or of the source files in a directory."""
    parts = ["---\nsearch: {exclude: true}\n---", f"# `{path.relative_to(ROOT)}`"]
    if (path / "README.md").is_file():
        parts.append(f"See also the [README]({path.name}/README.md).")
    sources = [file for file in sorted(path.rglob("*")) if file.suffix in _SOURCE_SUFFIXES]
    for file in [path] if path.is_file() else sources:
        if "node_modules" in file.parts:
            continue
        if file != path:
            parts.append(f"## `{file.relative_to(path)}`")
        parts.append(f"````{file.suffix[1:]}\n{file.read_text(encoding='utf-8')}\n````")
    return "\n\n".join(parts)


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Add a page for every file that is linked directly or through another added page."""
    _sources.clear()
    pending = [(DOCS / file.src_uri, file) for file in files.documentation_pages()]
    while pending:
        source, file = pending.pop()
        _sources[file.src_uri] = source
        for match in _CODE_OR_LINK.finditer(file.content_string):
            if not match["path"]:
                continue
            target = (source.parent / match["path"]).resolve()
            if not target.exists() or site_path(target) in files.src_uris:
                continue  # MkDocs reports a missing target
            text = target.read_text(encoding="utf-8") if target.suffix == ".md" else listing(target)
            added = File.generated(
                config, site_path(target), content=text, inclusion=InclusionLevel.NOT_IN_NAV
            )
            files.append(added)
            pending.append((target, added))
    return files


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Point each relative link at its target's path in the site."""
    uri = page.file.src_uri

    def relink(match: re.Match[str]) -> str:
        if not match["path"]:
            return match[0]
        target = (_sources[uri].parent / match["path"]).resolve()
        return os.path.relpath(site_path(target), Path(uri).parent)

    return _CODE_OR_LINK.sub(relink, markdown)
