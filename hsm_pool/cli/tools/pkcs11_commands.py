"""mhsm pkcs11: expose the pool as PKCS #11 tokens."""

from __future__ import annotations

import errno
import os
import shlex
import signal
import sys
from pathlib import Path
from typing import Final, NoReturn

import click

from hsm_pool.cli.common.exit_codes import Failure, fail
from hsm_pool.cli.common.files import write_new
from hsm_pool.cli.common.lazy import LazyGroup
from hsm_pool.cli.common.options import data_directory_option, directory_options
from hsm_pool.cli.common.output import report
from hsm_pool.cli.common.runner import typed_errors
from hsm_pool.cli.common.terminal import warn
from hsm_pool.client.command_lines import quote
from hsm_pool.client.connection import Connection, NoClient, load_running
from hsm_pool.common.process import interpreter

_MODULE: Final = "pkcs11/p11-kit-client.so"
_LIBRARY_DIRECTORIES: Final = ("/usr/lib/*", "/usr/lib64", "/usr/lib", "/usr/local/lib", "/opt/homebrew/lib")
_SOCKET_PATH_BYTES_MAX: Final = 107
_START_SECONDS: Final = 5.0
"""How long to wait for a server that is still starting."""
_socket_option = click.option(
    "--socket",
    "path",
    type=click.Path(path_type=Path),
    help="Unix socket that programs connect to; by default in the data directory.",
)
_public_client_option = click.option(
    "--public-client",
    metavar="CLIENT",
    help="Let programs list public keys and certificates before login. "
    "The reads use CLIENT's roles and are audited under its name.",
)


def _module_file() -> str:
    """Return the path of p11-kit's module file: in the user's configuration, or below /etc for root."""
    own = "/etc" if os.geteuid() == 0 else os.environ.get("XDG_CONFIG_HOME") or "~/.config"
    return f"{own}/pkcs11/modules/managed-hsm.module"


@click.group("pkcs11", cls=LazyGroup, sections={"Commands": ["setup pin serve stdio"]})
def pkcs11_group() -> None:
    """Expose the pool as PKCS #11 tokens, through p11-kit's client module."""


@pkcs11_group.command("serve")
@_socket_option
@_public_client_option
@directory_options
def serve(path: Path | None, public_client: str | None, data_dir: Path, as_json: bool) -> None:
    """Run the PKCS #11 server until stopped. The Managed HSM and each vault appear as separate tokens."""
    from hsm_pool.pkcs11.server import Server
    from hsm_pool.pkcs11.tokens import Tokens

    connection = load_running(data_dir)
    location = _socket(connection, path)
    if len(bytes(location)) > _SOCKET_PATH_BYTES_MAX:
        fail(
            f"{location}: a socket's path must be at most {_SOCKET_PATH_BYTES_MAX} bytes",
            "give a shorter one as --socket, to this command and to mhsm pkcs11 setup",
        )
    tokens = Tokens(connection, _optional_client(connection, public_client))
    try:
        server = Server(tokens, location)
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            fail(
                f"a server is already listening at {location}",
                "mhsm pkcs11 setup\n--socket selects another path",
            )
        raise
    signal.signal(signal.SIGTERM, _exit)
    tokens.start_orphan_cleanup()
    report(
        {"address": _address(location)},
        as_json=as_json,
        text=f"serving at {location}, until Ctrl-C",
        next_steps="mhsm pkcs11 setup",
    )
    sys.stdout.flush()
    try:
        server.serve()
    except KeyboardInterrupt:
        return
    finally:
        server.close()


@pkcs11_group.command("stdio")
@_public_client_option
@data_directory_option
@typed_errors
def stdio(public_client: str | None, data_dir: Path) -> None:
    """Serve PKCS #11 to one program over standard input and output.

    p11-kit runs this command itself, as configured by mhsm pkcs11 setup --module-file.
    """
    from hsm_pool.pkcs11.server import Connection as Served
    from hsm_pool.pkcs11.server import Stream
    from hsm_pool.pkcs11.tokens import Tokens

    if sys.stdin.isatty():
        fail("this command must be started by p11-kit", "mhsm pkcs11 setup")
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is meant for the program, which may go on
    connection = load_running(data_dir)
    tokens = Tokens(connection, _optional_client(connection, public_client))
    tokens.start_orphan_cleanup()
    Served(Stream(0, 1), tokens).serve()


@pkcs11_group.command("pin")
@click.argument("client", default="application")
@directory_options
def pin(client: str, data_dir: Path, as_json: bool) -> None:
    """Print CLIENT's PKCS #11 PIN, creating it if necessary.

    A program that logs in with this PIN has CLIENT's roles.
    """
    from hsm_pool.pkcs11 import pins

    connection = load_running(data_dir)
    home, client = Path(connection.data_directory), _client(connection, client)
    found = pins.ensure(home, client).reveal().decode()
    report({"client": client, "pin": found}, as_json=as_json, text=found)


@pkcs11_group.command("setup", short_help="Print environment variables for PKCS #11 programs.")
@_socket_option
@click.option(
    "--module-file",
    type=click.Path(path_type=Path),
    is_flag=False,
    flag_value=_module_file(),
    help="Also write a p11-kit module file. Without PATH it goes to your p11-kit directory or, for root, "
    "the system-wide one.",
)
@_public_client_option
@directory_options
def setup(
    path: Path | None, module_file: Path | None, public_client: str | None, data_dir: Path, as_json: bool
) -> None:
    """Print environment variables for PKCS #11 programs: eval "$(mhsm pkcs11 setup)".

    By default, the tokens are available only while mhsm pkcs11 serve is running. If that server is still
    starting, this command waits for it.

    If you give --module-file, p11-kit starts a separate server for each program instead. Every program that
    uses p11-kit then finds the tokens, until you delete the module file.
    """
    from hsm_pool.pkcs11.waiting import await_server

    if public_client is not None and not module_file:
        raise click.UsageError(
            "--public-client can be used here only with --module-file; "
            "without a module file, pass --public-client to mhsm pkcs11 serve instead"
        )
    connection = load_running(data_dir)
    home, module = Path(connection.data_directory), client_module()
    if module_file:
        command = interpreter.module_command("hsm_pool.cli", "pkcs11", "stdio", "--data-dir", str(home))
        if public_client is not None:
            command += ["--public-client", _client(connection, public_client)]
        try:
            module_file = module_file.expanduser()
        except RuntimeError:
            fail(f"{module_file}: no such home directory", "give --module-file an absolute path")
        _write_unless_identical(module_file, f"remote: |{shlex.join(command)}\n")
    java = home / "pkcs11" / "java.cfg"
    _write_unless_identical(java, f"name = managed-hsm\nlibrary = {module}\nslotListIndex = 0\n")
    found = {
        "P11_KIT_SERVER_ADDRESS": _address(_socket(connection, path)),
        "PKCS11_MODULE_PATH": str(module),
        "PKCS11_PROVIDER_MODULE": str(module),
        "PKCS11_JAVA_CONFIGURATION": str(java),
        **_pin_variables(home),
    }
    serves = await_server(_socket(connection, path), _START_SECONDS)
    exports = [f"export {name}={quote(value)}" for name, value in found.items() if value]
    report(
        found | ({"module_file": str(module_file)} if module_file else {}),
        as_json=as_json,
        text=[f"# wrote {module_file}", *exports] if module_file else exports,
        next_steps="mhsm help pkcs11" if serves else "mhsm pkcs11 serve\nmhsm help pkcs11",
    )


def _pin_variables(home: Path) -> dict[str, str]:
    """Return the default client's PIN and its file; both are empty if another machine has that client."""
    from hsm_pool.pkcs11 import pins

    client = pins.DEVELOPMENT_CLIENT
    if not _has_client(home, client):
        warn(
            f"no PIN is exported, because this data directory has no client {client}; "
            "mhsm pkcs11 pin CLIENT prints another client's PIN"
        )
        return {"PKCS11_PIN": "", "PKCS11_PIN_FILE": ""}
    pin_ = pins.ensure(home, client).reveal().decode()
    return {"PKCS11_PIN": pin_, "PKCS11_PIN_FILE": str(pins.path_of(home, client))}


def _has_client(home: Path, name: str) -> bool:
    return "/" not in name and (home / "clients" / f"{name}.key").is_file()


def _client(connection: Connection, name: str) -> str:
    """Return a client's name without "client/". Raise NoClient if the pool has no such client."""
    name = name.removeprefix("client/")
    if not _has_client(Path(connection.data_directory), name):
        raise NoClient(f"the pool has no client {name}")
    return name


def _optional_client(connection: Connection, name: str | None) -> str:
    return "" if name is None else _client(connection, name)


def _socket(connection: Connection, path: Path | None) -> Path:
    return (path or Path(connection.data_directory) / "pkcs11.socket").absolute()


def _address(path: Path) -> str:
    return f"unix:path={path}"


def client_module() -> Path:
    """Return the path of p11-kit's client module, or exit if it is not installed."""
    for location in _LIBRARY_DIRECTORIES:
        for found in Path("/").glob(f"{location[1:]}/{_MODULE}"):
            return found
    fail("p11-kit's client module is not installed", "apt install p11-kit-modules, or your system's package")


def _write_unless_identical(file: Path, content: str) -> None:
    if file.is_file() and file.read_bytes() == content.encode():
        return
    file.parent.mkdir(parents=True, exist_ok=True)
    try:
        write_new(file, content.encode(), 0o644)
    except Failure:
        # A concurrent command may have created the same file.
        if not file.is_file() or file.read_bytes() != content.encode():
            raise


def _exit(*_: object) -> NoReturn:
    sys.exit(0)
