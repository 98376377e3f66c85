"""G1: a member starts with the currently installed etcd, with corruption checks enabled."""

from __future__ import annotations

import shutil
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from hsm_pool import limits
from hsm_pool.common.health.etcd_versions import Version
from hsm_pool.common.settings import StoreMemberSettings
from hsm_pool.node.etcd.store_member import command, command_of
from tests.unit.node.node_agent.node_directory import node

HELP_OF_3_7 = """
    advertise-client-urls auth-token auth-token-ttl auto-compaction-mode auto-compaction-retention
    auto-tls backend-batch-interval backend-batch-limit backend-bbolt-freelist-type bcrypt-cost
    bootstrap-defrag-threshold-megabytes cert-file cipher-suites client-cert-allowed-hostname
    client-cert-auth client-cert-file client-crl-file client-key-file compact-hash-check-time
    compaction-batch-limit compaction-sleep-interval corrupt-check-time cors data-dir discovery
    discovery-cacert discovery-cert discovery-dial-timeout discovery-endpoints discovery-fallback
    discovery-insecure-skip-tls-verify discovery-insecure-transport discovery-keepalive-time
    discovery-keepalive-timeout discovery-key discovery-password discovery-proxy
    discovery-request-timeout discovery-srv discovery-srv-name discovery-token discovery-user
    distributed-tracing-address distributed-tracing-instance-id distributed-tracing-sampling-rate
    distributed-tracing-service-name downgrade-check-time election-timeout
    enable-distributed-tracing enable-grpc-gateway enable-log-rotation enable-pprof feature-gates
    force-new-cluster grpc-keepalive-interval grpc-keepalive-min-time grpc-keepalive-timeout
    heartbeat-interval host-whitelist initial-advertise-peer-urls initial-cluster
    initial-cluster-state initial-cluster-token initial-election-tick-advance key-file
    listen-client-http-urls listen-client-urls listen-metrics-urls listen-peer-urls log-format
    log-level log-outputs log-rotation-config-json logger max-concurrent-streams max-learners
    max-request-bytes max-snapshots max-txn-ops max-wals memory-mlock metrics name peer-auto-tls
    peer-cert-allowed-cn peer-cert-allowed-hostname peer-cert-file peer-client-cert-auth
    peer-client-cert-file peer-client-key-file peer-crl-file peer-key-file
    peer-skip-client-san-verification peer-trusted-ca-file pre-vote quota-backend-bytes
    raft-read-timeout raft-write-timeout self-signed-cert-validity snapshot-catchup-entries
    snapshot-count socket-reuse-address socket-reuse-port strict-reconfig-check tls-max-version
    tls-min-version trusted-ca-file unsafe-no-fsync v2-deprecation wal-dir warning-apply-duration
    warning-unary-request-duration watch-progress-notify-interval
"""
"""The options that `etcd --help` of 3.7.1 lists (server/etcdmain/help.go)."""
EXPERIMENTAL = {"--experimental-corrupt-check-time=30s", "--experimental-initial-corrupt-check=true"}
STABLE = {"--corrupt-check-time=30s", "--feature-gates=InitialCorruptCheck=true"}
INITIAL = {"--experimental-initial-corrupt-check=true", "--feature-gates=InitialCorruptCheck=true"}


@pytest.fixture
def member(tmp_path: Path) -> StoreMemberSettings:
    settings = node(tmp_path, 1).store_member
    assert settings
    return settings


@pytest.mark.parametrize("version", [(3, 7, 0), (3, 7, 1), (3, 10, 0), (4, 0, 0)])
def test_the_flags_that_were_removed_are_not_given(member: StoreMemberSettings, version: Version) -> None:
    given = command_of(member, version, joining=False, comparing=True)[1:]
    assert {flag.removeprefix("--").partition("=")[0] for flag in given} <= set(HELP_OF_3_7.split())
    assert set(given) >= STABLE


@pytest.mark.parametrize(
    ("version", "checks", "others"),
    [
        ((3, 4, 0), EXPERIMENTAL, STABLE),
        ((3, 5, 30), EXPERIMENTAL, STABLE),
        ((3, 6, 0), STABLE, EXPERIMENTAL),
    ],
)
def test_corruption_checks_use_the_flags_of_each_version(
    member: StoreMemberSettings, version: Version, checks: set[str], others: set[str]
) -> None:
    given = set(command_of(member, version, joining=False, comparing=True))
    assert given >= checks
    assert not given & others
    assert set(command_of(member, version, joining=False, comparing=False)) == given - INITIAL


@pytest.mark.parametrize(
    ("quota_bytes", "deferred"), [(limits.STORE_QUOTA_BYTES, True), (limits.STORE_QUOTA_BYTES_MIN, False)]
)
def test_only_a_large_store_defers_updates_of_its_database_file(
    member: StoreMemberSettings, quota_bytes: int, deferred: bool
) -> None:
    given = command_of(replace(member, quota_bytes=quota_bytes), (3, 4, 0), joining=False, comparing=False)
    assert any(flag.startswith("--backend-batch-interval=") for flag in given) == deferred


@pytest.mark.parametrize("version", [(3, 4, 0), (3, 5, 30), (3, 6, 0), (3, 7, 0)])
@pytest.mark.parametrize("joining", [False, True])
def test_automatic_compaction_is_off(member: StoreMemberSettings, version: Version, joining: bool) -> None:
    """Only the partitions know which revisions they have applied."""
    given = command_of(member, version, joining=joining, comparing=True)
    assert [flag for flag in given if flag.startswith("--auto-compaction")] == []


def test_cipher_suites_have_names_that_old_builds_know(member: StoreMemberSettings) -> None:
    """conda-forge's 3.4.16, built with Go 1.13, exits on TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256."""
    given = command_of(member, (3, 4, 16), joining=False, comparing=False)
    (suites,) = (flag.partition("=")[2] for flag in given if flag.startswith("--cipher-suites="))
    assert all(name.startswith("TLS_ECDHE_ECDSA_WITH_AES_") and "_GCM_" in name for name in suites.split(","))


def test_the_installed_etcd_accepts_the_flags(member: StoreMemberSettings) -> None:
    """All flags are parsed before --version exits."""
    binary = shutil.which("etcd")
    assert binary
    url = "https://127.0.0.1:1"
    member = replace(member, binary=binary, client_url=url, peer_url=url)
    run = subprocess.run([*command(member, joining=False), "--version"], capture_output=True, check=False)
    assert (run.returncode, run.stdout[:13]) == (0, b"etcd Version:"), run.stderr


def test_the_version_of_a_replaced_binary_is_checked_again(
    member: StoreMemberSettings, tmp_path: Path
) -> None:
    """As after a system upgrade, which the pool would not otherwise notice."""
    binary = tmp_path / "etcd"
    member = replace(member, binary=str(binary))
    for version, flags in (("3.5.30", EXPERIMENTAL), ("3.7.1", STABLE), ("3.4.23", EXPERIMENTAL)):
        binary.write_text(f"#!/bin/sh\necho etcd Version: {version}\n")
        binary.chmod(0o700)
        assert set(command(member, joining=False)) >= flags


@pytest.mark.parametrize(
    ("says", "cause"), [("3.5.1", "loses data"), ("3.3.27", "too old"), ("", "not etcd")]
)
def test_an_unusable_etcd_is_reported_in_the_member_log(
    member: StoreMemberSettings, tmp_path: Path, says: str, cause: str
) -> None:
    binary = tmp_path / "etcd"
    binary.write_text(f"#!/bin/sh\necho etcd Version: {says}\n")
    binary.chmod(0o700)
    member = replace(member, binary=str(binary))
    error = command(member, joining=False)
    assert error[0] == sys.executable
    run = subprocess.run(error, capture_output=True, text=True, check=False)
    assert run.returncode
    assert cause in run.stderr
