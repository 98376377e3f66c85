"""seccomp(2) system call filters for the pool's processes.

The filters limit the damage if a process is compromised. They help keep keys secret (guarantee G3) and stop
the controller from reading the pool's data (G5). They block calls that read or modify other processes or the
kernel, and calls that the process never needs. A blocked call fails with EPERM. The filters use libseccomp
through pyseccomp.

A node agent and a partition may still start programs. Child processes inherit filters, so the agent's filter
also applies to the etcd member, the partition and the partition's child process for key ceremonies. The
partition and the ceremony process each add a filter of their own.

fabric_controller has a symbolic link to this file, which becomes a copy in the wheels. Do not import hsm_pool
here, because the controller must not. The original is in this package, so that attestation measures it.
"""

from __future__ import annotations

import contextlib
import ctypes.util
import errno
from collections.abc import Iterable, Iterator
from typing import Final

_UNKNOWN: Final = -1
"""libseccomp's __NR_SCMP_ERROR. Other negative numbers are calls that this architecture lacks."""

_OTHER_PROCESSES: Final = (
    "kcmp",
    "perf_event_open",
    "pidfd_getfd",
    "process_madvise",
    "process_vm_readv",
    "process_vm_writev",
    "ptrace",
    "userfaultfd",
)
_FILTER_BYPASSES: Final = ("io_uring_enter", "io_uring_register", "io_uring_setup")
_NAMESPACES_AND_MOUNTS: Final = (
    "chroot",
    "fsconfig",
    "fsmount",
    "fsopen",
    "fspick",
    "mount",
    "mount_setattr",
    "move_mount",
    "open_by_handle_at",
    "open_tree",
    "pivot_root",
    "setns",
    "umount2",
    "unshare",
)
_KERNEL: Final = (
    "acct",
    "add_key",
    "bpf",
    "clock_adjtime",
    "clock_settime",
    "delete_module",
    "fanotify_init",
    "finit_module",
    "init_module",
    "ioperm",
    "iopl",
    "kexec_file_load",
    "kexec_load",
    "keyctl",
    "personality",
    "quotactl",
    "reboot",
    "request_key",
    "settimeofday",
    "swapoff",
    "swapon",
    "syslog",
)
PARTITION: Final = (*_OTHER_PROCESSES, *_FILTER_BYPASSES, *_NAMESPACES_AND_MOUNTS, *_KERNEL)
"""System calls that a partition may not make."""

NODE_AGENT: Final = PARTITION
"""System calls that a node agent and its child processes may not make."""

FABRIC_CONTROLLER: Final = (*PARTITION, "accept", "accept4", "execve", "execveat", "listen")
"""Denied to the fabric controller, which only opens outgoing connections and starts no programs."""

CEREMONY_CHILD: Final = (
    *PARTITION,
    "accept",
    "accept4",
    "bind",
    "connect",
    "execve",
    "execveat",
    "listen",
    "socket",
    "socketpair",
)
"""Denied to a ceremony child, which communicates only through its pipes."""


class FilterUnavailable(Exception):
    """seccomp is not available on this kernel or machine. No filter was loaded."""


def deny(names: Iterable[str]) -> None:
    """Permanently make these system calls fail in all threads.

    Names that the library or the architecture does not know are skipped.

    Raises:
        FilterUnavailable: The filter could not be loaded; nothing is denied.
    """
    try:
        with _libraries_by_name():
            import pyseccomp
    except (ImportError, OSError):  # OSError means that the shared library is missing
        raise FilterUnavailable("libseccomp is not installed") from None
    try:
        calls = pyseccomp.SyscallFilter(pyseccomp.ALLOW)
        # Without TSYNC, the filter applies only to the calling thread and its children.
        calls.set_attr(pyseccomp.Attr.CTL_TSYNC, 1)
        # Another architecture has different call numbers, which would bypass the rules.
        calls.set_attr(pyseccomp.Attr.ACT_BADARCH, pyseccomp.KILL_PROCESS)
        for name in names:
            number = pyseccomp.resolve_syscall(pyseccomp.Arch.NATIVE, name)
            if number != _UNKNOWN:
                calls.add_rule(pyseccomp.ERRNO(errno.EPERM), number)
        calls.load()
    except OSError as error:
        raise FilterUnavailable(
            f"the seccomp filter could not be loaded ({errno.errorcode.get(error.errno or 0)})"
        ) from None


@contextlib.contextmanager
def _libraries_by_name() -> Iterator[None]:
    """Make ctypes load libraries by soname, as the dynamic loader does.

    By default, Python finds a library by running ldconfig, which reads its cache file. If the system replaces
    ldconfig or that cache, a process under Landlock cannot access the new file. The process would then fail
    to find libseccomp, and would run without a filter.
    """

    def find_library(name: str) -> str | None:
        return "libseccomp.so.2" if name == "seccomp" else None  # None: use the loaded symbols

    search = ctypes.util.find_library
    ctypes.util.find_library = find_library
    try:
        yield
    finally:
        ctypes.util.find_library = search
