"""Files used by the demo: the project's own wheel to sign, and a 10 MiB file to encrypt."""

from __future__ import annotations

import hashlib
import os
import subprocess
import tarfile
import zipfile
from importlib import metadata
from pathlib import Path

import cryptography
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from hsm_pool.common.process import interpreter

FILE_BYTES = 10 * 1024 * 1024
_ROOT = Path(__file__).resolve().parents[3]


def build_wheel(directory: Path) -> Path:
    """Create a wheel of this project in ``directory``, as a sample file for the demo to sign.

    In a source checkout, the wheel is built. If the project was installed from a wheel, the installed files
    are zipped into a new one.

    Raises:
        RuntimeError: The build failed. The message includes its output.
    """
    installed = metadata.distribution("mhsm-pool-simulator")
    files = [file for file in installed.files or () if file.parts[0] != ".." and file.suffix != ".pyc"]
    if any(file.name == "__init__.py" for file in files):
        wheel = directory / f"mhsm_pool_simulator-{installed.version}-py3-none-any.whl"
        with zipfile.ZipFile(wheel, "w", zipfile.ZIP_DEFLATED) as archive:
            for file in files:
                archive.write(str(file.locate()), str(file))
        return wheel
    completed = subprocess.run(
        interpreter.module_command("hatchling", "build", "--target", "wheel", "--directory", str(directory)),
        cwd=_ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    wheels = list(directory.glob("*.whl"))
    if completed.returncode or not wheels:
        raise RuntimeError(f"the wheel was not built: {completed.stderr.strip()[-300:]}")
    return wheels[0]


def create_large_file(path: Path) -> None:
    """Create a 10 MiB sample file, by archiving the installed cryptography package and truncating it."""
    archive = path.with_suffix(".tar")
    with tarfile.open(archive, "w") as tar:
        tar.add(Path(cryptography.__file__).parent, arcname="cryptography")
        while archive.stat().st_size < FILE_BYTES:
            tar.add(Path(cryptography.__file__).parent, arcname="again")
    with archive.open("rb") as source, path.open("wb") as target:
        target.write(source.read(FILE_BYTES))
    archive.unlink()


def sha256(path: Path) -> bytes:
    with path.open("rb") as stream:
        return hashlib.file_digest(stream, "sha256").digest()


def encrypt_file(source: Path, target: Path, data_key: bytes) -> None:
    """Encrypt ``source`` with AES-256-GCM, and write the nonce, ciphertext and tag to ``target``."""
    nonce = os.urandom(12)
    target.write_bytes(nonce + AESGCM(data_key).encrypt(nonce, source.read_bytes(), None))


def decrypt_file(source: Path, data_key: bytes) -> bytes:
    content = source.read_bytes()
    return AESGCM(data_key).decrypt(content[:12], content[12:], None)


def verify_with_openssl(public_key_der: bytes, signature: bytes, file: Path, directory: Path) -> None:
    """Verify an RS256 signature with the openssl program, or raise RuntimeError."""
    key_file, signature_file = directory / "public-key.der", directory / "signature.bin"
    key_file.write_bytes(public_key_der)
    signature_file.write_bytes(signature)
    command = ["openssl", "dgst", "-sha256", "-keyform", "DER", "-verify", str(key_file)]
    completed = subprocess.run(
        [*command, "-signature", str(signature_file), str(file)],
        capture_output=True,
        text=True,
        check=False,
    )
    if completed.returncode:
        raise RuntimeError(f"openssl rejected the signature: {completed.stdout.strip()}")
