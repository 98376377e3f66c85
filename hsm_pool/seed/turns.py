"""Makes the seeds of one pool take turns, because each reads the pool before it decides what to write."""

from __future__ import annotations

import platform
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from hsm_pool.client.connection import Connection
from hsm_pool.client.transport.channels import identity_of
from hsm_pool.client.waiting import attempts

_WAIT_SECONDS: Final = 1800.0
"""Several seeds with hundreds of RSA keys may be ahead."""


@contextmanager
def turn(connection: Connection, on_wait: Callable[[], None]) -> Iterator[None]:
    """Wait until no other thread or process applies a seed, and call ``on_wait`` meanwhile.

    The lock is on the administrator's key file. Everyone who can apply a seed can open that file, even in a
    read-only data directory, and no command replaces it.

    Raises:
        TimeoutError: The other seeds did not finish in time.
    """
    key_file = Path(identity_of(connection, "administrator").key_file)
    # Windows has no flock, and no pool runs there. The client reports a missing key.
    if platform.system() == "Windows" or not key_file.is_file():
        yield
        return
    from hsm_pool.common.files.file_locks import try_lock

    for _ in attempts(_WAIT_SECONDS):
        with try_lock(key_file) as descriptor:
            if descriptor is not None:
                yield
                return
        on_wait()
    raise TimeoutError(
        f"another seed is still being applied to this pool after {_WAIT_SECONDS:g} s; nothing was written"
    )
