"""Finds an officer's key in a file or on a token, and gets its passphrase or PIN."""

from __future__ import annotations

import functools
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from cryptography.hazmat.primitives.asymmetric import rsa

from hsm_pool.cli.common.exit_codes import USAGE, Failure, fail
from hsm_pool.cli.common.file_kinds import FileKind, reject_other_kind
from hsm_pool.cli.common.home_paths import expand_home
from hsm_pool.cli.common.input_files import errors_for_file, read_bounded, read_undecoded_text
from hsm_pool.cli.common.prompts import has_terminal
from hsm_pool.cli.common.terminal import echo, escape, warn
from hsm_pool.cli.security_domain import token_uri
from hsm_pool.cli.security_domain.token_uri import TokenUri, is_token_uri
from hsm_pool.errors import InvalidField
from hsm_pool.limits import CERTIFICATE_PASSWORD_LENGTH_MAX
from security_domain import officers, pem, saved_text
from security_domain.errors import TokenMissing, UnreadableFile, WrongPin
from security_domain.private_key import PrivateKey
from security_domain.secret import Secret

if TYPE_CHECKING:
    from hsm_pool.cli.security_domain.token_keys import Token

KeyLocation = Path | TokenUri
_INSERTION_PROMPTS_MAX = 10


def _parse_uri(text: str) -> TokenUri:
    try:
        return token_uri.parse(text)
    except ValueError as error:
        raise click.BadParameter(str(error)) from None


class _KeyLocation(click.Path):
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if is_token_uri(value):
            return _parse_uri(str(value))
        return super().convert(value, param, ctx)


class _OfficerFile(click.Path):
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if is_token_uri(value):
            # The URI is not shown, because it may contain a PIN.
            self.fail("an officer's certificate must be a file; export it from the token", param, ctx)
        return super().convert(value, param, ctx)


OFFICER_FILE = _OfficerFile(exists=True, dir_okay=False, path_type=Path)
"""The type of an option that names an officer's certificate."""
OFFICER_KEY = _KeyLocation(exists=True, dir_okay=False, path_type=Path)
OFFICER_KEY_HELP = "The officer's private key: a PEM, DER, OpenSSH or PKCS #12 file, or a PKCS #11 URI."


class PasswordFiles:
    """The values of --password-file."""

    def __init__(self, arguments: tuple[str, ...] = ()) -> None:
        self.arguments = arguments
        self.files: dict[KeyLocation | None, Path] = {}
        """The password file of each key. The entry None is for all other key files."""
        self._cache: dict[Path, bytes] = {}

    def passphrases(self, key_file: Path) -> list[bytes]:
        """Return the readings of the first line of the key's password file, or none if it has no file.

        OpenSSL takes a byte order mark and a carriage return as part of the passphrase; other tools do not.
        """
        file = self.files.get(key_file.resolve()) or self.files.get(None)
        if file is None:
            return []
        line = self._first_line(file, f"{key_file} is encrypted")
        return list(dict.fromkeys([line, self._cache[file].partition(b"\n")[0]]))

    def pin(self, uri: TokenUri, *, only_key: bool) -> bytes | None:
        """Return the token's PIN, or None if no file is certainly meant for this token.

        Unlike a passphrase, a PIN has one reading, because every wrong one counts towards locking the token.
        """
        file = self.files.get(uri)
        if file is None and only_key and len(self.files) == 1:
            file = self.files.get(None)
        if file is None:
            return None
        if not uri.names_token:
            fail(
                "with --password-file, the URI must have token or serial, so no other token gets the PIN",
                "",
                USAGE,
            )
        return self._first_line(file, "the token needs a PIN")

    def _first_line(self, file: Path, reason: str) -> bytes:
        if file not in self._cache:  # a pipe can be read only once
            self._cache[file] = read_undecoded_text(file, CERTIFICATE_PASSWORD_LENGTH_MAX)
        with errors_for_file(file):
            lines = saved_text.decode(self._cache[file]).encode().splitlines()
        if not lines or not lines[0]:
            fail(f"{reason}, but the first line of {file} is empty")
        return lines[0]


def _parse_password_files(
    _context: click.Context, _parameter: click.Parameter, arguments: tuple[str, ...]
) -> PasswordFiles:
    passwords = PasswordFiles(arguments)
    for argument in arguments:
        location: KeyLocation | None = None
        file = expand_home(argument)
        key, separator, rest = argument.partition("=")
        key = expand_home(key)
        if is_token_uri(argument):
            key, _, rest = argument.rpartition("=")
            location = _parse_uri(key)
            file = expand_home(rest)
        elif separator and os.access(key, os.F_OK) and not os.access(file, os.F_OK):
            location = Path(key).resolve()
            file = expand_home(rest)
        if location in passwords.files:
            raise click.BadParameter("a key must have only one password file; give KEY=FILE for each key")
        if file != "-" and not os.access(file, os.R_OK):
            # The value is not shown, because it may be the passphrase itself.
            raise click.BadParameter("the value must be FILE or KEY=FILE, and these files must exist")
        passwords.files[location] = Path(file)
    return passwords


password_file_option = click.option(
    "--password-file",
    "passwords",
    multiple=True,
    metavar="[KEY=]FILE",
    callback=_parse_password_files,
    help="File whose first line is the passphrase or PIN of an officer's key; by default you are prompted. "
    "For several keys, repeat the option with each key's path or URI as KEY.",
)


def find_key(
    location: KeyLocation, passwords: PasswordFiles, *, only_key: bool = True
) -> KeyFile | KeyOnToken:
    """Find a key without asking for its secret. ``only_key`` is false if the command uses other keys too."""
    if isinstance(location, TokenUri):
        return KeyOnToken(location, passwords, only_key=only_key)
    return KeyFile(location, passwords, "passphrase" if only_key else f"passphrase of {location}")


class KeyOnToken:
    """An officer's key on a PKCS #11 token. At a terminal, the officer is asked to insert a missing token."""

    unencrypted = None

    def __init__(self, uri: TokenUri, passwords: PasswordFiles, *, only_key: bool) -> None:
        try:
            from hsm_pool.cli.security_domain.token_keys import Token
        except ModuleNotFoundError:
            fail(
                "a key on a PKCS #11 token needs the package python-pkcs11",
                "install mhsm with its extra [pkcs11]; in a checkout, run scripts/setup pkcs11-library",
            )
        self.uri = uri
        self._find = functools.partial(Token, uri)
        self._passwords = passwords
        self._only_key = only_key
        # With one key and a PIN file, the caller may be a script that expects an error.
        self._can_wait = sys.stdin.isatty() and not (only_key and passwords.files)
        self._token: Token | None = None
        if only_key or not self._can_wait:  # otherwise, another officer may need the reader first
            self.await_token("the token")

    def await_token(self, description: str, is_wrong: Callable[[Token], bool] = lambda _: False) -> Token:
        """Return the token. If the command can prompt, ask for it while it is missing or ``is_wrong``."""
        if not self._can_wait:
            self._token = self._token or self._find()
            return self._token
        for prompts_left in reversed(range(_INSERTION_PROMPTS_MAX + 1)):
            try:
                self._token = self._find()
            except TokenMissing as error:
                echo(str(error), *error.remedy.splitlines(), err=True)
            else:
                if not is_wrong(self._token):
                    return self._token
                echo(f"{self._token.name} belongs to an earlier officer", err=True)
            if prompts_left:
                # The input is hidden, because an officer may type the PIN too early.
                prompt = f"insert {description} and press Enter, or Ctrl-C to stop"
                click.prompt(escape(prompt), default="", show_default=False, hide_input=True, err=True)
        fail(f"{description} was not inserted")

    def load(self) -> PrivateKey:
        """Return the key. The token stays logged in until the command ends."""
        return click.get_current_context().with_resource(self.opened())

    @contextmanager
    def opened(self) -> Iterator[PrivateKey]:
        token = self._token or self.await_token("the token")
        saved = self._passwords.pin(token.uri, only_key=self._only_key) if token.needs_pin else None
        pin = Secret(self._confirm_pin(token, saved)) if token.needs_pin else None
        with ExitStack() as stack:
            try:
                key = stack.enter_context(token.open_key(pin))
            except WrongPin as error:
                if saved and saved.decode() != saved.decode().strip():
                    fail(
                        f"{error}; the PIN in the file has white space around it",
                        f"remove the white space, unless it is part of the PIN\n{error.remedy}",
                    )
                raise
            yield key

    def _confirm_pin(self, token: Token, pin: bytes | None) -> bytes:
        """Return the PIN from a file if it is safe to send, or ask for one if there is no file."""
        if token.is_final_try:
            warning = f"one more wrong PIN locks {token.name}"
            if pin:
                fail(f"{warning}; the PIN was not sent", "omit --password-file, and type the PIN")
            warn(warning)
        elif token.had_wrong_pin:
            warn(f"the last PIN that {token.name} received was wrong")
        if pin:
            return pin
        if not has_terminal():
            fail(
                f"{token.name} needs a PIN, and there is no terminal to ask for it",
                "run the command at a terminal, or add --password-file URI=FILE",
                USAGE,
            )
        return _ask(f"PIN of {token.name}")


def _ask(prompt: str) -> bytes:
    return str(click.prompt(escape(prompt), hide_input=True, err=True)).encode()


class _Encrypted(Exception):
    pass


class KeyFile:
    """An officer's key file. It is read once, so it may be a pipe. Exits if the file holds no key.

    Attributes:
        unencrypted: The key, or None if it needs a passphrase.
    """

    def __init__(
        self, path: Path, passwords: PasswordFiles | None = None, prompt: str = "passphrase"
    ) -> None:
        self._prompt = prompt
        self.path = path
        self._passwords = passwords or PasswordFiles()
        reject_other_kind(path, FileKind.PEM)
        self._content = read_bounded(path, officers.FILE_BYTES_MAX)
        self.unencrypted: rsa.RSAPrivateKey | None = None

        def decline() -> bytes:
            raise _Encrypted

        with suppress(_Encrypted):
            self.unencrypted = self._parse(decline)

    def load(self) -> rsa.RSAPrivateKey:
        """Return the key, decrypting it if necessary."""
        if self.unencrypted:
            return self.unencrypted
        first, *others = self._passwords.passphrases(self.path) or [self._ask_passphrase()]
        try:
            return self._parse(lambda: first)
        except Failure:
            if others:
                with suppress(Failure, UnicodeDecodeError):
                    return self._parse(lambda: others[0])
            raise

    def _ask_passphrase(self) -> bytes:
        if not has_terminal():
            fail(
                f"{self.path} is encrypted, and there is no terminal to ask for its passphrase",
                "run the command at a terminal, or add --password-file FILE",
                USAGE,
            )
        return _ask(self._prompt)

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
