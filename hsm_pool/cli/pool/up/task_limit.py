"""Names a cgroup's limit on processes and threads as the cause of a failed start.

The processes that reach such a limit fail in many ways, none of which mentions it.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Final

from hsm_pool.cli.common.exit_codes import UNREACHABLE, Failure
from hsm_pool.cli.common.terminal import warn

_TASKS_MIN: Final = 256
"""An idle pool has about 220 tasks."""
_TASKS_ADVISED: Final = 4096
_ADVICE: Final = (
    f"allow at least {_TASKS_ADVISED}, for example with docker run --pids-limit or systemd's TasksMax"
)
_CGROUPS: Final = Path("/sys/fs/cgroup")
_MEMBERSHIP: Final = Path("/proc/self/cgroup")


def _watched_cgroups() -> dict[Path, int | None]:
    """Map each cgroup (v1 or v2) that may count this process's denials to its limit, if that is visible."""
    watched: dict[Path, int | None] = {}
    with suppress(OSError):
        for line in _MEMBERSHIP.read_text("utf-8").splitlines():
            _, controllers, name = line.split(":", 2)
            if controllers not in {"", "pids"}:
                continue
            own = Path(name.lstrip("/"))
            lineage = [_CGROUPS / controllers / path for path in (own, *own.parents)]
            limits = {}
            for cgroup in lineage:
                with suppress(OSError, ValueError):  # the file is missing, or contains "max"
                    limits[cgroup] = int((cgroup / "pids.max").read_text(encoding="ascii"))
            watched.update(limits)
            # With cgroup v1, or before Linux 6.11, the forking cgroup counts the denials of its ancestors.
            if forking := next(filter(_denials, lineage), None):
                watched[forking] = min(limits.values(), default=None)
    return watched


def _denials(cgroup: Path) -> str:
    with suppress(OSError):
        return (cgroup / "pids.events").read_text(encoding="ascii")
    return ""


@contextmanager
def _reserving_grpc_threads() -> Iterator[None]:
    """Start gRPC's threads before the pool uses up the limit. Without them, a call never times out."""
    import grpc  # slow, so other starts import it later

    with grpc.insecure_channel("127.0.0.1:0"):  # it never connects, but the threads last as long as a channel
        yield


@contextmanager
def explained() -> Iterator[None]:
    """Warn about a low limit, and replace an error of the block if a limit was reached meanwhile."""
    limits = _watched_cgroups()
    denials = {cgroup: _denials(cgroup) for cgroup in limits}
    lowest = min(filter(None, limits.values()), default=_TASKS_ADVISED)
    if lowest < _TASKS_MIN:  # gRPC may abort this process before it can report anything
        warn(f"the limit of {lowest} processes and threads is too low; {_ADVICE}")
    try:
        with _reserving_grpc_threads() if lowest < _TASKS_ADVISED else nullcontext():
            yield
    except Exception as error:
        for cgroup, limit in limits.items():
            if _denials(cgroup) != denials[cgroup]:
                cause = f"its cgroup allows {limit}" if limit else "a parent cgroup limits its"
                message = f"the pool ran out of threads: {cause} processes and threads"
                raise Failure(message, _ADVICE, UNREACHABLE) from error
        raise
