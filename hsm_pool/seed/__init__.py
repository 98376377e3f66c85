"""Seed data: vaults, secrets, keys, certificates and role assignments, declared in a file or a mapping.

::

    hsm_pool.seed.apply(pool, {"vaults": {"kv1": {"secrets": {"db-password": "hunter2"}}}})

In this package, the ``document`` module parses YAML and JSON into a tree that records line numbers, and
``secret_files`` parses files that contain only secret names and values. Both use ``mistakes`` to warn of
changed values. ``schema`` and ``object_schema`` validate the tree and convert it to the data classes in
``model``. ``applying`` and ``objects`` compare that data with a pool's contents and write the differences.
``template_schema`` and ``deployments`` do the same for templates, ``policy_schema`` and ``policies`` for
Azure Policy, and ``issuer_schema`` and ``issuers`` for the keys of token issuers. ``turns`` lets only one
seed at a time do this.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable
from typing import TYPE_CHECKING

from hsm_pool.seed.model import Applied, Baseline, InvalidSeed, SeedWarning
from hsm_pool.seed.model import Change as Change
from hsm_pool.seed.model import Seed as Seed
from hsm_pool.seed.model import default_administrators as default_administrators

if TYPE_CHECKING:
    from hsm_pool.seed.applying import Target
    from hsm_pool.seed.schema import Source

__all__ = ["Applied", "InvalidSeed", "SeedWarning", "apply", "load"]


def load(source: Source) -> Seed:
    """Read and validate a YAML or JSON file, or a mapping with the same structure. No pool is needed.

    A SeedWarning is issued for each secret value that the file's syntax may have shortened or changed.

    Raises:
        InvalidSeed: The seed, or a file that it refers to, is unreadable or invalid.
    """
    from hsm_pool.seed import schema  # slow: it imports the X.509 library

    loaded = schema.load(source)
    for message in loaded.warnings:
        warnings.warn(message, SeedWarning, stacklevel=2)
    return loaded


def apply(
    pool: Target,
    source: Source | Seed,
    *,
    baseline: Baseline = "extend",
    progress: Callable[[int, int], None] = lambda *_: None,
    timeout_seconds: float | None = None,
) -> Applied:
    """Create or update the vaults, objects and role assignments that a seed declares.

    This function is idempotent. It does not change or delete anything that the seed does not declare.
    Concurrent calls that use the same data directory take turns, even from different processes.

    The requests are sent as the pool's built-in clients, ``administrator`` and ``application``. Templates
    are deployed first, by the development client, which also writes the objects that Azure Policy denies.

    Args:
        pool: A data directory, a Connection, or an object with a ``connection``, such as a Pool.
        source: A YAML or JSON file, a mapping with the same structure, or the result of :func:`load`.
        baseline: Applies only to a pool created with --testing, whose baseline is the state that a reset
            restores. "extend" adds this seed to the baseline, "replace" makes this seed the whole baseline,
            and "keep" leaves the baseline unchanged.
        progress: Called with the number of objects processed so far and the total number of objects.
        timeout_seconds: The time limit of each call to the pool; None selects a default per call type. It
            does not apply to templates, policy assignments or issuers.

    Raises:
        InvalidSeed: The seed is invalid or conflicts with the pool's contents. No object was written, other
            than by the seed's templates.
        OSError: The deployment of a template failed, or other seeds kept this one waiting for 30 minutes.
        MHSMError: The pool rejected a request. Applying the seed again continues where it stopped.
    """
    from hsm_pool.seed import applying  # slow: it imports grpc

    loaded = source if isinstance(source, Seed) else load(source)
    return applying.apply(pool, loaded, baseline, progress, timeout_seconds)
