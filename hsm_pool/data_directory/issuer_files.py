"""The token issuer's signing keys, which it keeps in its own directory."""

from __future__ import annotations

import json
import uuid
from pathlib import Path
from typing import Final

from joserfc.jwk import ECKey

from hsm_pool.common.files import json_files
from hsm_pool.common.files.atomic_write import write_atomically
from hsm_pool.data_directory.pool_files import pool_settings

KEYS_PATH: Final = "/keys"
SIGNING_KEY: Final = "signing-key.json"
ATTESTATION_KEY: Final = "attestation-key.json"


def new_key() -> ECKey:
    return ECKey.generate_key("P-256", {"kid": uuid.uuid4().hex, "use": "sig", "alg": "ES256"})


def load_or_create_key(file: Path) -> ECKey:
    if not file.is_file():
        write_atomically(file, json.dumps(new_key().as_dict(private=True)).encode())
    return ECKey.import_key(json_files.read(file, links="none"))


def tenant_id_of(directory: Path) -> str:
    """Return the tenant ID of the pool in ``directory``. The same GUID is also its subscription ID."""
    return str(uuid.UUID(pool_settings(directory)["pool_id"]))
