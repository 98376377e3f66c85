"""How a remote token issuer is configured: partitions get a file, and pool.json records the source."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from joserfc.jwk import ECKey

from hsm_pool.common import settings
from hsm_pool.data_directory import node_settings
from hsm_pool.identity import loopback_key_sets
from hsm_pool.identity.issuer_key_cache import KeyCache, KeySource, stored_source
from hsm_pool.node.provisioning.layout import ExternalIssuer, NewPool, provision
from hsm_pool.node.provisioning.machines import Machines
from hsm_pool.node.provisioning.stored_options import changed_files

REMOTE = ExternalIssuer("https://issuer.example/tenant/", "audience", "https://keys.example/jwks")
SOURCE = KeySource(REMOTE.issuer, REMOTE.keys, "", 300)
NEW = NewPool(attended=False, recoverable_days=90, etcd_binary="/usr/bin/etcd", tokens=REMOTE)


def keys_of(directory: Path, index: int) -> str:
    return settings.load(settings.PartitionSettings, directory / f"nodes/{index}/partition.json").tokens.keys


def test_each_machine_has_its_own_copy(tmp_path: Path) -> None:
    provision(tmp_path / "all", NEW, Machines(("127.0.0.1", "127.0.0.2", "127.0.0.3")))
    for index in range(3):
        machine = (tmp_path / f"all/machine-{index}").rename(tmp_path / f"moved-{index}")
        assert keys_of(machine, index) == str(machine / "issuer-keys/keys.json")
        assert stored_source(machine) == SOURCE


def test_a_stored_pool_switches_between_a_file_and_a_url(tmp_path: Path) -> None:
    local = replace(NEW, tokens=replace(REMOTE, keys="/keys.json"))
    provision(tmp_path / "first", local)
    pool = (tmp_path / "first").rename(tmp_path / "second")
    node_settings.write(changed_files(pool, NEW, {"tokens"}))
    assert not changed_files(pool, NEW, {"tokens"})
    pool = pool.rename(tmp_path / "third")
    assert (keys_of(pool, 2), stored_source(pool)) == (str(pool / "issuer-keys/keys.json"), SOURCE)
    node_settings.write(changed_files(pool, local, {"tokens"}))
    assert (keys_of(pool, 2), stored_source(pool)) == ("/keys.json", None)


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"keys": "http://keys.example/jwks"}, "keys must be an https URL"),
        ({"keys": "https://user:password@keys.example/"}, "without credentials"),
        ({"keys": "https://keys.example:port/"}, "keys must be an https URL"),
        ({"keys": None}, "must be strings"),
        ({"keys": "", "issuer": "name"}, "issuer must be an https URL"),
        ({"keys_refresh_seconds": 0}, "from 5 to 1800"),
        ({"keys_refresh_seconds": "60"}, "must be an integer"),
        ({"keys": "/keys.json", "keys_refresh_seconds": 60}, "fetched from a remote URL"),
    ],
)
def test_invalid_descriptions_are_rejected(fields: dict[str, Any], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        replace(REMOTE, **fields).settings("127.0.0.1:1")


def test_the_status_names_a_damaged_key_of_the_issuer(tmp_path: Path) -> None:
    provision(tmp_path / "pool", NEW)
    assert loopback_key_sets.failures(tmp_path / "pool") == []
    cache, key = KeyCache(tmp_path / "pool"), ECKey.generate_key("P-256").as_dict(private=False, kid="a")
    cache.prepare(SOURCE)
    cache.store(json.dumps({"keys": [key]}).encode())
    assert loopback_key_sets.failures(tmp_path / "pool") == []
    cache.store(json.dumps({"keys": [key, key | {"x": None}]}).encode())
    (failure,) = loopback_key_sets.failures(tmp_path / "pool")
    assert "keys[1].x" in failure
