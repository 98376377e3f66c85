"""Every link between pages points to an existing file and heading."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from hsm_pool.cli.tools import help_command
from tests.support.running_pool import ROOT

_FOLDERS = ("", "docs/**/", "deploy/", "examples/", "hsm_pool/**/", "security_domain/", "proto/", "tests/**/")
PAGES = sorted(path for folder in _FOLDERS for path in ROOT.glob(f"{folder}*.md"))
_FENCED = re.compile(r"^```.*?^```", re.DOTALL | re.MULTILINE)
_LINK = re.compile(r"\]\(([^)\s]+)\)")
_HEADING = re.compile(r"^#+ (.*)$", re.MULTILINE)


def headings(page: Path) -> set[str]:
    """Return a page's anchors as GitHub generates them."""
    texts = _HEADING.findall(_FENCED.sub("", page.read_text()))
    return {re.sub(r"[^\w\- ]", "", text.lower()).replace(" ", "-") for text in texts}


def test_documentation_pages_are_found() -> None:
    assert {"README.md", "pools.md", "architecture.md"} <= {page.name for page in PAGES}


def test_every_page_of_the_manual_has_its_own_help_topic() -> None:
    """A topic is a file name without its directory, so two pages must not have the same name."""
    assert sorted(help_command.pages().values()) == sorted(ROOT.glob("docs/**/*.md"))


@pytest.mark.parametrize("listing", ["docs/index.md", "mkdocs.yml"])
def test_every_page_of_the_manual_is_listed(listing: str) -> None:
    pages = {str(page.relative_to(ROOT / "docs")) for page in ROOT.glob("docs/*/**/*.md")}
    assert pages - set(re.findall(r"[\w/-]+\.md", (ROOT / listing).read_text())) == set()


@pytest.mark.exhaustive
@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_point_to_existing_files_and_headings(page: Path) -> None:
    broken = []
    for link in _LINK.findall(_FENCED.sub("", page.read_text())):
        if "://" in link or link.startswith("mailto:"):
            continue
        path, _, anchor = link.partition("#")
        target = page.parent / path if path else page
        whole = not anchor or target.suffix != ".md" or anchor in headings(target)
        if not target.exists() or not whole:
            broken.append(link)
    assert broken == []
