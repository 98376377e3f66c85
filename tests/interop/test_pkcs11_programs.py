"""Unmodified third-party programs use the pool as a PKCS #11 token (G2, G8)."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.reserved_ports import reserved_ports
from tests.support.running_pool import RunningPool, mhsm, until

pytestmark = [
    pytest.mark.needs("pkcs11"),
    pytest.mark.pool,
    pytest.mark.slow,
    pytest.mark.shared_pool("clients"),
]

MISSING = "is not installed (scripts/setup pkcs11 brings it)"


@dataclass(frozen=True, slots=True)
class Workspace:
    """A directory, and the environment that ``mhsm pkcs11 setup`` gives to the programs run there."""

    directory: Path
    variables: dict[str, str]

    @property
    def module(self) -> str:
        return self.variables["PKCS11_MODULE_PATH"]

    @property
    def pin(self) -> str:
        return self.variables["PKCS11_PIN"]

    def run(self, *command: str, code: int = 0) -> str:
        """Run a program to completion; return its standard output."""
        if shutil.which(command[0]) is None:
            pytest.skip(f"{command[0]} {MISSING}")
        done = subprocess.run(
            command,
            cwd=self.directory,
            env=self.variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=250,
            check=False,
        )
        assert done.returncode == code, f"{' '.join(command)}\n{done.stdout}{done.stderr}"
        return done.stdout

    def tool(self, *arguments: str) -> str:
        """Run OpenSC's pkcs11-tool as the user of the token."""
        return self.run("pkcs11-tool", "--module", self.module, "--login", "--pin", self.pin, *arguments)

    def keytool(self, *arguments: str) -> str:
        """Run Java's keytool on the token as a key store."""
        provider = ("-providerClass", "sun.security.pkcs11.SunPKCS11")
        configuration = ("-providerArg", self.variables["PKCS11_JAVA_CONFIGURATION"])
        store = ("-keystore", "NONE", "-storetype", "PKCS11", "-storepass", self.pin)
        return self.run("keytool", *arguments, *store, *provider, *configuration)


@pytest.fixture(scope="module")
def variables(pool: RunningPool, tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, str]]:
    """The environment for client programs, while ``mhsm pkcs11 serve`` runs."""
    if not list(Path("/usr/lib").glob("*/pkcs11/p11-kit-client.so")):
        pytest.skip(f"p11-kit's client module {MISSING}")
    pool_options = ("--data-dir", str(pool.directory))
    setup = json.loads(mhsm("pkcs11", "setup", "--json", *pool_options).stdout)
    command = [sys.executable, "-m", "hsm_pool.cli", "pkcs11", "serve", "--json", *pool_options]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as server:
        assert server.stdout is not None
        assert json.loads(server.stdout.readline())["address"] == setup["P11_KIT_SERVER_ADDRESS"]
        yield {"PATH": os.environ["PATH"], "HOME": str(tmp_path_factory.mktemp("home")), **setup}
        server.terminate()
    assert server.returncode == 0


@pytest.fixture
def workspace(variables: dict[str, str], tmp_path: Path) -> Workspace:
    """An empty directory to run programs in."""
    return Workspace(tmp_path, variables)


def test_opensc(workspace: Workspace) -> None:
    """pkcs11-tool generates a key, signs and decrypts with it, adds a certificate and deletes both."""
    (workspace.directory / "text").write_text("text")
    workspace.tool("--keypairgen", "--key-type", "rsa:2048", "--label", "opensc", "--id", "07")
    workspace.tool("--read-object", "--type", "pubkey", "--id", "07", "--output-file", "public.der")
    workspace.tool("--sign", "-m", "SHA256-RSA-PKCS", "--id", "07", "-i", "text", "-o", "signature")
    public = ("-inkey", "public.der", "-keyform", "DER", "-pubin")
    workspace.run("openssl", "dgst", "-sha256", "-binary", "-out", "digest", "text")
    hashed = ("-in", "digest", "-sigfile", "signature", "-pkeyopt", "digest:sha256")
    workspace.run("openssl", "pkeyutl", "-verify", *public, *hashed)
    workspace.run("openssl", "pkeyutl", "-encrypt", *public, "-in", "text", "-out", "sealed")
    assert workspace.tool("--decrypt", "-m", "RSA-PKCS", "--id", "07", "-i", "sealed") == "text"

    workspace.run(
        "openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=a", "-out", "a.pem"
    )
    workspace.run("openssl", "x509", "-in", "a.pem", "-outform", "DER", "-out", "a.der")
    workspace.tool("--write-object", "a.der", "--type", "cert", "--id", "07", "--label", "opensc")
    assert "subject:    DN: CN=a" in workspace.tool("--list-objects", "--type", "cert")
    workspace.tool("--delete-object", "--type", "cert", "--id", "07")
    workspace.tool("--delete-object", "--type", "privkey", "--id", "07")
    workspace.tool("--delete-object", "--type", "pubkey", "--id", "07")
    assert "opensc" not in workspace.tool("--list-objects")


def test_opensc_writes_and_deletes_each_half_of_a_key_pair_separately(workspace: Workspace) -> None:
    workspace.run("openssl", "genrsa", "-out", "privkey", "2048")
    workspace.run("openssl", "pkey", "-in", "privkey", "-pubout", "-outform", "DER", "-out", "pubkey")
    for half in ("privkey", "pubkey"):
        workspace.tool("--write-object", half, "--type", half, "--id", "09", "--label", "halves")
    assert len(re.findall(r"label: +halves", workspace.tool("--list-objects", "--type", "pubkey"))) == 1
    for half in ("pubkey", "privkey"):
        workspace.tool("--delete-object", "--type", half, "--id", "09")
    assert "halves" not in workspace.tool("--list-objects")


def test_the_opensc_self_test_passes(workspace: Workspace) -> None:
    """The token passes ``pkcs11-tool --test``."""
    workspace.tool("--keypairgen", "--key-type", "rsa:2048", "--label", "tested", "--id", "08")
    assert "No errors" in workspace.tool("--test")


def test_gnutls(workspace: Workspace) -> None:
    """p11tool generates a key, signs with it and deletes it."""
    token = "pkcs11:token=managed-hsm"
    user = ("p11tool", "--provider", workspace.module, "--login", "--set-pin", workspace.pin, "--batch")
    generate = ("--generate-privkey", "ecdsa", "--curve", "secp256r1", "--label", "gnutls")
    workspace.run(*user, *generate, "--outfile", "public.pem", token)
    workspace.run(*user, "--test-sign", f"{token};object=gnutls;type=private")
    assert "object=gnutls;type=private" in workspace.run(*user, "--list-all", token)
    workspace.run(*user, "--delete", f"{token};object=gnutls")
    workspace.run(*user, "--list-all", f"{token};object=gnutls", code=2)  # it finds none


def test_a_key_generated_by_keytool_persists_across_runs(workspace: Workspace) -> None:
    """A key that keytool generates as a session object outlives that process, and can sign a CSR."""
    named = ("-alias", "java", "-dname", "CN=java")
    workspace.keytool("-genkeypair", *named, "-keyalg", "EC", "-groupname", "secp256r1")
    assert "java, PrivateKeyEntry" in workspace.keytool("-list")
    workspace.keytool("-certreq", "-alias", "java", "-file", "request.pem")
    subject = workspace.run("openssl", "req", "-in", "request.pem", "-verify", "-noout", "-subject")
    assert re.search("CN ?= ?java", subject)
    workspace.keytool("-delete", "-alias", "java")
    assert "java, " not in workspace.keytool("-list")


def test_openssh(workspace: Workspace) -> None:
    """ssh-keygen lists the keys, and signs the certificate of a user with one of them."""
    workspace.tool("--keypairgen", "--key-type", "EC:prime256v1", "--label", "authority")
    asks = workspace.directory / "asks"
    asks.write_text('#!/bin/sh\necho "$PKCS11_PIN"\n')
    asks.chmod(0o700)
    workspace = Workspace(
        workspace.directory, workspace.variables | {"SSH_ASKPASS": str(asks), "SSH_ASKPASS_REQUIRE": "force"}
    )
    keys = workspace.run("ssh-keygen", "-D", workspace.module).splitlines()
    (authority,) = (key for key in keys if key.endswith(" authority"))
    (workspace.directory / "authority.pub").write_text(authority)
    workspace.run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", "user")
    signing = ("-s", "authority.pub", "-D", workspace.module)
    workspace.run("ssh-keygen", *signing, "-I", "somebody", "-n", "somebody", "user.pub")
    assert "ecdsa-sha2-nistp256" in workspace.run("ssh-keygen", "-L", "-f", "user-cert.pub")


def test_python(workspace: Workspace, pool: RunningPool) -> None:
    """A session key signs, and is removed from the pool when its user logs out."""
    pytest.importorskip("pkcs11", reason=f"python-pkcs11 {MISSING}")
    program = """
import os, pkcs11
token = pkcs11.lib(os.environ["PKCS11_MODULE_PATH"]).get_token(token_label="managed-hsm")
with token.open(rw=True, user_pin=os.environ["PKCS11_PIN"]) as session:
    public, private = session.generate_keypair(pkcs11.KeyType.RSA, 2048, label="passing")
    assert public.verify(b"text", private.sign(b"text"))
    assert private.decrypt(public.encrypt(b"text")) == b"text"
    secret = session.generate_key(pkcs11.KeyType.AES, 256, label="lasting", store=True)
    ways = {"mechanism": pkcs11.Mechanism.AES_ECB}
    assert secret.decrypt(secret.encrypt(bytes(32), **ways), **ways) == bytes(32)
"""
    workspace.run(sys.executable, "-c", program)
    with pool.client() as user:
        names = {key.name.split("/")[1] for key in user.list_keys()}
    assert "lasting" in names
    assert "passing" not in names


@pytest.mark.full
def test_no_handshake_fails_while_partitions_are_killed(workspace: Workspace, pool: RunningPool) -> None:
    """A TLS server signs with a key in the pool; its clients do not notice killed partitions."""
    workspace.tool("--keypairgen", "--key-type", "EC:prime256v1", "--label", "web")
    key = f"pkcs11:token=managed-hsm;object=web;type=private;pin-value={workspace.pin}"
    engine = ("-engine", "pkcs11", "-keyform", "engine", "-key", key)
    named = ("-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost")
    workspace.run("openssl", "req", "-new", "-x509", *engine, *named, "-out", "web.pem")
    (port,) = reserved_ports(1)
    serving = ("openssl", "s_server", *engine, "-cert", "web.pem", "-accept", f"127.0.0.1:{port}", "-www")
    trusting = ssl.create_default_context(cafile=str(workspace.directory / "web.pem"))

    def fetch() -> bytes:
        with (
            socket.create_connection(("127.0.0.1", port), 60) as plain,
            trusting.wrap_socket(plain, server_hostname="localhost") as connection,
        ):
            connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
            return connection.recv(15)

    failures: list[OSError] = []
    count = 0
    over = threading.Event()

    def fetch_on() -> None:
        nonlocal count
        while not over.is_set():
            try:
                assert fetch() == b"HTTP/1.0 200 ok"
            except OSError as error:
                failures.append(error)
            count += 1

    with subprocess.Popen(
        serving,
        cwd=workspace.directory,
        env=workspace.variables,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
    ) as server:
        try:
            until(lambda: _listens(port), 60, "openssl listens")
            client = threading.Thread(target=fetch_on)
            client.start()
            for step in range(9):
                before = count
                assert pool.send_signal(step % 3, "partition", signal.SIGKILL)
                until(lambda before=before: count > before + 10, 120, "more handshakes")
                pool.await_states(["SERVING"] * 3, 200)
            over.set()
            client.join()
        finally:
            over.set()
            server.terminate()
    assert not failures, f"{len(failures)} of {count} handshakes failed: {failures[0]!r}"


def _listens(port: int) -> bool:
    with socket.socket() as tried:
        return tried.connect_ex(("127.0.0.1", port)) == 0
