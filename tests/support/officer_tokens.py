"""One interface to an officer's token behind each real PKCS #11 module."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from importlib.util import find_spec
from pathlib import Path
from unittest import mock

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from security_domain.officers import certificate_der
from tests.support import forked_cli
from tests.support.card_readers import LIBRARIES, OPENSC, YKCS11, Readers
from tests.support.piv_card import PIN, PivCard
from tests.support.running_pool import TestOfficer, make_officers, until
from tests.support.software_tokens import MHSM, OfficerMachine

TPM = f"{LIBRARIES}/pkcs11/libtpm2_pkcs11.so"
CARD_MODULES = {"opensc": OPENSC, "ykcs11": YKCS11}
KEY_IDS = {"9a": 1, "9c": 2, "9d": 3, "9e": 4, "82": 5}
"""The ID that both modules give the key in each PIV slot."""
CARDS_ARE_INSTALLED = pytest.mark.skipif(
    not (find_spec("pkcs11") and shutil.which("opensc-tool") and Path("/etc/reader.conf.d/vpcd").exists()),
    reason="the virtual card reader is not installed (scripts/setup cards)",
)
_TPM_KEY_COMMAND = re.compile(r"SWTPM_IO_Read.*\n 80 02 .. .. .. .. 00 00 01 (59|5D)")
"""TPM2_RSA_Decrypt or TPM2_Sign in swtpm's log (TPM 2.0 Library, part 2, TPM_CC)."""


@dataclass(frozen=True)
class Result:
    code: int
    output: str
    operations: int | None
    """The private-key operations that the device counted, or None for a software token."""


@dataclass(frozen=True)
class OfficerToken:
    uri: str
    certificate_der: bytes
    pin: str
    directory: Path
    """The working directory of commands."""
    execute: Callable[[list[str]], subprocess.CompletedProcess[str]]
    count_operations: Callable[[], int] | None = None
    variables: dict[str, str] = field(default_factory=dict)
    """What other programs need to reach a TPM."""

    def mhsm(self, command: str, *, pin: str | None = None) -> Result:
        """Run a command in which KEY stands for the URI, with a PIN file."""
        (self.directory / "pin").write_text(f"{pin or self.pin}\n")
        arguments = [self.uri if word == "KEY" else word for word in shlex.split(command)]
        before = self.count_operations() if self.count_operations else 0
        ended = self.execute([*arguments, f"--password-file={self.uri}=pin"])
        output = ended.stdout + (ended.stderr or "")
        assert self.pin not in output
        return Result(ended.returncode, output, self.count_operations and self.count_operations() - before)


def _forked(directory: Path, variables: dict[str, str]) -> Callable[[list[str]], subprocess.CompletedProcess]:
    def execute(arguments: list[str]) -> subprocess.CompletedProcess[str]:
        with mock.patch.dict(os.environ, variables):
            return forked_cli.run(arguments, directory)

    return execute


def shell(script: str, directory: Path, variables: dict[str, str]) -> str:
    ended = subprocess.run(
        ["bash", "-ec", script],
        cwd=directory,
        env=os.environ | variables,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        start_new_session=True,
        timeout=120,
        check=False,
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


def card_uri(module: str, card: PivCard, slot: str) -> str:
    serial = f"{card.serial:016x}" if module == "opensc" else card.serial
    return f"pkcs11:serial={serial};id=%{KEY_IDS[slot]:02x}?module-path={CARD_MODULES[module]}"


def card_token(
    directory: Path, readers: Readers, module: str, slot: str, officer: TestOfficer
) -> tuple[OfficerToken, PivCard]:
    """Insert a new card that has the officer's key."""
    card = readers.insert(PivCard(1001).store(slot, officer.key, officer.certificate_der))
    execute = _forked(directory, readers.variables)
    uri = card_uri(module, card, slot)
    return OfficerToken(uri, officer.certificate_der, PIN, directory, execute, lambda: card.operations), card


def software_token(directory: Path, implementation: str) -> OfficerToken:
    machine = OfficerMachine(directory / "officer", implementation)
    return OfficerToken(
        machine.uri,
        certificate_der((machine.directory / "officer.crt").read_bytes()),
        machine.pin,
        machine.directory,
        lambda arguments: machine.execute(f"{MHSM} {shlex.join(arguments)}", offline=False),
    )


@contextmanager
def tpm_token(directory: Path, key_options: str = "") -> Iterator[OfficerToken]:
    """Start swtpm and generate a key with these options of pkcs11-tool. The URI is from p11tool."""
    # Pytest's directories can be too long for a socket's path.
    with tempfile.TemporaryDirectory(prefix="swtpm-") as state:
        command = (
            f"setpriv --pdeathsig=KILL swtpm socket --tpm2 --tpmstate dir={state} "
            f"--server type=unixio,path={state}/tpm --ctrl type=unixio,path={state}/tpm.ctrl "
            f"--flags not-need-init,startup-clear --log file={state}/log,level=20"
        )
        tcti = f"swtpm:path={state}/tpm"
        variables = {"TPM2_PKCS11_TCTI": tcti, "TPM2TOOLS_TCTI": tcti, "TPM2_PKCS11_STORE": state}
        variables |= {"TPM2_PKCS11_BACKEND": "esysdb", "GNUTLS_PIN": PIN}
        run = _forked(directory, variables)

        def execute(arguments: list[str]) -> subprocess.CompletedProcess[str]:
            # This is the work of the kernel's resource manager: the TPM holds only three objects.
            shell("tpm2_flushcontext --transient-object", directory, variables)
            return run(arguments)

        with subprocess.Popen(command.split()) as process:
            try:
                until(lambda: Path(state, "tpm").exists() and Path(state, "tpm.ctrl").exists(), 30, "swtpm")
                script = f"""
                    tool() {{ pkcs11-tool --module {TPM} "$@" >&2; tpm2_flushcontext --transient-object; }}
                    tool --init-token --label tpm --so-pin 0000
                    tool --token-label tpm --init-pin --login --so-pin 0000 --pin {PIN}
                    tool --token-label tpm --login --pin {PIN} --keypairgen --key-type rsa:2048 \
                        --label officer --id 7331 --usage-sign --usage-decrypt {key_options}
                    tool --token-label tpm --read-object --type pubkey --id 7331 --output-file public.der
                    p11tool --provider {TPM} --login --list-privkeys --only-urls pkcs11:token=tpm
                """
                uri = shell(script, directory, variables).strip()
                yield OfficerToken(
                    f"{uri}?module-path={TPM}",
                    _certify((directory / "public.der").read_bytes()),
                    PIN,
                    directory,
                    execute,
                    lambda: len(_TPM_KEY_COMMAND.findall(Path(state, "log").read_text())),
                    variables,
                )
            finally:
                process.kill()


def _certify(public_key_der: bytes) -> bytes:
    (issuer,) = make_officers(1)
    model = x509.load_der_x509_certificate(issuer.certificate_der)
    builder = x509.CertificateBuilder(
        model.issuer,
        model.subject,
        serialization.load_der_public_key(public_key_der),
        x509.random_serial_number(),
        model.not_valid_before_utc.replace(tzinfo=None),
        model.not_valid_after_utc.replace(tzinfo=None),
    )
    return builder.sign(issuer.key, hashes.SHA256()).public_bytes(serialization.Encoding.DER)
