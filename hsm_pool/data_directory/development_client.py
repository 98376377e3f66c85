"""The development client: the credentials that programs present to the built-in token issuer.

It plays the role of an Entra ID application. Its secret is stored in the data directory and is known to the
cloud process and to anyone who can read the connection file.
"""

from __future__ import annotations

import re
import secrets
import uuid
from pathlib import Path
from typing import Final

from hsm_pool.common.files.atomic_write import write_atomically

NAME: Final = "development"
"""The client's name at the issuer, from which its object id is derived."""
PRINCIPAL_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9-]{0,63}")
"""Valid names of principals and groups at the issuer."""
SECRET: Final = re.compile(r"[!-~]{16,256}")
SECRET_RULE: Final = "16 to 256 ASCII characters, without spaces"  # noqa: S105
SECRET_FILE: Final = "client-secret"  # noqa: S105 - a name
CLIENT_ID_FILE: Final = "client-id"
_SECRET_BYTES: Final = 24


def object_id(pool_id: str, name: str) -> str:
    """Return the object id (a GUID) of a user, application or group at the built-in token issuer."""
    return str(uuid.uuid5(uuid.UUID(pool_id), name))


def chosen_client_id(directory: Path) -> str:
    """Return the client id that was set with ``mhsm up --client-id``, or "" if none was set.

    This id is an additional one: the development client can always also sign in with its default client id,
    which equals its object id.
    """
    file = directory / CLIENT_ID_FILE
    return file.read_text(encoding="utf-8").strip() if file.is_file() else ""


def client_secret(directory: Path) -> str:
    """Return the development client's secret, which is stored in the cloud process's ``directory``.

    A pool that an older version created may have no secret yet. In that case, one is generated and saved.
    """
    file = directory / SECRET_FILE
    if not file.is_file():
        write_atomically(file, secrets.token_urlsafe(_SECRET_BYTES).encode())
    return file.read_text(encoding="utf-8").strip()
