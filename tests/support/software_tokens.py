"""Officers' machines with software tokens: SoftHSM, which needs raw RSA, and NSS, which has OAEP-SHA-256."""

from __future__ import annotations

import os
import secrets
import shlex
import shutil
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.support.card_readers import LIBRARIES

MHSM = f"{shlex.quote(sys.executable)} -m hsm_pool.cli"
SOFTHSM = "/usr/lib/softhsm/libsofthsm2.so"
_PROGRAMS = ("softhsm2-util", "certutil", "p11tool", "bwrap", "strace", "swtpm", "yubico-piv-tool")
_CHECK_KEY = """
import sys
from pkcs11 import Attribute, ObjectClass, lib

with lib(sys.argv[1]).get_token(token_label=sys.argv[2]).open(user_pin=input()) as session:
    key = session.get_key(ObjectClass.PRIVATE_KEY)
    assert key[Attribute.SENSITIVE] and not key[Attribute.EXTRACTABLE]
"""
NEEDS_TOKENS = [
    pytest.mark.full,
    pytest.mark.needs("tokens"),
    pytest.mark.skipif(
        not (find_spec("pkcs11") and all(map(shutil.which, _PROGRAMS))),
        reason="the software tokens are not installed (scripts/setup tokens)",
    ),
]


class OfficerMachine:
    """A directory with a token that generated a non-extractable key, and the certificate officer.crt.

    Commands have no network, and see none of the directory's siblings. The file "processes" records the
    arguments of every process that they start.
    """

    def __init__(self, directory: Path, implementation: str) -> None:
        self.directory = directory
        self.pin = secrets.token_hex(8)
        (directory / "token").mkdir(parents=True)
        (directory / "modules").mkdir()
        (directory / "softhsm2.conf").write_text(f"directories.tokendir = {directory}/token\n")
        module = SOFTHSM if implementation == "softhsm" else f"{LIBRARIES}/p11-kit-proxy.so"
        self.uri = f"pkcs11:token={directory.name}?module-path={module}"
        if implementation == "softhsm":
            self._create_softhsm(directory.name)
        else:
            self._create_nss(directory.name)
        self.run(shlex.join([sys.executable, "-c", _CHECK_KEY, module, directory.name]))

    def _create_softhsm(self, name: str) -> None:
        (self.directory / "modules/softhsm.module").write_text(f"module: {SOFTHSM}\n")
        self._prepare(f"""
            p11tool --initialize --label {name} pkcs11:model=SoftHSM%20v2
            p11tool --initialize-pin pkcs11:token={name}
            p11tool --login --generate-privkey rsa --bits 2048 --label officer --id 01 pkcs11:token={name}
            echo 'cn = {name}' >template
            certtool --generate-self-signed --template template --outfile officer.crt \
                --load-privkey 'pkcs11:token={name};object=officer'
        """)

    def _create_nss(self, name: str) -> None:
        # NSS takes its database's path as an argument of C_Initialize, which p11-kit's proxy supplies.
        (self.directory / "modules/nss.module").write_text(
            f"module: {LIBRARIES}/libsoftokn3.so\n"
            f"x-init-reserved: configdir='sql:{self.directory}/token' dbTokenDescription='{name}'\n"
        )
        self._prepare(f"""
            certutil -N -d token -f <(echo "$GNUTLS_PIN") -@ <(echo "$GNUTLS_PIN")
            certutil -S -d token -f <(echo "$GNUTLS_PIN") -z softhsm2.conf -x -t ,, -g 2048 -n officer \
                -s CN={name} --keyAttrFlags token,private,sensitive,unextractable
            certutil -L -d token -n officer -a >officer.crt
        """)

    def _prepare(self, script: str) -> str:
        return self.run(f"read -r GNUTLS_PIN; export GNUTLS_PIN GNUTLS_SO_PIN=$GNUTLS_PIN\n{script}")

    def run(self, script: str, code: int = 0) -> str:
        """Run a shell script with the PIN on its standard input, and return its output."""
        ended = self.execute(script)
        assert ended.returncode == code, ended.stdout
        return ended.stdout

    def execute(self, script: str, *, offline: bool = True) -> subprocess.CompletedProcess[str]:
        home = self.directory
        trace = ["strace", "-f", "--seccomp-bpf", "-e", "execve", "-s", "65536", "-A", "-o", "processes"]
        sandbox = [
            "bwrap",
            "--dev-bind",
            "/",
            "/",
            *(["--unshare-net"] if offline else []),
            "--tmpfs",
            home.parent,
            "--bind",
            home,
            home,
        ]
        sandbox += ["--bind", home / "modules", "/usr/share/p11-kit/modules", "--chdir", home]
        if Path("/etc/pkcs11").exists():
            sandbox += ["--tmpfs", "/etc/pkcs11"]
        ended = subprocess.run(
            [*sandbox, *trace, "bash", "-ec", script],
            input=f"{self.pin}\n",
            env={"PATH": os.environ["PATH"], "HOME": home, "TMPDIR": home, "SOFTHSM2_CONF": "softhsm2.conf"},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
            timeout=120,
            check=False,
        )
        assert self.pin not in ended.stdout
        return ended

    def use_key(self, command: str, code: int = 0) -> str:
        return self.run(
            f"{MHSM} security-domain {command} --officer-key '{self.uri}' --password-file -", code
        )
