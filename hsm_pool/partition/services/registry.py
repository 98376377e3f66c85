"""Creates a partition's services, which the gRPC and REST APIs share."""

from __future__ import annotations

from functools import partial

from hsm_pool.partition.ceremony.ceremonies import Ceremonies
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.services.admin.administrator import Administrator
from hsm_pool.partition.services.admin.audit_log import AuditRecords
from hsm_pool.partition.services.admin.azure_policy import AzurePolicy
from hsm_pool.partition.services.admin.backup_jobs import BackupJobs
from hsm_pool.partition.services.admin.backups import Backups
from hsm_pool.partition.services.admin.pool import PoolStatus
from hsm_pool.partition.services.admin.pool_settings import PoolSettings
from hsm_pool.partition.services.admin.regions import Regions
from hsm_pool.partition.services.admin.roles import Roles
from hsm_pool.partition.services.admin.security_domain import SecurityDomain
from hsm_pool.partition.services.compat.compatibility import Compatibility
from hsm_pool.partition.services.keys.crypto import Crypto
from hsm_pool.partition.services.keys.external.external_endpoints import ExternalEndpoints
from hsm_pool.partition.services.keys.external.external_keys import ExternalKeys
from hsm_pool.partition.services.keys.key_creation import KeyCreation
from hsm_pool.partition.services.keys.key_release import KeyReleases
from hsm_pool.partition.services.keys.keys import Keys
from hsm_pool.partition.services.keys.secure_wrap import SecureWraps
from hsm_pool.partition.services.objects.objects import Objects
from hsm_pool.partition.services.pipeline.error_translation import ErrorTranslator
from hsm_pool.partition.services.pipeline.load_shedding import CallQueues
from hsm_pool.partition.services.pipeline.pipeline import RequestPipeline
from hsm_pool.partition.services.pipeline.role_check import RoleCheck
from hsm_pool.partition.services.testing.clock import ObjectClock
from hsm_pool.partition.services.testing.fault_injector import FaultInjector
from hsm_pool.partition.services.testing.faults import Faults
from hsm_pool.partition.services.testing.reset import Resets
from hsm_pool.partition.services.vaults.certificates import Certificates
from hsm_pool.partition.services.vaults.diagnostics import DiagnosticFeed
from hsm_pool.partition.services.vaults.events import VaultEvents
from hsm_pool.partition.services.vaults.secrets import Secrets
from hsm_pool.partition.services.vaults.vaults import Vaults
from hsm_pool.partition.tokens.attestation import AttestationVerifier


class Services:
    """The services that implement the client operations in :data:`.operations.OPERATIONS`."""

    def __init__(self, partition: Partition, ceremonies: Ceremonies) -> None:
        settings = partition.settings
        token_issuer = settings.tokens.issuer if settings.tokens and settings.has_development_issuer else ""
        attestations = AttestationVerifier(settings.attestation_authorities, token_issuer=token_issuer)
        self.queues = CallQueues()
        self.translate = ErrorTranslator(partition)
        self.administrator = Administrator(partition)
        pipeline = partial(
            RequestPipeline,
            settings.index,
            partition.audit.log,
            RoleCheck(partition),
            self.translate,
            check_provisional=self.administrator.check_provisional,
        )
        self.pipeline = pipeline(self.queues)
        """The pipeline of every API that clients call."""
        self.internal_pipeline = pipeline(None)
        """The pipeline of the peer, fabric and node planes."""
        self.backups = Backups(partition)
        self.backup_jobs = BackupJobs(settings)
        self.objects = Objects(partition, self.backups)
        self.compatibility = Compatibility(partition)
        self.keys = Keys(partition, self.compatibility)
        self.key_creation = KeyCreation(partition, self.queues)
        self.key_releases = KeyReleases(partition, attestations)
        self.external_keys = ExternalKeys(partition)
        self.external_endpoints = ExternalEndpoints(partition)
        self.crypto = Crypto(partition, self.external_keys)
        self.secure_wraps = SecureWraps(partition, attestations)
        self.roles = Roles(partition)
        self.settings = PoolSettings(partition)
        self.vaults = Vaults(partition)
        self.events = VaultEvents(partition)
        self.secrets = Secrets(partition, self.compatibility)
        self.certificates = Certificates(partition)
        self.security_domain = SecurityDomain(partition, ceremonies)
        self.audit_records = AuditRecords(partition)
        self.diagnostics = DiagnosticFeed(partition)
        partition.on_violation = self.compatibility.record_violation
        self.azure_policy = AzurePolicy(partition)
        self.pool_status = PoolStatus(partition, ceremonies)
        self.regions = Regions(partition, self.compatibility)
        self.clock = ObjectClock(partition)
        self.faults = Faults(partition)
        self.resets = Resets(partition, self.compatibility)
        self.fault_injector = FaultInjector(partition) if settings.testing else None
