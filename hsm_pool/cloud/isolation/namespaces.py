"""Creates the namespaces of ``mhsm run --isolate``, without root and without external programs.

Sources: unshare(2), user_namespaces(7), mount_namespaces(7), netdevice(7), capabilities(7).
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
import re
import signal
import socket
import struct
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

NAME_SERVERS: Final = ("127.0.0.1", "127.0.0.53")
"""The resolver's default address, and the one that systemd-resolved writes if it replaces resolv.conf."""

_NEW_MOUNTS, _NEW_USERS, _NEW_NETWORK = 0x00020000, 0x10000000, 0x40000000
_BIND, _RECURSIVE, _SLAVE = 1 << 12, 1 << 14, 1 << 19
_DETACH: Final = 2
_SET_FLAGS, _SET_ADDRESS, _SET_NETMASK, _UP = 0x8914, 0x8916, 0x891C, 1
_SET_SECUREBITS, _NO_ROOT = 28, 1
_CAPABILITIES: Final = 1 << 10 | 1 << 12 | 1 << 21
"""CAP_NET_BIND_SERVICE, CAP_NET_ADMIN and CAP_SYS_ADMIN."""
_MARK: Final = "# mhsm run --isolate"
"""Tells the pytest plugin that Azure's host names lead to the pool."""
_NSCD: Final = Path("/var/run/nscd")
_TRUST_STORES: Final = (
    "/etc/ssl/certs/ca-certificates.crt",  # Debian, Ubuntu, Alpine, Arch
    "/etc/pki/tls/certs/ca-bundle.crt",  # Red Hat
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",  # Fedora
    "/etc/ssl/ca-bundle.pem",  # SUSE
    "/etc/ssl/cert.pem",
)
_SWITCHES: Final = (
    ("user.max_user_namespaces", "0", "10000", {errno.ENOSPC}),
    ("kernel.unprivileged_userns_clone", "0", "1", {errno.EPERM}),
    ("kernel.apparmor_restrict_unprivileged_userns", "1", "0", {errno.EPERM, errno.EACCES}),
)
"""The sysctl settings that forbid user namespaces: name, forbidding value, permitting value and errors."""

_libc = ctypes.CDLL(None, use_errno=True)


class IsolationFailed(Exception):
    """The program cannot be isolated. The message gives the cause, and ``advice`` the remedy, if known."""

    def __init__(self, cause: str, advice: str = "") -> None:
        super().__init__(cause)
        self.advice = advice


def acquire_privileges() -> None:
    """Enter a new user namespace with the same user and group ID, unless the process is privileged already.

    The process must be single-threaded. Programs that it starts do not inherit the new capabilities.

    Raises:
        IsolationFailed: The machine forbids user namespaces.
    """
    if int(_status("CapEff"), 16) & _CAPABILITIES == _CAPABILITIES:
        return  # in a user namespace, root could not read the files of the pool's other users
    user, group = os.geteuid(), os.getegid()
    with _step("create a user namespace"):
        _check(_libc.unshare(_NEW_USERS))
        Path("/proc/self/setgroups").write_text("deny")
        Path("/proc/self/uid_map").write_text(f"{user} {user} 1")
        Path("/proc/self/gid_map").write_text(f"{group} {group} 1")
        # Otherwise a program with user ID 0 would get all capabilities in the namespace.
        _check(_libc.prctl(_SET_SECUREBITS, *map(ctypes.c_ulong, (_NO_ROOT, 0, 0, 0))))


def enter_network(addresses: Iterable[str], ca_files: Sequence[Path]) -> None:
    """Move the calling thread to a network that has only loopback, and resolves names at NAME_SERVERS.

    Threads and processes that it starts afterwards are in that network too. Other threads are not affected.

    Args:
        addresses: IPv4 addresses to assign to the loopback interface.
        ca_files: PEM certificates to add to the system's trust store, for those threads and processes only.

    Raises:
        IsolationFailed: The machine forbids one of the steps.
    """
    with _step("create a network namespace"):
        _check(_libc.unshare(_NEW_NETWORK | _NEW_MOUNTS))
        # With AI_ADDRCONFIG, glibc finds no IPv4 host unless there is an address other than 127.0.0.1.
        _configure_loopback([NAME_SERVERS[1], *addresses])
    with _step("replace the resolver's configuration"):
        _mount("none", Path("/"), _RECURSIVE | _SLAVE)
        _replace_files(_resolver_files())
        if _NSCD.is_dir():  # glibc asks this daemon first, and the daemon resolves names outside
            _mount("tmpfs", _NSCD, 0)
    with _step("add the pool's CAs to the system's trust store"):
        _replace_files(_trust_stores(ca_files))


def are_permitted() -> bool:
    """Try the namespaces in a child process, because a failed attempt can cost a process its user ID."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # an ignored SIGCHLD would discard the exit code
    child = os.fork()
    if not child:
        try:
            acquire_privileges()
            enter_network((), ())
            os._exit(0)
        finally:
            os._exit(1)
    return not os.waitpid(child, 0)[1]


def has_route_out() -> bool:
    """Return whether this network has a route through an interface other than loopback."""
    try:
        interfaces = [line.split()[0] for line in Path("/proc/net/route").read_text().splitlines()[1:]]
        with suppress(FileNotFoundError):  # the kernel has no IPv6
            interfaces += [line.split()[-1] for line in Path("/proc/net/ipv6_route").read_text().splitlines()]
    except OSError:
        return True
    return any(name != "lo" for name in interfaces)


def _configure_loopback(addresses: Iterable[str]) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as control:
        fcntl.ioctl(control, _SET_FLAGS, struct.pack("16sH22x", b"lo", _UP))
        for number, address in enumerate(addresses):
            for request, value in ((_SET_ADDRESS, address), (_SET_NETMASK, "255.255.255.255")):
                fields = b"lo:%d" % number, socket.AF_INET, socket.inet_aton(value)
                fcntl.ioctl(control, request, struct.pack("16sH2x4s16x", *fields))


def _resolver_files() -> dict[Path, bytes]:
    switch = Path("/etc/nsswitch.conf")
    # Sources such as "resolve" and "mdns" ask a daemon outside, through a Unix socket.
    others = re.sub(rb"(?m)^[ \t]*hosts\b.*", b"", switch.read_bytes()) if switch.exists() else b""
    return {
        switch: others + b"\nhosts: files dns\n",
        Path("/etc/resolv.conf"): f"nameserver {NAME_SERVERS[0]}\nsearch .\n".encode(),
        Path("/etc/hosts"): os.fsencode(
            f"{_MARK}\n127.0.0.1 localhost\n::1 localhost\n127.0.0.1 {os.uname()[1]}\n"
        ),
    }


def _trust_stores(ca_files: Sequence[Path]) -> dict[Path, bytes]:
    """Return the system's CA bundles with ``ca_files`` appended. libcurl, for example, reads no others."""
    added = b"\n".join(map(Path.read_bytes, ca_files))
    stores = {Path(name).resolve() for name in _TRUST_STORES if os.access(name, os.R_OK)}
    return {store: store.read_bytes() + b"\n" + added for store in stores}


def _replace_files(contents: dict[Path, bytes]) -> None:
    """Mount new contents over those files that exist. A symbolic link's target is replaced."""
    with tempfile.TemporaryDirectory(prefix="mhsm-isolate-") as directory:
        # The copies outlive the directory in this file system, which disappears with the namespace.
        _mount("tmpfs", Path(directory), 0)
        try:
            for number, (target, content) in enumerate(contents.items()):
                if target.exists():
                    copy = Path(directory, str(number))
                    copy.write_bytes(content)
                    copy.chmod(0o644)
                    _mount(str(copy), target, _BIND)
        finally:
            _libc.umount2(os.fsencode(directory), _DETACH)


def _mount(source: str, target: Path, flags: int) -> None:
    """Call mount(2). The file system type is always tmpfs; the kernel ignores it if ``flags`` is not 0."""
    _check(_libc.mount(os.fsencode(source), os.fsencode(target), b"tmpfs", ctypes.c_ulong(flags), None))


def _check(result: int) -> None:
    if result:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


@contextmanager
def _step(action: str) -> Iterator[None]:
    """Convert an OSError to IsolationFailed, with the setting that is likely to have caused it."""
    # Read first: a new user namespace has its own limits.
    forbidding = [switch for switch in _SWITCHES if _sysctl(switch[0]) == switch[1]]
    try:
        yield
    except OSError as error:
        cause, advice = error.strerror, ""
        if error.errno == errno.ENOSPC:
            cause = "a limit on namespaces in /proc/sys/user has been reached"
        for name, value, permitting, errors in forbidding:
            if error.errno in errors:
                cause, advice = f"{name} is {value}", f"sudo sysctl -w {name}={permitting}"
                break
        if error.errno == errno.EPERM and _status("Seccomp") == "2":
            cause = f"{cause}; this process has a seccomp filter, as in a container"
        raise IsolationFailed(f"cannot {action}: {cause}", advice) from None


def _sysctl(name: str) -> str:
    try:
        return Path("/proc/sys", *name.split(".")).read_text().strip()
    except OSError:
        return ""


def _status(field: str) -> str:
    lines = (line.partition(":") for line in Path("/proc/self/status").read_text().splitlines())
    return next((value.strip() for name, _, value in lines if name == field), "")
