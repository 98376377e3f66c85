"""Reads a Managed HSM's network rules from the file that the supervisor writes."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from hsm_pool.common.azure.firewall import Firewall
from hsm_pool.common.files import json_files, spare_files


def read(file: Path) -> Firewall:
    """Raise OSError, or one of the errors of :meth:`Firewall.from_fields`."""
    return Firewall.from_fields(json_files.read(file))


def in_force(file: Path, read_copy: Callable[[Path], Firewall] = read) -> Firewall:
    """Return the rules in the file or its spare. A damaged file admits nobody."""
    for copy in spare_files.copies(file):
        try:
            return read_copy(copy)
        except FileNotFoundError:
            continue
        except (OSError, ValueError, KeyError, TypeError):
            # The supervisor writes the file again when the pool starts.
            return Firewall(networks=(), trusted_services=False)
    return Firewall()
