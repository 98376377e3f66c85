"""The REST contract of a pool's feed of vault events. The routes are on the Managed HSM's URL.

``PUT /_mhsm/events/watchers/VAULT/NAME[?group=GROUP]`` returns ``{"after": N}``
    Makes the pool record the vault's events. Those with a sequence number above N are new to this watcher.
    Repeating the request returns the same N. NAME has 1 to 128 letters, digits and hyphens. The caller needs
    ``Microsoft.EventGrid/eventSubscriptions/write`` at the vault, or the role Managed HSM Administrator.
    Deleting the vault removes its watchers, and a reset restores those of the seed.

``DELETE /_mhsm/events/watchers/VAULT/NAME`` returns ``{}``, even if there is no such watcher or vault.

``GET /_mhsm/events?after=N&wait=SECONDS[&vault=VAULT][&clock=CLOCK]``
    Returns the events after sequence number N, oldest first. If there are none, the request waits until there
    is one or the pool's clock is moved. A request that waits does not keep an idle pool awake. With
    ``vault``, the caller needs the same permission as for watching. Without it, the caller must be an
    administrator or the principal :data:`READER`. The response has these fields:

    - ``events``: see below.
    - ``next``: the ``after`` of the next request.
    - ``last``: the pool's latest sequence number. More events are ready if ``next`` is lower.
    - ``lost``: how many events after N, of any vault, were overwritten before this request.
    - ``now_ms``: the pool's clock.
    - ``clock``: pass it to the next request, which then returns at once if the clock was moved in between.

An event has ``id``, ``eventType``, ``subject``, ``eventTime`` and ``data`` as in Event Grid's schema, and:

- ``vault``, ``sequence`` and ``time_ms``.
- ``origin``: for an expiry event, the sequence number of the event that announced the version; otherwise
  equal to ``sequence``. An event concerns a watcher if ``origin`` is above the watcher's N.
"""

from __future__ import annotations

from typing import Final

PATH: Final = "/_mhsm/events"
WATCHERS_PATH: Final = PATH + "/watchers"
READER: Final = "event feed"
"""The named principal that may read all events and do nothing else.

The space makes it an invalid name in every request for credentials, so only the cloud process can act as it.
"""
