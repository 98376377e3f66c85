"""Lets a test wait for the events of a vault."""

from __future__ import annotations

import secrets

from hsm_pool.client import real_clock
from hsm_pool.client.azure.vault_events import Event, EventReader
from hsm_pool.client.connection import Connection

__all__ = ["Events"]


class Events:
    """The events of one vault, from the creation of this object until :meth:`close`."""

    def __init__(self, connection: Connection, vault: str) -> None:
        self._reader = EventReader(connection, vault, f"test-{secrets.token_hex(8)}")
        self._reader.watch(only_new=True)
        self._seen: list[Event] = []
        self._returned: set[str] = set()

    def all(self) -> list[Event]:
        """Return all events so far, oldest first, including that of every change that has returned."""
        self._seen += self._reader.read()
        return list(self._seen)

    def wait(self, event_type: str, subject: str | None = None, *, timeout_seconds: float = 10) -> Event:
        """Return the oldest matching event that this method has not returned yet, waiting if there is none.

        Args:
            event_type: Such as "SecretNearExpiry", with or without the prefix "Microsoft.KeyVault.".
            subject: The name of the secret, key or certificate; None for any.
            timeout_seconds: How long to wait.

        Raises:
            TimeoutError: No such event occurred. The message lists the latest other events.
        """
        give_up_at = real_clock.monotonic() + timeout_seconds
        self.all()
        while True:
            for event in self._seen:
                is_wanted = event_type in {event["eventType"], _short_type(event)}
                if is_wanted and subject in {None, event["subject"]} and event["id"] not in self._returned:
                    self._returned.add(event["id"])
                    return event
            if (remaining := give_up_at - real_clock.monotonic()) <= 0:
                seen = ", ".join(f"{_short_type(event)} {event['subject']}" for event in self._seen[-10:])
                wanted = event_type + (f" for {subject}" if subject else "")
                raise TimeoutError(
                    f"no event {wanted} in {timeout_seconds} s; latest events: {seen or 'none'}"
                )
            self._seen += self._reader.read(remaining)

    def close(self) -> None:
        """Stop watching the vault."""
        self._reader.unwatch()


def _short_type(event: Event) -> str:
    return str(event["eventType"]).rpartition(".")[2]
