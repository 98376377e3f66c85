"""Seed data: vaults, secrets, keys, certificates and role assignments, declared in a file or a mapping.

::

    hsm_pool.seed.apply(pool, {"vaults": {"kv1": {"secrets": {"db-password": "hunter2"}}}})

``document`` parses YAML and JSON into nodes that know their lines, and ``secret_files`` parses flat files of
secrets. ``schema`` and ``object_schema`` validate a document into the values of ``model``. ``applying`` and
``objects`` compare those with a pool and write the differences.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from hsm_pool.seed.model import Applied, Baseline, Change, InvalidSeed, Seed, default_administrators

if TYPE_CHECKING:
    from hsm_pool.seed.applying import Target
    from hsm_pool.seed.schema import Source

__all__ = ["Applied", "Change", "InvalidSeed", "Seed", "apply", "default_administrators", "load"]


def load(source: Source) -> Seed:
    """Read and validate a YAML or JSON file, or a mapping with the same structure. No pool is needed.

    Raises:
        InvalidSeed: The seed, or a file that it refers to, is unreadable or invalid.
    """
    from hsm_pool.seed import schema  # slow: it imports the X.509 library

    return schema.load(source)


def apply(
    pool: Target,
    source: Source | Seed,
    *,
    baseline: Baseline = "extend",
    progress: Callable[[int, int], None] = lambda *_: None,
) -> Applied:
    """Create or update everything that a seed declares. Idempotent; nothing else is changed or deleted.

    The requests are sent as the pool's built-in clients, ``administrator`` and ``application``.

    Args:
        pool: A data directory, a Connection, or an object with a ``connection``, such as a Pool.
        source: A YAML or JSON file, a mapping with the same structure, or the result of :func:`load`.
        baseline: Applies only to a pool created with --testing, whose baseline is the state that a reset
            restores. "extend" adds this seed to the baseline, "replace" makes this seed the whole baseline,
            and "keep" leaves the baseline unchanged.
        progress: Called with the number of objects done, and their total.

    Raises:
        InvalidSeed: The seed is invalid or conflicts with the pool's contents. No object was written.
        MHSMError: The pool rejected a request. Applying the seed again continues where it stopped.
    """
    from hsm_pool.seed import applying  # slow: it imports grpc

    return applying.apply(pool, source if isinstance(source, Seed) else load(source), baseline, progress)
