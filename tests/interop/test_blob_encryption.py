"""azure-storage-blob encrypts blobs on the client, under a key of a real pool (G2)."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

pytest.importorskip("azure.keyvault.keys", reason="Azure's SDK is not installed (scripts/setup azure)")
pytest.importorskip("azure.identity", reason="Azure's SDK is not installed, see above")

from azure.storage.blob import ContainerClient

from tests.support.azure_programs import documented_program, environment, run_python
from tests.support.object_stores import azurite
from tests.support.running_pool import RunningPool

pytestmark = [
    pytest.mark.needs("azurite"),
    pytest.mark.pool,
    pytest.mark.slow,
    pytest.mark.shared_pool("clients"),
]


@pytest.mark.full
def test_blobs_outlive_a_rotation_of_their_key(pool: RunningPool, tmp_path: Path) -> None:
    """Run the program in key-hierarchy.md before and after; each blob uses the then-current key version."""
    program = documented_program("guides/keys/key-hierarchy.md", "## Encrypted blobs")
    with azurite(tmp_path) as storage, pool.client() as user:
        stored = ContainerClient.from_connection_string(storage.connection, "letters")
        stored.create_container()
        variables = {**environment(pool), "AZURE_STORAGE_CONNECTION_STRING": storage.connection}
        user.create_key("of-blobs", key_type="RSA", size_bits=3072)
        assert run_python(program, variables) == "[b'text']\n"
        user.update_key_rotation_policy("keys/of-blobs", time_after_create="P90D")
        user.rotate_key("keys/of-blobs")
        assert run_python(program, variables) == "[b'text', b'text']\n"
        for name in stored.list_blob_names():
            blob = stored.download_blob(name)
            assert b"text" not in blob.readall()
            encryption = json.loads(blob.properties.metadata["encryptiondata"])
            assert encryption["EncryptionAgent"]["Protocol"] == "2.0"
            assert encryption["WrappedContentKey"]["KeyId"].endswith(f"/keys/of-blobs/{name}")
