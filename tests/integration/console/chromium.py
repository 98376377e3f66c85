"""Debian's Chromium, driven by Playwright. It needs "scripts/setup browser"."""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import Iterator
from typing import TYPE_CHECKING

from tests.support.running_pool import ROOT

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

TIMEOUT_MS = 90_000
_AXE = ROOT / ".programs/axe-core/node_modules/axe-core/axe.min.js"
_OFFLINE = (
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--no-proxy-server",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-gpu",
)


@contextlib.contextmanager
def chromium() -> Iterator[Browser]:
    """Start a headless browser that can reach only 127.0.0.1."""
    from playwright.sync_api import expect, sync_playwright

    program = shutil.which("chromium")
    assert program, 'Chromium is not installed: run "scripts/setup browser"'
    expect.set_options(timeout=TIMEOUT_MS)
    with (
        sync_playwright() as playwright,
        contextlib.closing(playwright.chromium.launch(executable_path=program, args=_OFFLINE)) as browser,
    ):
        yield browser


def expect(subject):
    from playwright.sync_api import expect  # only the full run installs Playwright

    return expect(subject)


def new_page(browser: Browser, errors: list[str]) -> Page:
    """Open a page with its own cookies. Errors in the browser's console are appended to ``errors``."""
    page = browser.new_page(viewport={"width": 1280, "height": 800})
    page.set_default_timeout(TIMEOUT_MS)
    page.on("console", lambda message: errors.append(message.text) if message.type == "error" else None)
    page.on("pageerror", lambda error: errors.append(str(error)))
    return page


def serious_findings(page: Page) -> list[str]:
    """Return the serious and critical accessibility violations that axe-core finds on the page."""
    page.evaluate(f"() => {{ {_AXE.read_text()} }}")
    # Without preload: false, axe fetches the style sheets again, which only costs time.
    violations = page.evaluate("axe.run({preload: false, resultTypes: ['violations']})")["violations"]
    return [
        f"{page.url}: {violation['id']}: {node['html'][:200]}: {node['failureSummary']}"
        for violation in violations
        if violation["impact"] in {"serious", "critical"}
        for node in violation["nodes"]
    ]
