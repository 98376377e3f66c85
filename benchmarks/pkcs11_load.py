"""Signs through a PKCS #11 module from several threads, and prints the timings as JSON.

It runs as a separate process, so that its CPU time is the module's. It calls the module directly, because a
wrapper library would cost more than a signature by an in-process token.
"""

from __future__ import annotations

import argparse
import ctypes
import json
import threading
import time
from ctypes import byref, c_char_p, c_ulong, c_void_p
from typing import Any

_FUNCTIONS = {
    "Initialize": 0,
    "Finalize": 1,
    "GetSlotList": 4,
    "GetTokenInfo": 6,
    "OpenSession": 12,
    "Login": 18,
    "FindObjectsInit": 26,
    "FindObjects": 27,
    "FindObjectsFinal": 28,
    "SignInit": 42,
    "Sign": 43,
}
"""Indexes in CK_FUNCTION_LIST."""
_MECHANISMS = {"ES256": 0x1041, "RS256": 0x40}
"""ECDSA of a digest, RSA PKCS #1 with SHA-256."""
_PRIVATE_KEY = 3
_OS_LOCKING = 2
_LABEL_BYTES = 32


class _Attribute(ctypes.Structure):
    _fields_ = [("type", c_ulong), ("value", c_void_p), ("length", c_ulong)]


class _Mechanism(ctypes.Structure):
    _fields_ = [("mechanism", c_ulong), ("parameter", c_void_p), ("length", c_ulong)]


class _Locking(ctypes.Structure):
    """CK_C_INITIALIZE_ARGS, for calls from several threads."""

    _fields_ = [("functions", c_void_p * 4), ("flags", c_ulong), ("reserved", c_void_p)]


class Module:
    """A loaded module with one user logged in."""

    def __init__(self, file: str, label: str, pin: str) -> None:
        self._library = ctypes.CDLL(file)
        table = c_void_p()
        self._library.C_GetFunctionList(byref(table))
        pointers = ctypes.cast(table, ctypes.POINTER(c_void_p))
        # The leading version field occupies one pointer slot.
        self._calls = {
            name: ctypes.CFUNCTYPE(c_ulong, *[c_void_p] * _ARGUMENTS[name])(pointers[1 + slot])
            for name, slot in _FUNCTIONS.items()
        }
        self.call("Initialize", byref(_Locking(flags=_OS_LOCKING)))
        self._slot = self._find_slot(label.encode())
        session = self.session()
        self.call("Login", session, 1, c_char_p(pin.encode()), len(pin))

    def call(self, name: str, *arguments: Any) -> None:
        """Call C_{name}."""
        if value := self._calls[name](*arguments):
            raise RuntimeError(f"C_{name} returned {value:#x}")

    def _find_slot(self, label: bytes) -> int:
        count = c_ulong(64)
        slots = (c_ulong * count.value)()
        self.call("GetSlotList", 1, slots, byref(count))
        for slot in slots[: count.value]:
            information = ctypes.create_string_buffer(512)
            self.call("GetTokenInfo", slot, information)
            if information.raw[:_LABEL_BYTES].rstrip() == label:
                return slot
        raise RuntimeError(f"there is no token {label.decode()}")

    def session(self) -> int:
        """Open a session."""
        session = c_ulong()
        self.call("OpenSession", self._slot, 4, None, None, byref(session))
        return session.value

    def private_key(self, session: int, label: str) -> int:
        """Return the handle of a private key."""
        kind, text = c_ulong(_PRIVATE_KEY), ctypes.create_string_buffer(label.encode(), len(label))
        template = (_Attribute * 2)(
            _Attribute(0, ctypes.addressof(kind), ctypes.sizeof(kind)),
            _Attribute(3, ctypes.addressof(text), len(label)),
        )
        found, count = c_ulong(), c_ulong()
        self.call("FindObjectsInit", session, template, 2)
        self.call("FindObjects", session, byref(found), 1, byref(count))
        self.call("FindObjectsFinal", session)
        if not count.value:
            raise RuntimeError(f"there is no key {label}")
        return found.value

    def sign(self, session: int, key: int, algorithm: str, until: float) -> int:
        """Sign until a monotonic deadline; return the number of signatures."""
        mechanism = _Mechanism(_MECHANISMS[algorithm], None, 0)
        text, signature = ctypes.create_string_buffer(32), ctypes.create_string_buffer(512)
        begin, sign = self._calls["SignInit"], self._calls["Sign"]
        done, length = 0, c_ulong()
        while time.monotonic() < until:
            length.value = len(signature)
            value = begin(session, byref(mechanism), key)
            value = value or sign(session, text, len(text), signature, byref(length))
            if value:
                raise RuntimeError(f"a signature failed: {value:#x}")
            done += 1
        return done


_ARGUMENTS = {
    "Initialize": 1,
    "Finalize": 1,
    "GetSlotList": 3,
    "GetTokenInfo": 2,
    "OpenSession": 5,
    "Login": 4,
    "FindObjectsInit": 3,
    "FindObjects": 4,
    "FindObjectsFinal": 1,
    "SignInit": 3,
    "Sign": 5,
}


def main() -> None:
    """Run the load and print its timings."""
    parser = argparse.ArgumentParser()
    for name in ("module", "token", "pin", "key", "algorithm"):
        parser.add_argument(name)
    parser.add_argument("threads", type=int)
    parser.add_argument("seconds", type=float)
    given = parser.parse_args()
    module = Module(given.module, given.token, given.pin)
    sessions = [module.session() for _ in range(given.threads)]
    keys = [module.private_key(session, given.key) for session in sessions]
    counts = [0] * given.threads
    cpu, began = time.process_time(), time.monotonic()

    def work(number: int) -> None:
        counts[number] = module.sign(sessions[number], keys[number], given.algorithm, began + given.seconds)

    threads = [threading.Thread(target=work, args=(number,)) for number in range(given.threads)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    if not all(counts):
        raise SystemExit("a thread signed nothing")
    took = time.monotonic() - began
    print(json.dumps({"signatures": sum(counts), "seconds": took, "cpu_seconds": time.process_time() - cpu}))


if __name__ == "__main__":
    main()
