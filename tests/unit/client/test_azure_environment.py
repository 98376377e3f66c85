"""The environment of programs with an Azure SDK, when several commands write it at once."""

from __future__ import annotations

import ssl
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import certifi
import pytest

from hsm_pool.client.azure.azure_environment import write_authorities

_AT_ONCE = 8
_ROUNDS = 10


def test_concurrent_writers_produce_a_complete_ca_bundle(tmp_path: Path) -> None:
    """As when several shells run mhsm env; a reader always sees the complete file."""
    authority, end = tmp_path / "ca.crt", b"the pool's authority"
    authority.write_bytes(end)

    def write(number: int) -> bool:
        file = tmp_path / f"{number // _AT_ONCE}.crt"
        write_authorities(file, authority)
        return file.read_bytes().endswith(b"\n" + end)

    with ThreadPoolExecutor(_AT_ONCE) as threads:
        assert all(threads.map(write, range(_AT_ONCE * _ROUNDS)))
    assert len(list(tmp_path.iterdir())) == 1 + _ROUNDS, "nothing is left beside them"


def test_the_bundle_does_not_grow_when_the_environment_names_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The fixture and mhsm env set SSL_CERT_FILE to the bundle, which is where the next call starts from."""
    for name in ("company", "first", "second"):
        (tmp_path / name).write_text(name)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "company"))
    for pool in ("first", "first", "second", "first", "second"):
        bundle = tmp_path / f"{pool}.bundle"
        write_authorities(bundle, tmp_path / pool)
        monkeypatch.setenv("SSL_CERT_FILE", str(bundle))
    assert bundle.read_text().split() == ["company", "first", "second"]


def test_the_bundle_has_public_cas_on_a_system_without_a_ca_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Windows keeps its CAs in system stores."""
    paths = ssl.get_default_verify_paths()._replace(cafile=None, openssl_cafile=str(tmp_path / "missing.pem"))
    monkeypatch.setattr(ssl, "get_default_verify_paths", lambda: paths)
    (tmp_path / "ca.crt").write_bytes(b"the pool's CA")
    write_authorities(tmp_path / "bundle", tmp_path / "ca.crt")
    assert (tmp_path / "bundle").read_bytes() == Path(certifi.where()).read_bytes() + b"\nthe pool's CA"
