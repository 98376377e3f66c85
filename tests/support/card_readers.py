"""A private pcscd with the two virtual readers of vsmartcard-vpcd, for emulated cards.

The daemon has its own network and /run. Programs find it through a variable, so they can run anywhere.

Load a card's module only in a child process. The card runs in a thread of the test, and python-pkcs11 holds
the interpreter lock while it finalizes a module, which blocks the card.
"""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import sysconfig
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.support.piv_card import ATR, PivCard
from tests.support.running_pool import until
from tests.support.unprivileged_machine import unprivileged_machine

LIBRARIES = f"/usr/lib/{sysconfig.get_config_var('MULTIARCH')}"
OPENSC = f"{LIBRARIES}/opensc-pkcs11.so"
YKCS11 = f"{LIBRARIES}/libykcs11.so"
_PORT = 35963
# ykcs11 ignores a reader without "Yubico" in its name, and yubico-piv-tool one without "YubiKey".
_CONFIGURATION = f"""
FRIENDLYNAME "Yubico YubiKey emulation"
DEVICENAME /dev/null:{_PORT}
LIBPATH /usr/lib/pcsc/drivers/serial/libifdvpcd.so
"""
_SEND_SOCKET = """
import socket
created = socket.socket()
socket.send_fds(socket.socket(fileno=0), [b"."], [created.fileno()])
"""
_GET_ATR = b"\4"


class Removed(Exception):
    """Raised in a card's ``before_operation``, this pulls the card out during the command."""


class Readers:
    def __init__(self, enter: list[str], directory: str) -> None:
        self.variables = {"PCSCLITE_CSOCK_NAME": f"{directory}/pcscd.comm"}
        self._enter = enter
        self._inserted: dict[int, tuple[socket.socket, threading.Thread]] = {}

    def insert(self, card: PivCard, reader: int = 0) -> PivCard:
        """Replace the reader's card, and wait until pcscd has noticed."""
        self.remove(reader)
        connection = self._create_socket()
        connection.connect(("127.0.0.1", _PORT + reader))
        card.reset()
        thread = threading.Thread(target=_serve, args=(card, connection), daemon=True)
        thread.start()
        self._inserted[reader] = (connection, thread)
        self.await_state(reader, "Yes")
        return card

    def remove(self, reader: int = 0) -> None:
        if reader in self._inserted:
            connection, thread = self._inserted.pop(reader)
            with suppress(OSError):  # the card has removed itself
                connection.shutdown(socket.SHUT_RDWR)
            thread.join(60)
            self.await_state(reader, "No")

    def await_state(self, reader: int, state: str) -> None:
        def is_listed() -> bool:
            listed = subprocess.run(
                ["opensc-tool", "--list-readers"],
                env=os.environ | self.variables,
                capture_output=True,
                text=True,
                timeout=60,
                check=False,
            )
            return [str(reader), state] in [line.split()[:2] for line in listed.stdout.splitlines()]

        until(is_listed, 30, f"the state '{state}' of reader {reader}")

    def _create_socket(self) -> socket.socket:
        """Return a socket in the daemon's network, so that a card can be a thread of the test."""
        ours, theirs = socket.socketpair()
        with ours, theirs:
            command = [*self._enter, sys.executable, "-ISc", _SEND_SOCKET]
            subprocess.run(command, stdin=theirs, timeout=60, check=True)
            return socket.socket(fileno=socket.recv_fds(ours, 1, 1)[1][0])


def _serve(card: PivCard, connection: socket.socket) -> None:
    """Speak vpcd's protocol: each message follows its length, and a single byte controls the power."""
    with connection, suppress(Removed, ConnectionError):
        while length := connection.recv(2, socket.MSG_WAITALL):
            # vpcd sends the length separately, and would wait 40 ms for a delayed acknowledgement.
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
            message = connection.recv(int.from_bytes(length), socket.MSG_WAITALL)
            if len(message) > 1 or message == _GET_ATR:
                response = ATR if message == _GET_ATR else card.respond(message)
                connection.sendall(len(response).to_bytes(2) + response)
            else:
                card.reset()


@contextmanager
def card_readers() -> Iterator[Readers]:
    # Pytest's directories can be too long for a socket's path.
    with tempfile.TemporaryDirectory(prefix="pcscd-") as directory:
        Path(directory, "readers").write_text(_CONFIGURATION)
        setup = f"""
            mount -t tmpfs none /run
            mkdir /run/pcscd
            mount --bind {directory} /run/pcscd
            if [ -d /dev/bus ]; then mount -t tmpfs none /dev/bus; fi  # hides physical readers
        """
        daemon = ["/usr/sbin/pcscd", "--foreground", "--critical", "--config", "/run/pcscd/readers"]
        # Debian 13's pcscd asks polkit about each client, but this namespace has no D-Bus.
        if (
            b"--disable-polkit"
            in subprocess.run([daemon[0], "--help"], capture_output=True, check=False).stdout
        ):
            daemon.append("--disable-polkit")
        with (
            unprivileged_machine(setup) as enter,
            subprocess.Popen([*enter, "setpriv", "--pdeathsig=KILL", *daemon]) as process,
        ):
            try:
                readers = Readers(enter, directory)
                readers.await_state(1, "No")
                yield readers
            finally:
                process.kill()
