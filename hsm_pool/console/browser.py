"""Opens the console in the user's browser."""

from __future__ import annotations

import html
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from hsm_pool.common.process import interpreter


@contextmanager
def opened(url: str, *, is_secret: bool) -> Iterator[None]:
    """Start a browser, without waiting for it.

    Every local account can read a process's arguments. A secret URL is therefore passed in a private file,
    which exists until the block ends.
    """
    with ExitStack() as stack:
        # Without a display, Python would choose a text browser, which would use up the link unseen.
        if sys.platform != "linux" or {"DISPLAY", "WAYLAND_DISPLAY", "BROWSER"} & os.environ.keys():
            if is_secret:
                page = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="mhsm-")), "console.html")
                page.write_text(_redirect(url), encoding="utf-8")
                url = page.as_uri()
            quiet = subprocess.DEVNULL
            command = interpreter.module_command("webbrowser", "-t", url)
            subprocess.Popen(command, stdin=quiet, stdout=quiet, stderr=quiet, start_new_session=True)
        yield


def _redirect(url: str) -> str:
    link = html.escape(url)
    return (
        f'<!doctype html><title>mhsm console</title><meta http-equiv="refresh" content="0;url={link}">'
        f'<a href="{link}">Open the console</a>\n'
    )
