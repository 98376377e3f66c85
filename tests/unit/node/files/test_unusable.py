"""A file that is whole, but that the pool cannot use, is named; the files of a new pool are not."""

from __future__ import annotations

import base64
import codecs
import json
import random

import pytest
from joserfc.jwk import ECKey, RSAKey

from hsm_pool.data_directory import node_settings
from hsm_pool.node.files import identity_files, unusable
from hsm_pool.node.provisioning.layout import NewPool, provision
from hsm_pool.node.provisioning.pool_firmware import first_root, pin_root
from hsm_pool.partition.firmware.image import SECURITY_VERSION, Manifest
from hsm_pool.partition.firmware.measurement import MANIFEST
from hsm_pool.partition.firmware.slots import INSTALLED, Slots
from hsm_pool.tools.firmware_repository import Repository, generate_keys

KEY = ECKey.generate_key("P-256", {"kid": "one"})
JWK = KEY.as_dict(private=False)


def key_set(*keys):
    return json.dumps({"keys": keys}, indent=1).encode()


KEY_SETS = {
    "plain": (key_set(JWK), ""),
    "saved on Windows": (codecs.BOM_UTF8 + key_set(JWK).replace(b"\n", b"\r\n"), ""),
    "UTF-16": (key_set(JWK).decode().encode("utf-16"), ""),
    "with other keys": (key_set(JWK, JWK | {"use": "enc"}, {"kty": "OKP"}), ""),
    "trailing comma": (b'{"keys": [\n%s,\n]}' % json.dumps(JWK).encode(), " line "),
    "PEM": (KEY.as_pem(private=False), "must be a JSON key set"),
    "one key": (json.dumps(JWK).encode(), 'field "keys"'),
    "no key": (key_set(), "has no RSA"),
    "no ID": (key_set(JWK, JWK | {"kid": None}), "keys[1].kid"),
    "SIG": (key_set(JWK | {"use": "SIG"}), "keys[0].use"),
    "number": (key_set(JWK | {"x": 1}), "keys[0].x"),
    "null": (key_set(JWK, None), "keys[1] "),
    "two lists": (b'{"keys": [], %s' % key_set(JWK)[1:], "duplicate"),
    "merged keys": (key_set(JWK, JWK | {"kid": "two"}).replace(b"},\n  {", b","), "duplicate"),
    "empty": (b"", "is empty"),
}


@pytest.fixture
def pool(tmp_path):
    provision(tmp_path / "pool", NewPool(attended=False, recoverable_days=7, etcd_binary="/bin/true"))
    return tmp_path / "pool"


def test_each_key_set_is_accepted_or_its_error_is_named(pool, tmp_path):
    file = tmp_path / "keys.json"
    settings_file = node_settings.partition_file(pool, 0)
    authority = {"issuer": "https://authority.example", "keys": str(file), "keys_ca_file": ""}
    node_settings.write(
        {settings_file: node_settings.read(settings_file) | {"attestation_authorities": [authority]}}
    )
    assert [each.description for each in unusable.named_files(pool)] == [f"{file} is missing"]
    for name, (content, error) in KEY_SETS.items():
        file.write_bytes(content)
        found = [each.description for each in unusable.named_files(pool)]
        assert [str(file) in each and error in each for each in found] == [True] * bool(error), name


def flip_bit_of_der(pem, rng, *, in_signature=False):
    first, *body, last = pem.splitlines()
    der = bytearray(base64.b64decode(b"".join(body)))
    der[-1 if in_signature else rng.randrange(len(der))] ^= 1 << rng.randrange(8)
    return b"%s\n%s%s\n" % (first, base64.encodebytes(der), last)


@pytest.mark.slow
def test_a_changed_bit_in_any_key_or_certificate_of_a_node_names_that_file(pool, seed):
    assert unusable.find(pool, []) == []
    rng = random.Random(seed)
    files = [file for file in sorted(pool.glob("nodes/1/*/*")) if file.read_bytes().startswith(b"-----BEGIN")]
    assert len(files) > 20
    files += [pool / f"fabric/controller{end}" for end in (".crt", ".key", "-trusted.crt")]
    for file in files:
        intact = file.read_bytes()
        file.write_bytes(flip_bit_of_der(intact, rng))
        assert [each.path for each in unusable.node_files(pool)] == [file]
        file.write_bytes(intact)


def test_a_changed_bit_in_an_rsa_key_is_found(seed):
    intact = RSAKey.generate_key(2048).as_pem(private=True)
    assert not identity_files.private_key_error(intact)
    rng = random.Random(seed)
    assert all(identity_files.private_key_error(flip_bit_of_der(intact, rng)) for _ in range(200))


def test_a_stray_file_is_not_reported_and_hides_no_damage(pool, seed):
    for folder in ("fabric", "nodes/0/pki", "nodes/0/platform", "nodes/0/owner"):
        (pool / folder / "notes.pem").write_text("garbage")
    (pool / "fabric/old.crt").write_text("garbage")
    assert unusable.node_files(pool) == []
    file = pool / "nodes/0/pki/peer.crt"
    file.write_bytes(flip_bit_of_der(file.read_bytes(), random.Random(seed), in_signature=True))
    assert [each.path for each in unusable.node_files(pool)] == [file]


@pytest.mark.parametrize(("field", "is_named"), [("version", False), ("versiom", True)])
def test_a_firmware_state_with_a_changed_field_is_named(pool, field, is_named):
    file = pool / "nodes/1/firmware/active.json"
    file.parent.mkdir(exist_ok=True)
    file.write_text(json.dumps({field: 0}))
    assert [each.path for each in unusable.find(pool, [])] == [file] * is_named


@pytest.mark.parametrize("excess", [-1, 0, 1])
@pytest.mark.parametrize(("version", "security_version"), [(INSTALLED, SECURITY_VERSION), (7, 4)])
def test_a_floor_above_the_active_firmware_is_named_but_not_reissued(pool, version, security_version, excess):
    file = pool / "nodes/1/firmware/floor"
    slots = Slots(file.parent)
    slots.revert(version)
    if image := slots.path(version):
        image.mkdir(parents=True)
        (image / MANIFEST).write_bytes(Manifest(version, security_version).serialise())
    file.write_text(str(security_version + excess))
    found = unusable.find(pool, [])
    assert [(each.path, each.is_reissued) for each in found] == [(file, False)] * (excess > 0)


def test_a_firmware_root_with_a_changed_bit_is_named(pool, tmp_path, seed):
    (tmp_path / "keys").mkdir()
    generate_keys(tmp_path / "keys")
    Repository.create(tmp_path / "repository", tmp_path / "keys")
    intact = first_root(tmp_path / "repository")
    pin_root(pool, intact)
    assert unusable.node_files(pool) == []
    file = pool / "nodes/1/firmware/root.json"
    rng = random.Random(seed)
    for _ in range(100):
        damaged = bytearray(intact)
        damaged[rng.randrange(len(intact))] ^= 1 << rng.randrange(8)
        file.write_bytes(damaged)
        if damaged.lower() != intact.lower():  # the case of a signature's hexadecimal digit means nothing
            assert [each.path for each in unusable.node_files(pool)] == [file], damaged
