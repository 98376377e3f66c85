"""G3: where long-lived secrets live, measured from outside the process."""

from __future__ import annotations

import ctypes
import mmap
import os
import pickle
import secrets
import subprocess
import sys
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from hsm_pool.partition.crypto.secret_memory import SecretMemory
from tests.support.kernel import has_memfd_secret

_CHILD = """
import ctypes, os, sys
from hsm_pool.partition.crypto.secret_memory import SecretMemory
memory = SecretMemory(32, force_fallback=sys.argv[1] != "secret")
os.readv(0, [memory.view()])  # no copy in ordinary memory on the way
plain = bytearray(memory.view()) if sys.argv[1] == "control" else None
print(memory.kind, ctypes.addressof(ctypes.c_char.from_buffer(memory.view())), flush=True)
os.read(0, 1)
"""


def hits_in(process_id: int, needle: bytes) -> int:
    """Count a needle in all readable memory of a process."""
    found = 0
    with (
        Path(f"/proc/{process_id}/maps").open() as maps,
        Path(f"/proc/{process_id}/mem").open("rb", 0) as memory,
    ):
        for line in maps:
            span, permissions = line.split()[:2]
            if not permissions.startswith("r"):
                continue
            start, end = (int(value, 16) for value in span.split("-"))
            try:
                memory.seek(start)
                found += memory.read(end - start).count(needle)
            except (OSError, OverflowError, ValueError):
                continue  # not readable, as secret memory is
    return found


def mapping_at(address: int) -> tuple[str, list[str]]:
    """Return the name and the VmFlags of this process's mapping at an address (proc_pid_smaps(5))."""
    name = None
    for line in Path("/proc/self/smaps").read_text().splitlines():
        first, *rest = line.split()
        if not first.endswith(":"):
            start, end = (int(value, 16) for value in first.split("-"))
            name = " ".join(rest[4:]) if start <= address < end else None
        elif name is not None and first == "VmFlags:":
            return name, rest
    raise AssertionError("no mapping at this address")


def is_swap_backed(address: int) -> bool | None:
    """Return the SWAPBACKED flag of a resident page; None without the privilege to read page flags.

    The kernel's Documentation/admin-guide/mm/pagemap.rst describes both files.
    """

    def entry(path: str, index: int) -> int:
        with Path(path).open("rb", 0) as file:
            return int.from_bytes(os.pread(file.fileno(), 8, 8 * index), sys.byteorder)

    try:
        frame = entry("/proc/self/pagemap", address // mmap.PAGESIZE) & (2**55 - 1)
        return bool(entry("/proc/kpageflags", frame) & 1 << 14) if frame else None
    except (PermissionError, FileNotFoundError):
        return None


def address_of(buffer: memoryview | mmap.mmap) -> int:
    return ctypes.addressof(ctypes.c_char.from_buffer(buffer))


@pytest.mark.parametrize("mode", ["secret", "fallback", "control"])
def test_secret_memory_is_not_readable_from_outside(mode: str) -> None:
    """The page by its address, and all other memory; the fallback's page is the positive control."""
    needle = secrets.token_bytes(32)
    child = subprocess.Popen(
        [sys.executable, "-c", _CHILD, mode], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    try:
        assert child.stdin
        assert child.stdout
        child.stdin.write(needle)
        child.stdin.flush()
        kind, address = child.stdout.readline().decode().split()
        if mode == "secret" and kind != "memfd_secret":
            pytest.skip("this kernel has no memfd_secret; status says mlock")
        try:
            found = hits_in(child.pid, needle[4:28])
        except PermissionError:
            pytest.skip("this user may not read another process's memory")
        with Path(f"/proc/{child.pid}/mem").open("rb", 0) as memory:
            memory.seek(int(address))
            if mode == "secret":
                with pytest.raises(OSError, match="Input/output"):
                    memory.read(32)
            else:
                assert memory.read(32) == needle
    finally:
        child.kill()
        child.communicate()
    if mode == "control":
        assert found >= 2, "the page, the copy, and what the allocator left of its making"
    else:
        assert found == {"secret": 0, "fallback": 1}[mode]


@pytest.mark.parametrize("force_fallback", [False, True])
def test_secret_memory_is_never_swapped_or_dumped(force_fallback: bool) -> None:
    """An anonymous page stays out of swap only while it is locked; a memfd_secret page always does.

    The kernel (mm/secretmem.c) marks the file's pages unevictable and gives them no backing store. Older
    kernels also flag the mapping as locked and Linux 7.3 does not, so the test checks the page itself.
    """
    memory = SecretMemory(32, force_fallback=force_fallback)
    memory.write(b"resident")
    address = address_of(memory.view())
    name, flags = mapping_at(address)
    assert memory.kind == ("memfd_secret" if has_memfd_secret() and not force_fallback else "mlock")
    assert "dd" in flags, "excluded from core files"
    if memory.kind == "memfd_secret":
        assert name.startswith("/secretmem")
        assert not is_swap_backed(address)
    else:
        assert "lo" in flags, "locked"
    memory.close()


def test_ordinary_memory_can_be_swapped_and_dumped() -> None:
    """Positive control of the previous test."""
    with mmap.mmap(-1, mmap.PAGESIZE, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS) as page:
        page.write(b"resident")
        address = address_of(page)
        assert not {"lo", "dd"} & set(mapping_at(address)[1])
        assert is_swap_backed(address) is not False


@pytest.mark.parametrize("force_fallback", [False, True])
def test_primitives_accept_the_memory_view(force_fallback: bool) -> None:
    memory = SecretMemory(32, force_fallback=force_fallback)
    key = secrets.token_bytes(32)
    memory.write(key)
    sealed = AESGCM(memory.view()).encrypt(bytes(12), b"text", None)
    assert AESGCM(key).decrypt(bytes(12), sealed, None) == b"text"
    derived = [HKDF(SHA256(), 32, None, b"label").derive(data) for data in (memory.view(), key)]
    assert derived[0] == derived[1]
    memory.close()


def test_bounds_wiping_and_misuse() -> None:
    memory = SecretMemory(16)
    memory.write(b"sixteen octets!!")
    assert bytes(memory.view()) == b"sixteen octets!!"
    with pytest.raises(ValueError, match="must not exceed"):
        memory.write(bytes(17))
    with pytest.raises(TypeError):
        pickle.dumps(memory)
    assert "sixteen" not in repr(memory)
    memory.write(b"short")
    assert bytes(memory.view()) == b"short" + bytes(11), "none of the earlier bytes remain"
    memory.close()
    memory.close()
    with pytest.raises(ValueError, match="released"):
        memory.view()[0]
    held = SecretMemory(16)
    held.write(b"sixteen octets!!")
    part = held.view()[4:]
    with pytest.raises(BufferError):
        held.close()
    assert bytes(part) == bytes(12), "overwritten in every view"
    part.release()
    held.close()
    for capacity in (0, mmap.PAGESIZE + 1):
        with pytest.raises(ValueError, match="capacity"):
            SecretMemory(capacity)
