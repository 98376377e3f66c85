"""Creates and reads PKCS #11 objects; runs with the server of a release and the current one."""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from hsm_pool.pkcs11 import encoding
from hsm_pool.pkcs11.constants import Attribute, Mechanism, ObjectClass
from tests.support.pkcs11_caller import P256, SPACE, TEXT, USER, WRITES, Caller, SocketCaller, found, sign

TOKENS = ("managed-hsm", "main")
LABEL = b"web server"
"""Not a valid key name, so the pool stores it in a tag."""
# Earlier releases name the class AskedMechanism.
_MECHANISM_CLASS = getattr(encoding, "AskedMechanism", None) or encoding.RequestedMechanism
GCM_WITHOUT_IV = _MECHANISM_CLASS(Mechanism.AES_GCM, (0, 128), (b"", b""))
_COMPARED = (Attribute.CLASS, Attribute.LABEL, Attribute.ID, Attribute.TOKEN)


@contextmanager
def server(data: Path) -> Iterator[Caller]:
    """Run ``mhsm pkcs11 serve``, and connect to it."""
    with tempfile.TemporaryDirectory() as directory:  # socket paths must be short
        socket = Path(directory, "socket")
        command = [sys.executable, "-P", "-m", "hsm_pool.cli", "pkcs11", "serve", "--json"]
        options = ["--socket", str(socket), "--data-dir", str(data)]
        with subprocess.Popen([*command, *options], stdout=subprocess.PIPE) as process:
            try:
                assert process.stdout
                json.loads(process.stdout.readline())
                call = SocketCaller(socket)
                with call.socket:
                    yield call
            finally:
                process.terminate()


def log_in(call: Caller, slot: int, pin: str) -> int:
    """Return a read-write session."""
    session: int = call("OpenSession", slot, WRITES)
    call("Login", session, USER, pin.encode())
    return session


def objects(call: Caller, session: int) -> list[str]:
    """Describe all objects of a token, in a stable order."""
    described = []
    for handle in found(call, session):
        attributes = call("GetAttributeValue", session, handle, _COMPARED)[0]
        if attributes[Attribute.CLASS] == ObjectClass.CERTIFICATE:
            attributes |= call("GetAttributeValue", session, handle, [Attribute.VALUE])[0]
        described.append(repr(sorted((int(kind), value) for kind, value in attributes.items())))
    return sorted(described)


def create(call: Caller, pin: str, certificate_der: bytes) -> dict[str, Any]:
    """Create a key pair and a certificate in each token, and an AES key in the Managed HSM's."""
    labels = {call("GetTokenInfo", slot)[0].decode().strip(): slot for slot in call("GetSlotList", 1, 100)}
    tokens: dict[str, Any] = {}
    for label in TOKENS:
        session = log_in(call, labels[label], pin)
        named = {Attribute.TOKEN: True, Attribute.LABEL: LABEL, Attribute.ID: b"\x01\x02"}
        public = {**named, Attribute.EC_PARAMS: P256}
        _, private = call("GenerateKeyPair", session, Mechanism.EC_KEY_PAIR_GEN, public, named)
        kind = {Attribute.CLASS: ObjectClass.CERTIFICATE, Attribute.CERTIFICATE_TYPE: 0}
        call("CreateObject", session, {**named, **kind, Attribute.VALUE: certificate_der})
        tokens[label] = {"slot": labels[label], "signature": sign(call, session, private).hex()}
        if label == "managed-hsm":
            template = {Attribute.TOKEN: True, Attribute.LABEL: b"token-aes", Attribute.VALUE_LEN: 32}
            call(
                "EncryptInit",
                session,
                GCM_WITHOUT_IV,
                call("GenerateKey", session, Mechanism.AES_KEY_GEN, template),
            )
            tokens[label]["ciphertext"] = call("Encrypt", session, TEXT, SPACE).hex()
        tokens[label]["objects"] = objects(call, session)
    return tokens
