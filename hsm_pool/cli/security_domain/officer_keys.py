"""Reads an officer's private key, and gets its passphrase from a file or the terminal."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import click
from cryptography.hazmat.primitives.asymmetric import rsa

from hsm_pool.cli.common.exit_codes import USAGE, Failure, fail
from hsm_pool.cli.common.home_paths import expand_home
from hsm_pool.cli.common.input_files import errors_for_file, read_bounded, read_undecoded_text
from hsm_pool.cli.common.prompts import has_terminal
from hsm_pool.cli.common.terminal import escape
from hsm_pool.errors import InvalidField
from hsm_pool.limits import CERTIFICATE_PASSWORD_LENGTH_MAX
from security_domain import officers, pem, saved_text
from security_domain.errors import UnreadableFile

TOKENS_UNSUPPORTED = (
    "PKCS #11 tokens and smart cards are not supported; an officer's key and certificate must be files"
)
"""It omits the URI, which may contain a PIN."""


def is_token_uri(value: object) -> bool:
    return str(value).strip().lower().startswith("pkcs11:")


class _OfficerFile(click.Path):
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if is_token_uri(value):
            self.fail(TOKENS_UNSUPPORTED, param, ctx)
        return super().convert(value, param, ctx)


OFFICER_FILE = _OfficerFile(exists=True, dir_okay=False, path_type=Path)
"""The type of an option that names an officer's key or certificate."""


class PasswordFiles:
    """The values of --password-file."""

    def __init__(self, arguments: tuple[str, ...] = ()) -> None:
        self.arguments = arguments
        self.files: dict[Path | None, Path] = {}
        """The password file of each key file. The entry None is for all other keys."""
        self._cache: dict[Path, bytes] = {}

    def passphrases(self, key_file: Path) -> list[bytes]:
        """Return the readings of the first line of the key's password file, or none if it has no file.

        OpenSSL takes a byte order mark and a carriage return as part of the passphrase; other tools do not.
        """
        file = self.files.get(key_file.resolve()) or self.files.get(None)
        if file is None:
            return []
        if file not in self._cache:  # a pipe can be read only once
            self._cache[file] = read_undecoded_text(file, CERTIFICATE_PASSWORD_LENGTH_MAX)
        with errors_for_file(file):
            lines = saved_text.decode(self._cache[file]).encode().splitlines()
        if not lines or not lines[0]:
            fail(f"{key_file} is encrypted, but the first line of {file} is empty")
        return list(dict.fromkeys([lines[0], self._cache[file].partition(b"\n")[0]]))


def _parse_password_files(
    _context: click.Context, _parameter: click.Parameter, arguments: tuple[str, ...]
) -> PasswordFiles:
    passwords = PasswordFiles(arguments)
    for argument in arguments:
        key_file = None
        file = expand_home(argument)
        key, separator, rest = argument.partition("=")
        key = expand_home(key)
        if separator and os.access(key, os.F_OK) and not os.access(file, os.F_OK):
            key_file = Path(key).resolve()
            file = expand_home(rest)
        if key_file in passwords.files:
            raise click.BadParameter("a key must have only one password file; give KEY=FILE for each key")
        if file != "-" and not os.access(file, os.R_OK):
            # The value is not shown, because it may be the passphrase itself.
            raise click.BadParameter("the value must be FILE or KEY=FILE, and these files must exist")
        passwords.files[key_file] = Path(file)
    return passwords


password_file_option = click.option(
    "--password-file",
    "passwords",
    multiple=True,
    metavar="[KEY=]FILE",
    callback=_parse_password_files,
    help="File whose first line is the passphrase of an officer's key; by default you are prompted. "
    "For several passphrases, repeat the option with each key's path as KEY.",
)


class _Encrypted(Exception):
    pass


class OfficerKey:
    """An officer's key file. It is read once, so it may be a pipe. Exits if the file holds no key.

    Attributes:
        unencrypted: The key, or None if it needs a passphrase.
    """

    def __init__(self, path: Path, passwords: PasswordFiles | None = None) -> None:
        self.path = path
        self._passwords = passwords or PasswordFiles()
        self._content = read_bounded(path, officers.FILE_BYTES_MAX)
        self.unencrypted: rsa.RSAPrivateKey | None = None

        def decline() -> bytes:
            raise _Encrypted

        with suppress(_Encrypted):
            self.unencrypted = self._parse(decline)

    def load(self, prompt: str = "passphrase") -> rsa.RSAPrivateKey:
        """Return the key, decrypting it if necessary."""
        if self.unencrypted:
            return self.unencrypted
        first, *others = self._passwords.passphrases(self.path) or [self._prompt(prompt)]
        try:
            return self._parse(lambda: first)
        except Failure:
            if others:
                with suppress(Failure, UnicodeDecodeError):
                    return self._parse(lambda: others[0])
            raise

    def _prompt(self, prompt: str) -> bytes:
        if not has_terminal():
            fail(
                f"{self.path} is encrypted, and there is no terminal to ask for its passphrase",
                "run the command at a terminal, or add --password-file FILE",
                USAGE,
            )
        return str(click.prompt(escape(prompt), hide_input=True, err=True)).encode()

    def _parse(self, ask: Callable[[], bytes]) -> rsa.RSAPrivateKey:
        with errors_for_file(self.path):
            if store := pem.pfx_of(self._content):
                return officers.load_private_key(_key_in_pkcs12(store, ask))
            return officers.load_private_key(self._content, ask)


def _key_in_pkcs12(store: bytes, ask: Callable[[], bytes]) -> bytes:
    from hsm_pool.partition.pki import pfx  # slow to import

    try:
        keys = pfx.load(store, "").keys
    except InvalidField as error:
        if error.metadata["field"] != "pwd":
            raise
        keys = pfx.load(store, ask().decode()).keys
    if len(keys) != 1:
        raise UnreadableFile(f"the PKCS #12 file must contain one private key, got {len(keys)}")
    return keys[0].reveal()
