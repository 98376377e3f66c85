"""Session keys of a killed server are cleaned up."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from hsm_pool.errors import NotFresh
from hsm_pool.pkcs11.objects import SESSION_TAG
from hsm_pool.pkcs11.session_keys import SessionKeys
from tests.support.running_pool import ROOT
from tests.unit.pkcs11.partition_token import PartitionTokens

SERVER = """
import sys
from pathlib import Path
from hsm_pool.pkcs11.session_keys import SessionKeys
server = SessionKeys(Path(sys.argv[1]))
print(server.tag_for("tester", ""), flush=True)
sys.stdin.read()
"""


def test_only_keys_of_a_killed_server_are_deleted(tokens: PartitionTokens, tmp_path: Path) -> None:
    """G2: the session keys of running servers are still in use."""
    this, ended = SessionKeys(tmp_path), []
    tags = {"lasting": {}, "of-this-one": {SESSION_TAG: this.tag_for("tester", "")}}

    def end(client: str, vault: str, tag: str) -> None:
        assert (client, vault) == ("tester", "")
        tokens.user.delete_orphaned_keys(tag)
        ended.append(tag)

    def silent(*_: str) -> None:
        raise NotFresh("no lease")

    with subprocess.Popen(
        [sys.executable, "-c", SERVER, str(tmp_path)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=ROOT
    ) as other:
        assert other.stdout
        tags["of-the-other"] = {SESSION_TAG: other.stdout.readline().decode().strip()}
        for name, value in tags.items():
            tokens.pool.create_key(name, key_type="oct", size_bits=256, tags=value)
        this.delete_orphaned_keys(end)
        assert not ended
        other.kill()
    with pytest.raises(NotFresh):
        this.delete_orphaned_keys(silent)
    for _ in range(2):
        this.delete_orphaned_keys(end)
        assert ended == list(tags["of-the-other"].values())
        assert tokens.key_names() & tags.keys() == {"lasting", "of-this-one"}


def test_an_unwritable_session_directory_is_tolerated(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    assert SessionKeys(tmp_path / "file" / "sessions").tag_for("tester", "")
