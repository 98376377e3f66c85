"""The metrics for deploy/alerts.yml that query etcd or read files. They are computed only during a scrape."""

from __future__ import annotations

import warnings
from collections.abc import Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Final

from cryptography import x509
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.metrics_core import Metric

from hsm_pool.common.health.member_health import MemberHealth
from hsm_pool.common.settings import Identity
from hsm_pool.errors import FirmwareUnavailable
from hsm_pool.partition.firmware import expiry, locations
from hsm_pool.partition.firmware.bounded_reads import BoundedReads
from hsm_pool.partition.runtime import last_backup
from hsm_pool.partition.runtime.partition import Partition

_REPOSITORY_SECONDS: Final = 1.0


class CheckCollector:
    def __init__(self, partition: Partition) -> None:
        settings = partition.settings
        self._health = partition.health
        self._settings = settings
        self._reads = BoundedReads()
        identities = {
            "client": settings.client_plane,
            "peer": settings.peer_plane,
            "fabric": settings.fabric_plane,
            "node": settings.node_plane,
            "store": settings.store.identity,
        }
        # Read once, as the listeners do: a replaced file has no effect until the next start.
        self._certificates = {plane: _expiry_of(identity) for plane, identity in identities.items()}

    def collect(self) -> Iterator[Metric]:
        members = self._health.store_members()
        yield _labelled(
            "mhsm_store_member_healthy",
            "1 if an etcd member serves this partition a linearizable read, otherwise 0.",
            "member",
            {str(index): health is MemberHealth.HEALTHY for index, health in enumerate(members)},
        )
        yield _labelled(
            "mhsm_certificate_expiry_timestamp_seconds",
            "When a certificate of this partition, or its CA, expires.",
            "plane",
            self._certificates,
        )
        yield _labelled(
            "mhsm_firmware_expiry_timestamp_seconds",
            "When the firmware repository's metadata expires; 0 if it cannot be read.",
            "role",
            self._firmware_expiry(),
        )
        yield GaugeMetricFamily(
            "mhsm_last_backup_timestamp_seconds",
            "When this partition last finished a full backup; 0 if it never has.",
            value=last_backup.read(self._settings),
        )

    def _firmware_expiry(self) -> Mapping[str, float]:
        if not locations.has_repository(self._settings):
            return {}
        read = partial(expiry.expiry_times, Path(locations.settings_of(self._settings).repository))
        try:
            times = self._reads.run(read, _REPOSITORY_SECONDS, _REPOSITORY_SECONDS)
        except FirmwareUnavailable:
            times = {}
        return times or dict.fromkeys(expiry.ROLES, 0.0)


def _expiry_of(identity: Identity) -> float:
    """The CA file of an external store may be a bundle with outdated entries, so its newest one counts."""
    try:
        return min(*_expiry_times(identity.certificate_file), max(_expiry_times(identity.ca_file)))
    except (OSError, ValueError, x509.InvalidVersion):
        return 0.0


def _expiry_times(file: str) -> list[float]:
    with warnings.catch_warnings(action="ignore"):  # about outdated entries
        certificates = x509.load_pem_x509_certificates(Path(file).read_bytes())
    return [certificate.not_valid_after_utc.timestamp() for certificate in certificates]


def _labelled(name: str, text: str, label: str, values: Mapping[str, float]) -> GaugeMetricFamily:
    family = GaugeMetricFamily(name, text, labels=(label,))
    for key, value in values.items():
        family.add_metric((key,), float(value))
    return family
