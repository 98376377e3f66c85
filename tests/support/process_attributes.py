"""What the kernel reports about a process, to compare forks with new interpreters. Source: proc(5)."""

import os
from pathlib import Path

_PF_FORKNOEXEC = 0x40
_STATUS_FIELDS = ("Name", "Umask", "Uid", "Gid", "Groups", "Cap", "NoNewPrivs", "Seccomp", "SigIgn")


def is_fork(process_id: int) -> bool:
    """Return whether a process has not called execve since its creation."""
    flags = Path(f"/proc/{process_id}/stat").read_text().rpartition(")")[2].split()[6]
    return bool(int(flags) & _PF_FORKNOEXEC)


def public_attributes(process_id: int) -> dict:
    """Return the attributes that any user can read."""
    process = Path(f"/proc/{process_id}")
    status = (process / "status").read_text().splitlines()
    return {
        "status": [line for line in status if line.startswith(_STATUS_FIELDS)],
        "command": (process / "cmdline").read_text().rstrip("\0").split("\0"),
        "limits": (process / "limits").read_text(),
        "mounts": sorted(line.split()[1] for line in (process / "mounts").read_text().splitlines()),
        "owner": (process / "environ").stat().st_uid,  # root, unless the process is dumpable
        "scheduler": os.sched_getscheduler(process_id),
    }
