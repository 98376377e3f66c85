"""Input sources for a ceremony: a terminal, or an answers file for tests and automation."""

from __future__ import annotations

import os
import select
import subprocess
import termios
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, Protocol

from rich.console import Console

ATTEMPTS_MAX: Final = 20
LINE_BYTES_MAX: Final = 4096
_SIGNAL_CHECK_SECONDS: Final = 0.2

CONTINUE, ABORT, REPEAT = "continue", "abort", "repeat"


class Interaction(Protocol):
    """Obtains the participants' confirmation of each ceremony step, from a terminal or an answers file."""

    standard_input: int | None
    """Standard input for commands: None (the terminal) so that they can prompt, or DEVNULL for a file."""

    def change_actor(self, actor: str) -> None:
        """Wait until the next participant is at the keyboard."""

    def confirm(self, number: int) -> str:
        """Ask whether to run step ``number``, which has just been displayed. Return "continue" or "abort"."""

    def confirm_retry(self) -> bool:
        """Return whether to retry a failed step."""


class TerminalInteraction:
    """Prompts the participants on the terminal attached to standard input."""

    standard_input: int | None = None

    def __init__(self, console: Console) -> None:
        self._console = console

    def line(self, prompt: str) -> str | None:
        """Read one line without its line ending, or return None at the end of input (Ctrl-D).

        Anything typed before the prompt is discarded, so that a step cannot be confirmed before it is shown.
        The read is unbuffered, so anything typed after the line remains available to the step's command.
        """
        with suppress(termios.error):
            termios.tcflush(0, termios.TCIFLUSH)
        self._console.out(prompt, end="", highlight=False)
        # Python would not handle a signal that arrives just before a blocking read until the read returns.
        while not select.select([0], [], [], _SIGNAL_CHECK_SECONDS)[0]:
            pass
        data = os.read(0, LINE_BYTES_MAX)
        return data.decode(errors="replace").rstrip("\r\n") if data else None

    def change_actor(self, actor: str) -> None:
        if self.line(f"\nThe next step is for {actor}. Change places, then press Enter: ") is None:
            raise KeyboardInterrupt
        self._console.clear()

    def confirm(self, number: int) -> str:  # noqa: ARG002
        return self._choice(CONTINUE)

    def confirm_retry(self) -> bool:
        return self._choice(REPEAT) == REPEAT

    def _choice(self, word: str) -> str:
        """Prompt until the user types ``word`` or "abort", and return it. End of input counts as "abort"."""
        for _ in range(ATTEMPTS_MAX):
            answer = self.line(f"{word} / {ABORT}: ")
            if answer is None:
                return ABORT
            if answer.strip().lower() in (word, ABORT):
                return answer.strip().lower()
            self._console.out("type the whole word", highlight=False)
        return ABORT


class AnswersInteraction:
    """Reads one confirmation per step from an answers file, for tests and automation."""

    standard_input: int | None = subprocess.DEVNULL

    def __init__(self, confirm: Sequence[str]) -> None:
        self._confirm = confirm

    def change_actor(self, actor: str) -> None:
        """Do nothing. When the answers come from a file, no participant needs to take over the keyboard."""

    def confirm(self, number: int) -> str:
        return self._confirm[number - 1] if number <= len(self._confirm) else ABORT

    def confirm_retry(self) -> bool:
        """Return False: a failed step is not retried, because no one is present to fix the cause."""
        return False
