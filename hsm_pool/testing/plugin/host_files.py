"""Reads seeds, their files and trusted CAs for a server in a container."""

import errno
import os
import re
import shutil
import ssl
import stat
import subprocess
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

_BICEP_COMMANDS: Final = {".bicep": "build", ".bicepparam": "build-params"}
_BICEP_SECONDS: Final = 300
_CERTIFICATE: Final = re.compile(rb"-----BEGIN [\w ]*CERTIFICATE-----[^-]*-----END [\w ]*CERTIFICATE-----")
_JAVA_OPTION: Final = re.compile(r"""(?:"[^"]*"|'[^']*'|\S)+""")


def read(
    name: str, size: int, seed_file: str = "", is_template: bool = False
) -> tuple[bytes, dict[str, str]]:
    """Return a file's first bytes, and for a template the variables that its azd placeholders name."""
    path = Path(seed_file).parent / name
    if not stat.S_ISREG(path.stat().st_mode):  # opening a pipe would block
        raise OSError(errno.EINVAL, "not a regular file")
    with path.open("rb") as stream:
        content = stream.read(size)
    if not is_template:
        return content, {}
    if (action := _BICEP_COMMANDS.get(path.suffix.lower())) and not content.startswith(b"{"):
        content = _compile(action, path)[:size]
    names = re.findall(r"\$\{(\w+)", content.replace(b"\0", b"").decode("latin-1"))  # it may be UTF-16
    return content, {name: os.environ[name] for name in names if name in os.environ}


def read_trust(variables: Mapping[str, str]) -> dict[str, bytes]:
    """Return the certificates or the Java trust store that each trust variable names."""
    names = ("SSL_CERT_DIR", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "NODE_EXTRA_CA_CERTS")
    files = {name: _read_certificates(variables.get(name, "")) for name in names}
    # The server adds SSL_CERT_DIR to every bundle, whereas SSL_CERT_FILE would replace the image's CAs.
    files["SSL_CERT_DIR"] += _read_certificates(ssl.get_default_verify_paths().cafile or "")
    for name in ("JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS", "_JAVA_OPTIONS"):
        for option in _JAVA_OPTION.findall(variables.get(name, "")):
            key, _, path = (part.strip("\"'") for part in option.partition("="))
            if key == "-Djavax.net.ssl.trustStore":
                files[name] = _read_if_present(Path(path))
    return {name: content for name, content in files.items() if content}


def _read_certificates(paths: str) -> bytes:
    """Return the certificates in files or hashed directories, without any private keys."""
    named = map(Path, filter(None, paths.split(os.pathsep)))
    files = [file for path in named for file in (path, *path.glob("????????.[0-9]"))]
    return b"".join(block + b"\n" for file in files for block in _CERTIFICATE.findall(_read_if_present(file)))


def _read_if_present(path: Path) -> bytes:
    with suppress(OSError):
        if path.is_file():
            return path.read_bytes()
    return b""


def _compile(action: str, path: Path) -> bytes:
    """Run this machine's bicep. Its messages are left out, because they can quote a parameter's value."""
    if program := shutil.which("bicep"):
        command = [program, action, str(path.absolute()), "--stdout", "--no-restore"]
        ended = subprocess.run(command, capture_output=True, timeout=_BICEP_SECONDS, check=False)
        if ended.returncode == 0:
            return ended.stdout.lstrip()
    raise OSError(errno.EINVAL, f'bicep is not on the PATH, or failed; try "bicep {action} {path}"')
