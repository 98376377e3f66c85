"""A program that loads a PKCS #11 module, runs one command per input line and prints each result."""

from __future__ import annotations

import os
import sys
import threading
import time

from benchmarks.pkcs11_load import Module
from hsm_pool.pkcs11.constants import ReturnValue

THREADS = 4


class Program:
    """Signs with one key."""

    def __init__(self, file: str, token: str, key: str) -> None:
        self._given = (file, token, os.environ["PIN"])
        self._name = key
        self._begin()

    def _begin(self) -> None:
        self._module = Module(*self._given)
        self._session = self._module.session()

    def sign(self) -> None:
        """Find the key and sign at least once."""
        key = self._module.private_key(self._session, self._name)
        self._module.sign(self._session, key, "ES256", time.monotonic() + 0.01)

    def again(self) -> None:
        """Finalize the module and initialize it again."""
        self._module.call("Finalize", None)
        self._begin()

    def threads(self) -> None:
        """Sign in several threads, each in its own session."""
        failed = []

        def work() -> None:
            try:
                session = self._module.session()
                key = self._module.private_key(session, self._name)
                self._module.sign(session, key, "ES256", time.monotonic() + 0.5)
            except RuntimeError as error:
                failed.append(error)

        threads = [threading.Thread(target=work) for _ in range(THREADS)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        if failed:
            raise failed[0]

    def fork(self) -> None:
        """Sign in a child process, which initializes the module itself, as PKCS #11 requires."""
        child = os.fork()
        if not child:
            try:
                self._begin()
                self.sign()
            except BaseException:  # noqa: BLE001 - the parent reports it
                os._exit(1)
            os._exit(0)
        if os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]):
            raise RuntimeError("the child could not sign")


def main() -> None:
    """Run the commands from standard input."""
    program = Program(*sys.argv[1:])
    for line in sys.stdin:
        try:
            getattr(program, line.strip())()
        except RuntimeError as error:
            code = str(error).rpartition(" ")[2]
            print(ReturnValue(int(code, 16)).name if code.startswith("0x") else error, flush=True)
        else:
            print("done", flush=True)


if __name__ == "__main__":
    main()
