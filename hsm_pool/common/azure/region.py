"""The file that makes a pool one of the two regions of a Managed HSM.

The supervisor writes it, and is therefore the only source of the other region's attestation roots. It is not
part of ``partition.json``, because a region is added and removed while the partitions run.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

from hsm_pool.common.files import json_files, spare_files

FILE: Final = "region.json"
"""A pool's file in ``policy/``. A primary that has neither it nor its spare stops replicating."""
LEAVING_FILE: Final = "region-leaving"
"""Beside it while the region is being removed: it rejects writes, and sends its changes without the lag."""
LINK_CLIENT: Final = "region-link"
"""The name in the client certificate of the process that carries messages between the regions."""


@dataclass(frozen=True, slots=True)
class Region:
    name: str
    is_primary: bool
    other_name: str
    other_platform_root: str
    """The other region's platform root certificate, as PEM."""
    other_owner_root: str

    def encode(self) -> bytes:
        return json.dumps(asdict(self), indent=2).encode()


def read(file: Path) -> Region | None:
    """Return None if neither the file nor its spare exists.

    Raises:
        OSError: The file cannot be read.
        ValueError: The file is damaged.
    """
    for copy in spare_files.copies(file):
        try:
            return Region(**json_files.read(copy))
        except FileNotFoundError:
            continue
        except TypeError as error:  # it names the unknown or missing field
            raise ValueError(f"{copy} is invalid: {error}") from None
    return None
