"""External etcd descriptions: the usual notations are accepted, and errors name the field."""

from __future__ import annotations

from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    PrivateFormat,
    load_pem_private_key,
)

from hsm_pool.node.provisioning.external_store import StoreRefused, external_store
from hsm_pool.node.provisioning.pki import Authority

_FILES = {"ca_file": "ca.crt", "certificate_file": "client.crt", "key_file": "certificates/client.key"}


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Make a directory with the certificate files of a client."""
    path = tmp_path_factory.mktemp("store")
    (path / "certificates").mkdir()
    authority = Authority("store")
    certificate, key = authority.issue("spiffe://pool/client")
    (path / "ca.crt").write_bytes(authority.certificate_pem)
    (path / "client.crt").write_bytes(certificate)
    (path / "certificates/client.key").write_bytes(key)
    (path / "other.key").write_bytes(authority.issue("spiffe://pool/other")[1])
    encrypted = load_pem_private_key(key, None).private_bytes(
        Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(b"passphrase")
    )
    (path / "encrypted.key").write_bytes(encrypted)
    return path


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        (["a.example:2379", "b:2380"], ("a.example:2379", "b:2380")),
        (["https://a.example:2379", "HTTPS://b:2379/"], ("a.example:2379", "b:2379")),
        ("https://a:2379, https://b:2379,", ("a:2379", "b:2379")),
        ("127.0.0.1:2379", ("127.0.0.1:2379",)),
        (["a:1,b:2", "a:1"], ("a:1", "b:2")),
        ("https://[::1]:2379", ("[::1]:2379",)),
    ],
)
def test_endpoints_are_accepted_in_each_usual_form(
    directory: Path, written: object, meant: tuple[str, ...]
) -> None:
    """Plain host:port for gRPC. Regression: URLs never connected, and a string was split into letters."""
    assert external_store({"endpoints": written, **_FILES}, directory).endpoints == meant


@pytest.mark.parametrize(
    ("written", "cause"),
    [
        ("http://a:2379", "must use https"),
        ("unix:///run/etcd", "must use https"),
        ("https://a", "must be host:port or"),
        ("a:0", "must be host:port or"),
        ("a:65536", "must be host:port or"),
        ("::1:2379", "must be host:port or"),
        ("https://a:2379/v3", "must be host:port or"),
        ("a:2379 b:2379", "must be host:port or"),
        ("", "entries, got 0"),
        ([], "entries, got 0"),
        ([f"a:{port}" for port in range(1, 66)], "entries, got 65"),
        (None, "a list"),
        ([2379], "a list"),
        ({"a": 2379}, "a list"),
    ],
)
def test_an_invalid_endpoint_is_rejected_with_its_cause(directory: Path, written: object, cause: str) -> None:
    with pytest.raises(StoreRefused, match=f"^endpoints: .*{cause}"):
        external_store({"endpoints": written, **_FILES}, directory)


def test_a_password_in_an_endpoint_is_not_echoed(directory: Path) -> None:
    with pytest.raises(StoreRefused) as refused:
        external_store({"endpoints": "https://me:hidden@a:2379", **_FILES}, directory)
    assert "hidden" not in str(refused.value)


def test_files_are_found_beside_the_description(
    directory: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Partitions start from the root directory, so stored paths must be absolute."""
    monkeypatch.chdir(directory.parent)
    found = external_store({"endpoints": "a:1", **_FILES}, Path(directory.name))
    assert [found.ca_file, found.certificate_file, found.key_file] == [
        str(directory / name) for name in _FILES.values()
    ]
    absolute = {name: str(directory / file) for name, file in _FILES.items()}
    assert external_store({"endpoints": "a:1", **absolute}, tmp_path) == found


@pytest.mark.parametrize(
    ("member", "file", "cause"),
    [
        ("ca_file", "absent.crt", "is missing"),
        ("ca_file", "certificates", "is not a regular file"),
        ("ca_file", "certificates/client.key", "must contain a PEM certificate"),
        ("certificate_file", "client.crt/absent", "is missing"),
        ("certificate_file", "a" * 300, "cannot be read"),
        ("key_file", "client.crt", "must contain a PEM private key"),
        ("key_file", "other.key", "is not the key of certificate_file"),
        ("key_file", "encrypted.key", "must not have a passphrase"),
        ("key_file", None, "must be the path of a PEM file"),
        ("key_file", "", "must be the path of a PEM file"),
        ("key_file", "a\0b", "must be the path of a PEM file"),
    ],
)
def test_the_file_that_is_wrong_is_named(directory: Path, member: str, file: object, cause: str) -> None:
    with pytest.raises(StoreRefused, match=f"^{member}: .*{cause}"):
        external_store({"endpoints": "a:1", **_FILES, member: file}, directory)


@pytest.mark.parametrize("description", [None, [], "a:1", 3])
def test_a_description_that_is_not_an_object_is_rejected(directory: Path, description: object) -> None:
    with pytest.raises(StoreRefused, match="a JSON object"):
        external_store(description, directory)
