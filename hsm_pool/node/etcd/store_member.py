"""The command line and process settings of an etcd member, for etcd 3.4 and later."""

from __future__ import annotations

import ctypes
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from urllib.parse import urlsplit

from hsm_pool import limits
from hsm_pool.common.files.atomic_write import write_atomically
from hsm_pool.common.health.etcd_versions import Version
from hsm_pool.common.process import interpreter
from hsm_pool.common.settings import NodeSettings, StoreMemberSettings, listened_on
from hsm_pool.node.etcd import etcd_binary, etcd_wrapper, member_log, version_record

_CIPHERS = ",".join(
    (
        "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
        "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    )
)
"""TLS cipher suites that every etcd accepts. ChaCha20 is omitted: its name depends on the Go version."""
_HEARTBEAT_MS = 100
_ELECTION_MS = 1000
SNAPSHOT_COUNT = 1000
"""The number of transactions between etcd's snapshots. etcd keeps this many transactions, plus 5,000, in
memory.
"""
_LOG_SEGMENTS = 2
"""How many 64 MB segments etcd retains, and reads at each start. It never deletes one that it still needs."""
_BATCHING = {"backend-batch-interval": "10s", "backend-batch-limit": "500"}
"""How long and for how many changes etcd defers updating its database file; the default is 100 ms.

A change is durable before that, in the write-ahead log. The limit keeps the buffer that reads copy small.
"""
_BATCHING_QUOTA_BYTES_MIN = 1024 * 1024 * 1024
"""The smallest quota for which etcd may defer updates to its database file. The size that etcd reports
excludes the deferred changes, so a smaller store could exceed its quota unnoticed.
"""
_VERSION_SECONDS = 5.0
"""Timeout for ``etcd --version``, which blocks the agent's loop."""
_FEATURE_GATES_SINCE = (3, 6, 0)
"""etcd 3.6 accepts both the experimental flags and feature gates; 3.7 accepts only feature gates."""
_CORRUPTION_CHECK_INTERVAL = "30s"
_LISTENING_SECONDS = 0.2
TIMER_SLACK_NANOSECONDS = 1_000_000
_PR_SET_TIMERSLACK = 29
USED_MARKER = "pki/member-started"
"""An empty file in the node's directory, placed so that a copy of the node's identity includes it."""


def with_binary(settings: NodeSettings) -> NodeSettings:
    """Return ``settings`` with the path of the etcd binary updated, if that binary no longer exists.

    It is changed only if another binary is found. Call this before the node agent restricts its file access.
    """
    member = settings.store_member
    if member is None:
        return settings
    return replace(
        settings, store_member=replace(member, binary=etcd_binary.configured_or_fallback(member.binary))
    )


def mark_identity_used(node: Path) -> None:
    """If the node's member has data, keep copies of the node's identity from ever starting a new cluster."""
    marker = node / USED_MARKER
    with suppress(OSError):  # the identity may be read-only; the other nodes then provide the evidence
        if not marker.exists() and not marker.parent.is_symlink() and member_log.exists(node / "store"):
            write_atomically(marker, b"")


def has_own_machine(settings: NodeSettings) -> bool:
    member = settings.store_member
    if member is None:
        return False
    return any(
        urlsplit(url).hostname != urlsplit(member.peer_url).hostname for url in other_peer_urls(member)
    )


def command(settings: StoreMemberSettings, *, joining: bool, node: Path | None = None) -> list[str]:
    """Return a member's command line for the currently installed etcd binary.

    Call this before each start, because the binary may have been replaced. If the binary is unusable, the
    returned command writes the reason to the member's log and fails. Otherwise its version is recorded in the
    directory ``node``.
    """
    try:
        version = etcd_binary.usable_version(settings.binary, _VERSION_SECONDS)
    except etcd_binary.EtcdUnusable as error:
        return interpreter.code_command("import sys; sys.exit(sys.argv[1])", str(error))
    if node:
        version_record.update(node, version)
    return command_of(settings, version, joining=joining, comparing=other_members_listen(settings))


def other_members_listen(settings: StoreMemberSettings, timeout_seconds: float = _LISTENING_SECONDS) -> bool:
    """Return whether all other etcd members are listening for peer connections.

    etcd's startup corruption check compares a member's data with its peers', so it is useful only if they are
    up. A member does not respond to peers until its own check is done. If two members ran the check at the
    same time, they would wait 7 s for each other and verify nothing.
    """
    return all(_listens(url, timeout_seconds) for url in other_peer_urls(settings))


def has_successor(settings: StoreMemberSettings) -> bool:
    """Return whether another etcd member is listening and could take over as leader when this one stops."""
    return any(_listens(url, _LISTENING_SECONDS) for url in other_peer_urls(settings))


def other_peer_urls(settings: StoreMemberSettings) -> list[str]:
    urls = [url for pair in settings.initial_cluster.split(",") for url in pair.split("=")[1:]]
    return [url for url in urls if url != settings.peer_url]


def _listens(url: str, timeout_seconds: float) -> bool:
    parts = urlsplit(url)
    try:
        socket.create_connection((parts.hostname or "", parts.port or 0), timeout_seconds).close()
    except OSError:
        return False
    return True


def command_of(
    settings: StoreMemberSettings, version: Version, *, joining: bool, comparing: bool
) -> list[str]:
    """Return the command line that starts an etcd member, using the flags that etcd ``version`` accepts.

    etcd's automatic compaction stays off. The partitions compact explicitly, because only they know which
    revisions they have applied. etcd's authentication and leases are not used either.

    With ``comparing``, the member compares its data with the other members' before serving, and exits if they
    differ. The leader also compares all members periodically in either case.
    """
    options = {
        "name": settings.name,
        "data-dir": settings.data_directory,
        "listen-client-urls": _listened_on(settings.client_url),
        "advertise-client-urls": settings.client_url,
        "listen-peer-urls": _listened_on(settings.peer_url),
        "initial-advertise-peer-urls": settings.peer_url,
        "initial-cluster": settings.initial_cluster,
        "initial-cluster-state": "existing" if joining else "new",
        "initial-cluster-token": settings.cluster_token,
        "logger": "zap",
        "log-outputs": "stderr",
        "heartbeat-interval": str(_HEARTBEAT_MS),
        "election-timeout": str(_ELECTION_MS),
        "cert-file": settings.client_identity.certificate_file,
        "key-file": settings.client_identity.key_file,
        "trusted-ca-file": settings.client_identity.ca_file,
        "peer-cert-file": settings.peer_identity.certificate_file,
        "peer-key-file": settings.peer_identity.key_file,
        "peer-trusted-ca-file": settings.peer_identity.ca_file,
        "snapshot-count": str(SNAPSHOT_COUNT),
        "max-wals": str(_LOG_SEGMENTS),
        "quota-backend-bytes": str(settings.quota_bytes),
        "max-request-bytes": str(limits.MESSAGE_BYTES_MAX),  # see limits.MERGE_BYTES_MAX
        "cipher-suites": _CIPHERS,
        **(_BATCHING if settings.quota_bytes >= _BATCHING_QUOTA_BYTES_MIN else {}),
        **_corruption_checks(version, comparing=comparing),
    }
    flags = ["client-cert-auth", "peer-client-cert-auth", "pre-vote"]
    return [
        *etcd_wrapper.command(settings.binary),
        *(f"--{name}={value}" for name, value in options.items()),
        *(f"--{flag}" for flag in flags),
    ]


def _corruption_checks(version: Version, *, comparing: bool) -> dict[str, str]:
    if version >= _FEATURE_GATES_SINCE:
        initial = {"feature-gates": "InitialCorruptCheck=true"} if comparing else {}
        return {"corrupt-check-time": _CORRUPTION_CHECK_INTERVAL, **initial}
    initial = {"experimental-initial-corrupt-check": "true"} if comparing else {}
    return {"experimental-corrupt-check-time": _CORRUPTION_CHECK_INTERVAL, **initial}


def _listened_on(url: str) -> str:
    """Return the listen URL for an advertised URL. etcd accepts only IP addresses in listen URLs."""
    scheme, _, endpoint = url.partition("://")
    return f"{scheme}://{listened_on(endpoint)}"


@contextmanager
def timer_slack() -> Iterator[None]:
    """Let the kernel delay the timers of processes that this thread starts within the block, by up to 1 ms.

    This saves CPU time. While etcd is active, the Go runtime's monitor thread wakes up every 20 microseconds,
    which causes half of an idle member's context switches. etcd's own timers are 100 ms or longer.
    """
    _set_timer_slack(TIMER_SLACK_NANOSECONDS)
    try:
        yield
    finally:
        _set_timer_slack(0)  # restores the thread's default


def _set_timer_slack(nanoseconds: int) -> None:
    # A failure is ignored: without the slack, the member only uses more CPU time.
    ctypes.CDLL(None).prctl(_PR_SET_TIMERSLACK, *map(ctypes.c_ulong, (nanoseconds, 0, 0, 0)))
