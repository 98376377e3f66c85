"""Denies a program's direct TCP connections to the ports of HTTP and HTTPS, with landlock(7).

Landlock's rules name ports and not addresses, and they can only allow. So a ruleset lists all other ports.
"""

from __future__ import annotations

import ctypes
import os
from typing import Final

PORTS: Final = frozenset({80, 443})
_CREATE_RULESET, _ADD_RULE, _RESTRICT_SELF = 444, 445, 446  # the same on all architectures
_CONNECT_TCP, _RULE_NET_PORT = 1 << 1, 2
_PR_SET_NO_NEW_PRIVS: Final = 38
_PORT_COUNT: Final = 65_536

_libc = ctypes.PyDLL(None)  # unlike CDLL, it does not release the interpreter's lock for each of the rules


def create_ruleset() -> int | None:
    """Return a ruleset's file descriptor, or None if Landlock cannot restrict TCP, as before Linux 6.7."""
    system_call = _libc.syscall
    handled = (ctypes.c_uint64 * 2)(0, _CONNECT_TCP)  # struct landlock_ruleset_attr
    ruleset: int = system_call(_CREATE_RULESET, handled, ctypes.c_size_t(ctypes.sizeof(handled)), 0)
    if ruleset < 0:
        return None
    rule = (ctypes.c_uint64 * 2)(_CONNECT_TCP, 0)  # struct landlock_net_port_attr
    for port in range(_PORT_COUNT):
        rule[1] = port
        if port not in PORTS and system_call(_ADD_RULE, ruleset, _RULE_NET_PORT, rule, 0):
            os.close(ruleset)
            return None
    return ruleset


def restrict(ruleset: int) -> bool:
    """Apply a ruleset to the calling thread and its future children, and return whether that succeeded.

    Without CAP_SYS_ADMIN, the kernel requires that they give up setuid programs such as sudo.
    """
    if not _libc.syscall(_RESTRICT_SELF, ruleset, 0):
        return True
    _libc.prctl(_PR_SET_NO_NEW_PRIVS, *map(ctypes.c_ulong, (1, 0, 0, 0)))
    return not _libc.syscall(_RESTRICT_SELF, ruleset, 0)
