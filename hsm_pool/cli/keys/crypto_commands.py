"""mhsm crypto: cryptographic operations on files, with keys in the pool."""

from __future__ import annotations

import base64
import hashlib
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

import click
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature, encode_dss_signature

from hsm_pool.cli.common.any_case import AnyCase
from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.files import refuse_existing, write_new
from hsm_pool.cli.common.input_files import fail_on_parse_error, read_bounded, read_value
from hsm_pool.cli.common.lazy import LazyGroup
from hsm_pool.cli.common.options import EXISTING_FILE, NEW_FILE, CommonOptions, as_application, using_keys
from hsm_pool.cli.keys.key_output import argument, resource
from hsm_pool.client.command_lines import command
from hsm_pool.client.pool import Pool
from hsm_pool.common.keys import algorithms
from hsm_pool.common.keys.key_kinds import KeyOperation
from hsm_pool.limits import PAYLOAD_BYTES_MAX
from hsm_pool.partition.crypto.loaded_keys import MLDSAPublicKey
from mhsm.crypto.v1 import crypto_pb2
from security_domain.encoding import decode_lenient

Command = TypeVar("Command", bound=Callable[..., Any])

_BLOCK_BYTES = 16
_ZEROS = "A*CBC pads with zeros to 16 bytes, and decrypt does not remove them; A*CBCPAD removes its padding"
_UNCHECKED = "RSA1_5 returns random bytes instead of an error for a wrong key or version; check the result"


def _algorithm_option(operation: KeyOperation) -> Callable[[Command], Command]:
    return click.option(
        "--algorithm",
        type=AnyCase(algorithms.names(operation)),
        required=True,
        metavar="ALGORITHM",
        help=f"One of {', '.join(algorithms.names(operation))}. ML-DSA and ML-KEM are PREVIEWs.",
    )


@click.group("crypto", cls=LazyGroup)
def crypto() -> None:
    """Sign, verify, encrypt, decrypt, wrap and unwrap files, and generate random bytes."""


def _digest(pool: Pool, key_name: str, algorithm: str, file: Path) -> bytes:
    """Return the digest of ``file`` that the signature algorithm ``algorithm`` takes as its input.

    The RSNULL algorithm has no hash function, so the file's content is returned unchanged. For ML-DSA, the
    digest also depends on the public key, so this function fetches that key from the pool.
    """
    kind = algorithms.named(algorithm).hash
    if algorithms.named(algorithm).scheme is algorithms.Scheme.ML_DSA:
        public = serialization.load_der_public_key(pool.get_key(key_name).public_key_der)
        if not isinstance(public, MLDSAPublicKey):
            fail(f"{key_name} is not an ML-DSA key", command("mhsm key show {}", key_name))
        # FIPS 204's mu, for pure signing with an empty context. The library's hasher needs cryptography 50.
        key_hash = hashlib.shake_256(public.public_bytes_raw()).digest(64)
        hasher = hashlib.shake_256(key_hash + b"\x00\x00")
        with file.open("rb") as stream:
            while part := stream.read(PAYLOAD_BYTES_MAX):
                hasher.update(part)
        return hasher.digest(64)
    if kind is None:
        return read_bounded(file, PAYLOAD_BYTES_MAX)
    with file.open("rb") as stream:
        return hashlib.file_digest(stream, kind.name).digest()


def _is_ecdsa(algorithm: str) -> bool:
    return algorithms.named(algorithm).scheme is algorithms.Scheme.ECDSA


def _to_der(signature: bytes) -> bytes:
    half = len(signature) // 2
    return encode_dss_signature(
        int.from_bytes(signature[:half], "big"), int.from_bytes(signature[half:], "big")
    )


def _component_bytes(algorithm: str) -> int:
    """Return the length in bytes of each component (r and s) of an ECDSA signature."""
    return (algorithms.CURVE_BITS[algorithms.named(algorithm).curve] + 7) // 8


def _check_raw(signature: bytes, algorithm: str) -> None:
    """Exit with a format error unless ``signature`` has the length of a raw ECDSA signature (r and s).

    Otherwise a signature in the wrong format would fail verification with exit code 6, which suggests
    tampering.
    """
    if len(signature) == 2 * _component_bytes(algorithm):
        return
    try:
        decode_dss_signature(signature)
    except ValueError:
        actual = f"{len(signature)} bytes"
    else:
        actual = "DER"
    wanted = f"an {algorithm} signature must be r || s, {2 * _component_bytes(algorithm)} bytes"
    fail(f"{wanted}, got {actual}", "give --der" if actual == "DER" else "")


def _from_der(signature: bytes, algorithm: str) -> bytes:
    width = _component_bytes(algorithm)
    try:
        r, s = decode_dss_signature(signature)
        return r.to_bytes(width, "big") + s.to_bytes(width, "big")
    except (ValueError, OverflowError):
        fail("the signature is not DER", "omit --der for r || s")


def _adds_zeros(algorithm: str) -> bool:
    return algorithms.named(algorithm).scheme is algorithms.Scheme.AES_CBC


@crypto.command()
@click.argument("name")
@_algorithm_option(KeyOperation.SIGN)
@click.option("--file", type=EXISTING_FILE, required=True, help="File to sign.")
@click.option("--output", type=NEW_FILE, required=True, help="File to create for the signature.")
@click.option(
    "--der",
    is_flag=True,
    help="Write an ECDSA signature in DER, which openssl needs, instead of raw r and s.",
)
@using_keys
def sign(
    name: str, algorithm: str, file: Path, output: Path, der: bool, vault: str, common: CommonOptions
) -> None:
    """Sign a file. The file is hashed locally and only the digest is sent."""
    refuse_existing(output)
    key_name = resource(name, vault)
    with common.connect() as pool:
        signature = pool.sign(key_name, algorithm, _digest(pool, key_name, algorithm, file))
    version = argument(signature.key_name, vault)
    write_new(output, _to_der(signature) if der and _is_ecdsa(algorithm) else signature, 0o644)
    common.report(
        {
            "signature_file": str(output),
            "key": signature.key_name,
            "algorithm": algorithm,
            "bytes": output.stat().st_size,
        },
        text=f"signed {file}: {output}",
        # Name the version that signed, because the key may be rotated before verification.
        next_steps=command(
            "mhsm crypto verify {} --algorithm {} --file {} --signature {} --der {}",
            version,
            algorithm,
            file,
            output,
            der,
        ),
    )


@crypto.command()
@click.argument("name")
@_algorithm_option(KeyOperation.VERIFY)
@click.option("--file", type=EXISTING_FILE, required=True, help="File that was signed.")
@click.option("--signature", type=EXISTING_FILE, required=True, help="File with the signature.")
@click.option("--der", is_flag=True, help="Read an ECDSA signature in DER instead of raw r and s.")
@using_keys
def verify(
    name: str, algorithm: str, file: Path, signature: Path, der: bool, vault: str, common: CommonOptions
) -> None:
    """Verify a file's signature; exit code 6 when it does not verify."""
    data = read_bounded(signature, PAYLOAD_BYTES_MAX)
    if _is_ecdsa(algorithm):
        if der:
            data = _from_der(data, algorithm)
        else:
            _check_raw(data, algorithm)
    key_name = resource(name, vault)
    with common.connect() as pool:
        pool.verify(key_name, algorithm, _digest(pool, key_name, algorithm, file), data)
    common.report({"valid": True}, text="the signature verifies")


@crypto.command()
@click.argument("name")
@_algorithm_option(KeyOperation.ENCRYPT)
@click.option("--file", type=EXISTING_FILE, required=True, help="File to encrypt; at most 64 KiB.")
@click.option("--output", type=NEW_FILE, required=True, help="JSON file to create for the ciphertext.")
@using_keys
def encrypt(name: str, algorithm: str, file: Path, output: Path, vault: str, common: CommonOptions) -> None:
    """Encrypt a small file. The output is a JSON file that mhsm crypto decrypt can read."""
    refuse_existing(output)
    plaintext = read_bounded(file, PAYLOAD_BYTES_MAX)
    with common.connect() as pool:
        key_name = pool.get_key(resource(name, vault)).name
        sealed = pool.encrypt(key_name, algorithm, plaintext)
    content = {
        "key": key_name,
        "algorithm": algorithm,
        "ciphertext": base64.b64encode(sealed.ciphertext).decode(),
        "initialization_vector": base64.b64encode(sealed.initialization_vector).decode(),
        "authentication_tag": base64.b64encode(sealed.authentication_tag).decode(),
    }
    write_new(output, json.dumps(content, indent=2).encode() + b"\n")
    common.report(
        {"output": str(output), "key": key_name},
        text=f"encrypted {file}: {output}",
        next_steps=command("mhsm crypto decrypt --file {} --output FILE", output)
        + (f"\n{_ZEROS}" if _adds_zeros(algorithm) and len(plaintext) % _BLOCK_BYTES else ""),
    )


@crypto.command()
@click.option("--file", type=EXISTING_FILE, required=True, help="File that mhsm crypto encrypt wrote.")
@click.option("--output", type=NEW_FILE, required=True, help="File to create for the plaintext.")
@as_application
def decrypt(file: Path, output: Path, common: CommonOptions) -> None:
    """Decrypt a file that mhsm crypto encrypt wrote."""
    refuse_existing(output)
    with fail_on_parse_error(file, "was not written by mhsm crypto encrypt", ""):
        content = read_value(file, 4 * PAYLOAD_BYTES_MAX)
        sealed = crypto_pb2.Ciphertext(
            ciphertext=decode_lenient(content["ciphertext"]),
            initialization_vector=decode_lenient(content["initialization_vector"]),
            authentication_tag=decode_lenient(content["authentication_tag"]),
        )
        name, algorithm = str(content["key"]), str(content["algorithm"])
    with common.connect() as pool:
        write_new(output, pool.decrypt(name, algorithm, sealed))
    common.report(
        {"output": str(output)},
        text=f"decrypted: {output}",
        next_steps=_ZEROS if _adds_zeros(algorithm) else "",
    )


@crypto.command()
@click.argument("name")
@_algorithm_option(KeyOperation.WRAP_KEY)
@click.option("--file", type=EXISTING_FILE, required=True, help="The raw key to wrap.")
@click.option("--output", type=NEW_FILE, required=True, help="File to create for the wrapped key.")
@using_keys
def wrap(name: str, algorithm: str, file: Path, output: Path, vault: str, common: CommonOptions) -> None:
    """Wrap (encrypt) the raw key material in a file with the key NAME."""
    refuse_existing(output)
    data = read_bounded(file, PAYLOAD_BYTES_MAX)
    with common.connect() as pool:
        wrapped = pool.wrap_key(resource(name, vault), algorithm, data)
    version = argument(wrapped.key_name, vault)
    write_new(output, wrapped)
    common.report(
        {"output": str(output), "key": wrapped.key_name},
        text=f"wrapped: {output}",
        next_steps=command(
            "mhsm crypto unwrap {} --algorithm {} --file {} --output FILE", version, algorithm, output
        ),
    )


@crypto.command()
@click.argument("name")
@_algorithm_option(KeyOperation.UNWRAP_KEY)
@click.option("--file", type=EXISTING_FILE, required=True, help="File with the wrapped key.")
@click.option("--output", type=NEW_FILE, required=True, help="File to create for the raw key.")
@using_keys
def unwrap(name: str, algorithm: str, file: Path, output: Path, vault: str, common: CommonOptions) -> None:
    """Unwrap (decrypt) the key material in a file with the key NAME."""
    refuse_existing(output)
    data = read_bounded(file, PAYLOAD_BYTES_MAX)
    with common.connect() as pool:
        write_new(output, pool.unwrap_key(resource(name, vault), algorithm, data))
    common.report(
        {"output": str(output)},
        text=f"unwrapped: {output}",
        next_steps=_UNCHECKED if algorithm == "RSA1_5" else "",
    )


@crypto.command()
@click.argument("count", type=click.IntRange(1, 128))
@click.option("--output", type=NEW_FILE, required=True, help="File to create.")
@as_application
def random(count: int, output: Path, common: CommonOptions) -> None:
    """Write random bytes from the pool to a file."""
    refuse_existing(output)
    with common.connect() as pool:
        write_new(output, pool.random_bytes(count))
    common.report({"output": str(output), "bytes": count}, text=str(output))
