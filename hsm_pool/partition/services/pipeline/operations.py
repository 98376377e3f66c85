"""The operations table: for each method, its allowed callers, required permissions and audit name.

Access is denied by default: a method that is not in the table cannot be called. The entries are named after
gRPC methods. The other APIs, such as REST, map each of their operations to one of these entries, so an
operation has the same permissions, call queue and audit log name in every API.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final

from hsm_pool import limits
from hsm_pool.common.audit.audited_operations import TRAITS, Traits
from hsm_pool.partition.core.access.host_access import HostAction
from hsm_pool.partition.core.access.roles import ACTION_OF_OPERATION, Action, DataAction
from hsm_pool.partition.core.access.vault_access import VaultAction


class Kind(StrEnum):
    CLIENT = "client/*"
    PARTITION = "partition/*"
    FABRIC = "fabric"
    NODE_AGENT = "node/*"


class Load(StrEnum):
    """The main kind of work that a call does. Calls of each kind have their own request queue and metrics."""

    CONTROL = "control"
    """Health, status, evidence and ceremonies."""
    MUTATION = "mutation"
    """Writes, which wait for the store."""
    OPERATION = "operation"
    """CPU-bound work: cryptography, reads and listings."""
    RSA_KEY = "rsa_key"
    """RSA key generation, which happens within a write."""


@dataclass(frozen=True, slots=True)
class Rule:
    """One method's entry in the operations table: who may call it, how it is queued and how it is audited."""

    method: str
    """The full gRPC method name: /package.Service/Method."""
    audit_name: str
    """Azure's operationName where Azure documents one, else the method's own name."""
    load: Load = Load.OPERATION
    actions: tuple[Action, ...] = ()
    """The data action that the method requires. A stream or a batch of writes lists several, and each of its
    operations requires one of them.
    """
    scoped: bool = False
    """Whether the request names a scope, such as a key. If so, the service checks the caller's roles at that
    scope.
    """
    seconds_max: float = limits.MUTATION_SECONDS_MAX
    """The maximum duration, regardless of the caller's deadline."""
    by_request_id: bool = False
    """Whether retries are deduplicated by request id. All other methods are safe to repeat."""
    callers: frozenset[Kind] = frozenset({Kind.CLIENT})
    polled: bool = False
    """Whether this is a status method that clients call frequently and that affects no key. Such a method is
    audited only when access is denied. It is also served while the audit log is unavailable, so that the
    status can report the cause.
    """
    testing: bool = False
    """Whether this is a test control, which only a pool created with ``--testing`` offers."""
    alternatives: tuple[Action, ...] = ()
    """The data actions that the pool also accepts. In a vault, Azure does not (the rule ``data-action``)."""

    @property
    def traits(self) -> Traits:
        return TRAITS[self.audit_name]


def _read(method: str, action: Action, audit_name: str = "", *, scoped: bool = False) -> Rule:
    return Rule(method, audit_name or method, actions=(action,), scoped=scoped)


def _change(
    method: str,
    action: Action,
    audit_name: str = "",
    *,
    scoped: bool = False,
    by_request_id: bool = True,
) -> Rule:
    rule = _read(method, action, audit_name, scoped=scoped)
    return replace(rule, load=Load.MUTATION, by_request_id=by_request_id)


def _crypto(method: str, *actions: DataAction, audit_name: str = "") -> Rule:
    seconds = limits.CRYPTO_SECONDS_MAX
    return Rule(method, audit_name or method, actions=actions, scoped=True, seconds_max=seconds)


def _ceremony(method: str, action: DataAction, audit_name: str = "", *, by_request_id: bool = False) -> Rule:
    rule = _read(method, action, audit_name)
    return replace(rule, load=Load.CONTROL, by_request_id=by_request_id)


def _test_control(method: str, *, changes: bool, seconds_max: float = limits.MUTATION_SECONDS_MAX) -> Rule:
    """Return the operations table entry for a test-only method, such as the one that advances the clock.

    The method requires a data action that only one built-in role has: Administrator.
    """
    action = DataAction.SETTINGS_WRITE if changes else DataAction.SETTINGS_READ
    return Rule(
        method, method, Load.CONTROL, (action,), seconds_max=seconds_max, by_request_id=changes, testing=True
    )


def _no_role(method: str, *callers: Kind, polled: bool = False) -> Rule:
    return Rule(method, method, Load.CONTROL, callers=frozenset(callers or {Kind.CLIENT}), polled=polled)


def _of(service: str, *rules: Rule) -> Iterable[Rule]:
    return (replace(rule, method=f"/{service}/{rule.method}") for rule in rules)


_A = DataAction
_V = VaultAction
CEREMONY_SERVICE: Final = "/mhsm.security_domain.v1.SecurityDomainService/"
"""The prefix of the security domain methods. They are also called before a pool is activated and while it is
locked, when role assignments cannot be read.
"""

_ROWS: tuple[Rule, ...] = (
    *_of(
        "mhsm.keys.v1.KeyService",
        _change("CreateKey", _A.KEYS_CREATE, "KeyCreate", scoped=True),
        _change("ImportKey", _A.KEYS_IMPORT, "KeyImport", scoped=True),
        _read("GetKey", _A.KEYS_READ, "KeyGet", scoped=True),
        _read("ListKeys", _A.KEYS_READ, "KeyList"),
        _read("ListKeyVersions", _A.KEYS_READ, "KeyListVersions", scoped=True),
        _change("UpdateKey", _A.KEYS_WRITE, "KeyUpdate", scoped=True),
        _change("DeleteKey", _A.KEYS_DELETE, "KeyDelete", scoped=True),
        _read("GetDeletedKey", _A.DELETED_KEYS_READ, "KeyGetDeleted", scoped=True),
        _read("ListDeletedKeys", _A.DELETED_KEYS_READ, "KeyListDeleted"),
        _change("RecoverDeletedKey", _A.DELETED_KEYS_RECOVER, "KeyRecover", scoped=True),
        _change("PurgeDeletedKey", _A.DELETED_KEYS_DELETE, "KeyPurge", scoped=True),
        _change("RotateKey", _A.KEYS_ROTATE, "KeyRotate", scoped=True),
        _read("GetKeyRotationPolicy", _A.KEYS_READ, "KeyRotationPolicyGet", scoped=True),
        _change("UpdateKeyRotationPolicy", _A.KEYS_WRITE, "KeyRotationPolicySet", scoped=True),
        _read("ReleaseKey", _A.KEYS_RELEASE, "KeyRelease", scoped=True),
        _read("GetKeyAttestation", _A.KEYS_READ, scoped=True),
        _read("BackupKey", _A.KEYS_BACKUP, "KeyBackup", scoped=True),
        _change("RestoreKey", _A.KEYS_RESTORE, "KeyRestore"),
    ),
    *_of(
        "mhsm.crypto.v1.CryptoService",
        _crypto("Sign", _A.KEYS_SIGN, audit_name="KeySign"),
        _crypto("Verify", _A.KEYS_VERIFY, audit_name="KeyVerify"),
        _crypto("Encrypt", _A.KEYS_ENCRYPT, audit_name="KeyEncrypt"),
        _crypto("EncryptWithIv", _A.KEYS_ENCRYPT),
        _crypto("Decrypt", _A.KEYS_DECRYPT, audit_name="KeyDecrypt"),
        _crypto("DecryptWithIv", _A.KEYS_DECRYPT),
        _crypto("WrapKey", _A.KEYS_WRAP, audit_name="KeyWrap"),
        _crypto("UnwrapKey", _A.KEYS_UNWRAP, audit_name="KeyUnwrap"),
        _crypto("SecureWrapKey", _A.KEYS_WRAP),
        _crypto("SecureUnwrapKey", _A.KEYS_UNWRAP),
        replace(_crypto("GetRandomBytes", _A.RANDOM), scoped=False),
        _crypto("StreamOperations", *ACTION_OF_OPERATION.values()),
        _crypto("StreamCalls", *ACTION_OF_OPERATION.values()),
    ),
    *_of(
        "mhsm.roles.v1.RoleService",
        _change("CreateRoleDefinition", _A.ROLE_DEFINITIONS_WRITE),
        _read("GetRoleDefinition", _A.ROLE_DEFINITIONS_READ),
        _read("ListRoleDefinitions", _A.ROLE_DEFINITIONS_READ),
        _change("DeleteRoleDefinition", _A.ROLE_DEFINITIONS_DELETE),
        _change("CreateRoleAssignment", _A.ROLE_ASSIGNMENTS_WRITE, scoped=True),
        _read("GetRoleAssignment", _A.ROLE_ASSIGNMENTS_READ, scoped=True),
        _read("ListRoleAssignments", _A.ROLE_ASSIGNMENTS_READ, scoped=True),
        _change("DeleteRoleAssignment", _A.ROLE_ASSIGNMENTS_DELETE, scoped=True),
    ),
    *_of(
        # Azure has fewer calls, so each step of a backup or ceremony needs the permission that starts it.
        "mhsm.backup.v1.BackupService",
        _change("StartBackup", _A.BACKUP_START, "BackupCreate", by_request_id=False),
        _read("ReadBackupPart", _A.BACKUP_START),
        _change("FinishBackup", _A.BACKUP_START, by_request_id=False),
        replace(_read("CheckRestore", _A.BACKUP_START), alternatives=(_A.RESTORE_START,)),
        _change("StartRestore", _A.RESTORE_START),
        replace(
            _change("StageRestorePart", _A.RESTORE_START, by_request_id=False),
            seconds_max=limits.STAGE_SECONDS_MAX,
        ),
        replace(
            _change("CommitRestore", _A.RESTORE_START, by_request_id=False),
            seconds_max=limits.STAGE_SECONDS_MAX,
        ),
        _change("CancelRestore", _A.RESTORE_START, by_request_id=False),
        _read("GetRestore", _A.RESTORE_STATUS),
        _change("RestoreKeyFromPart", _A.RESTORE_START, scoped=True),
    ),
    *_of(
        # REST only. Azure's clients call these, and the backup courier then calls the methods above.
        "mhsm.backup.v1.BackupJobs",
        _read("BeginBackup", _A.BACKUP_START),
        _read("BeginRestore", _A.RESTORE_START),
        replace(_read("GetBackupJob", _A.BACKUP_STATUS), polled=True),
        replace(_read("GetRestoreJob", _A.RESTORE_STATUS), polled=True),
    ),
    *_of(
        CEREMONY_SERVICE.strip("/"),
        _ceremony(
            "DownloadSecurityDomain", _A.SECURITY_DOMAIN_DOWNLOAD, "SecurityDomainBackup", by_request_id=True
        ),
        _ceremony("InitRecovery", _A.SECURITY_DOMAIN_TRANSFER_KEY_READ),
        _ceremony("VerifySecurityDomain", _A.SECURITY_DOMAIN_TRANSFER_KEY_READ),
        _ceremony("RotateShares", _A.SECURITY_DOMAIN_DOWNLOAD),
        _ceremony("NewGeneration", _A.SECURITY_DOMAIN_DOWNLOAD),
        _ceremony("AnnounceRescue", _A.SECURITY_DOMAIN_DOWNLOAD),
        _ceremony("WithdrawRescue", _A.SECURITY_DOMAIN_DOWNLOAD),
        _no_role("CancelRescue"),  # the handler checks an officer's signature
        _ceremony("RotateKeyEncryptionKey", _A.SECURITY_DOMAIN_DOWNLOAD),
        _ceremony("SubmitShare", _A.SECURITY_DOMAIN_UPLOAD),
        _ceremony("UploadRestoreBlob", _A.SECURITY_DOMAIN_UPLOAD),
        _ceremony("GetCeremony", _A.SECURITY_DOMAIN_UPLOAD_READ, "SecurityDomainBackupStatusGet"),
        _ceremony("CancelCeremony", _A.SECURITY_DOMAIN_UPLOAD),
    ),
    *_of(
        # Azure has no data action for logs, which it exports by other means. Use one that only the
        # Administrator role has.
        "mhsm.audit.v1.AuditService",
        _read("QueryRecords", _A.SECURITY_DOMAIN_UPLOAD_READ),
        replace(_read("GetCheckpoint", _A.SECURITY_DOMAIN_UPLOAD_READ), polled=True),
        _read("GetInclusionProof", _A.SECURITY_DOMAIN_UPLOAD_READ),
        _read("GetConsistencyProof", _A.SECURITY_DOMAIN_UPLOAD_READ),
        _read("ExportRecords", _A.SECURITY_DOMAIN_UPLOAD_READ),
    ),
    *_of(
        # Findings name objects in any vault, so listing them requires the same action as the audit log.
        "mhsm.compat.v1.CompatService",
        replace(_read("ListFindings", _A.SECURITY_DOMAIN_UPLOAD_READ), polled=True),
        _read("ClearFindings", _A.SETTINGS_WRITE),
    ),
    *_of(
        # REST only, for Azure's clients.
        "mhsm.settings.v1.SettingsService",
        _read("ListSettings", _A.SETTINGS_READ, "ManagedHsmSettingsGet"),
        _read("GetSetting", _A.SETTINGS_READ, "ManagedHsmSettingsGet"),
        _change("UpdateSetting", _A.SETTINGS_WRITE, "ManagedHsmSettingsUpdate", by_request_id=False),
    ),
    *_of(
        # REST only. They are audited under their own names: Azure's log names only the calls that it forwards
        # to the external key manager.
        "mhsm.external_keys.v1.ExternalKeyManagerService",
        _read("GetEkmConnection", _A.EKM_READ),
        _change("CreateEkmConnection", _A.EKM_WRITE, by_request_id=False),
        _change("UpdateEkmConnection", _A.EKM_WRITE, by_request_id=False),
        _change("DeleteEkmConnection", _A.EKM_DELETE, by_request_id=False),
        _read("GetEkmCertificate", _A.EKM_READ),
        _read("CheckEkmConnection", _A.EKM_READ),
        _read("ListEkmPrivateEndpoints", _A.EKM_READ),
        _read("GetEkmPrivateEndpoint", _A.EKM_READ),
        _change("CreateEkmPrivateEndpoint", _A.EKM_WRITE, by_request_id=False),
        _change("DeleteEkmPrivateEndpoint", _A.EKM_DELETE, by_request_id=False),
        replace(_read("GetEkmPrivateEndpointOperation", _A.EKM_READ), polled=True),
    ),
    *_of(
        # Through Resource Manager, a management action is an alternative to these; see to_manage().
        "mhsm.vaults.v1.VaultService",
        _change("CreateVault", _A.SETTINGS_WRITE, "VaultPut"),
        _read("GetVault", _A.SETTINGS_READ, "VaultGet"),
        _read("ListVaults", _A.SETTINGS_READ),
        _change("UpdateVault", _A.SETTINGS_WRITE, "VaultPatch"),
        _change("DeleteVault", _A.SETTINGS_WRITE, "VaultDelete"),
        _change("RecoverDeletedVault", _A.SETTINGS_WRITE, "VaultRecover"),
        _change("PurgeDeletedVault", _A.SETTINGS_WRITE, "VaultPurge"),
    ),
    *_of(
        # REST only: a vault's secrets and keys as resources. Even reading them needs more than GetVault does.
        "mhsm.resources.v1.ResourceManager",
        _read("ListSecretResources", _A.SETTINGS_WRITE),
        _read("GetSecretResource", _A.SETTINGS_WRITE),
        _change("PutSecretResource", _A.SETTINGS_WRITE, by_request_id=False),
        _change("PatchSecretResource", _A.SETTINGS_WRITE, by_request_id=False),
        _read("ListKeyResources", _A.SETTINGS_WRITE),
        _read("GetKeyResource", _A.SETTINGS_WRITE),
        _change("PutKeyResource", _A.SETTINGS_WRITE, by_request_id=False),
        _no_role("DeleteChildResource"),  # always rejected
        replace(_no_role("GetDeploymentSecret"), load=Load.OPERATION),  # its handler checks the roles
    ),
    *_of(
        "mhsm.secrets.v1.SecretService",
        _change("SetSecret", _V.SECRETS_SET, "SecretSet", scoped=True),
        _read("GetSecret", _V.SECRETS_GET, "SecretGet", scoped=True),
        _read("ListSecrets", _V.SECRETS_READ_METADATA, "SecretList", scoped=True),
        _read("ListSecretVersions", _V.SECRETS_READ_METADATA, "SecretListVersions", scoped=True),
        _change("UpdateSecret", _V.SECRETS_UPDATE, "SecretUpdate", scoped=True),
        _change("DeleteSecret", _V.SECRETS_DELETE, "SecretDelete", scoped=True),
        _read("GetDeletedSecret", _V.SECRETS_READ_METADATA, "SecretGetDeleted", scoped=True),
        _read("ListDeletedSecrets", _V.SECRETS_READ_METADATA, "SecretListDeleted", scoped=True),
        _change("RecoverDeletedSecret", _V.SECRETS_RECOVER, "SecretRecover", scoped=True),
        _change("PurgeDeletedSecret", _V.SECRETS_PURGE, "SecretPurge", scoped=True),
        _read("BackupSecret", _V.SECRETS_BACKUP, "SecretBackup", scoped=True),
        _change("RestoreSecret", _V.SECRETS_RESTORE, "SecretRestore", scoped=True),
    ),
    *_of(
        "mhsm.certificates.v1.CertificateService",
        _change("CreateCertificate", _V.CERTIFICATES_CREATE, "CertificateCreate", scoped=True),
        _change("ImportCertificate", _V.CERTIFICATES_IMPORT, "CertificateImport", scoped=True),
        _change("MergeCertificate", _V.CERTIFICATES_CREATE, "CertificatePendingMerge", scoped=True),
        _read("GetCertificate", _V.CERTIFICATES_READ, "CertificateGet", scoped=True),
        _read("ListCertificates", _V.CERTIFICATES_READ, "CertificateList", scoped=True),
        _read("ListCertificateVersions", _V.CERTIFICATES_READ, "CertificateListVersions", scoped=True),
        _change("UpdateCertificate", _V.CERTIFICATES_UPDATE, "CertificateUpdate", scoped=True),
        _read("GetCertificatePolicy", _V.CERTIFICATES_READ, "CertificatePolicyGet", scoped=True),
        _change("UpdateCertificatePolicy", _V.CERTIFICATES_UPDATE, "CertificatePolicyUpdate", scoped=True),
        _read("GetCertificateOperation", _V.CERTIFICATES_READ, "CertificatePendingGet", scoped=True),
        _change(
            "UpdateCertificateOperation", _V.CERTIFICATES_UPDATE, "CertificatePendingUpdate", scoped=True
        ),
        replace(
            _change(
                "DeleteCertificateOperation", _V.CERTIFICATES_UPDATE, "CertificatePendingDelete", scoped=True
            ),
            alternatives=(_V.CERTIFICATES_DELETE,),
        ),
        _change("DeleteCertificate", _V.CERTIFICATES_DELETE, "CertificateDelete", scoped=True),
        _read("GetDeletedCertificate", _V.CERTIFICATES_READ, "CertificateGetDeleted", scoped=True),
        _read("ListDeletedCertificates", _V.CERTIFICATES_READ, "CertificateListDeleted", scoped=True),
        _change("RecoverDeletedCertificate", _V.CERTIFICATES_RECOVER, "CertificateRecover", scoped=True),
        _change("PurgeDeletedCertificate", _V.CERTIFICATES_PURGE, "CertificatePurge", scoped=True),
        _read("BackupCertificate", _V.CERTIFICATES_BACKUP, "CertificateBackup", scoped=True),
        _change("RestoreCertificate", _V.CERTIFICATES_RESTORE, "CertificateRestore", scoped=True),
        replace(
            _read("GetContacts", _V.CONTACTS_WRITE, "CertificateContactsGet", scoped=True),
            alternatives=(_V.CERTIFICATES_READ,),
        ),
        _change("SetContacts", _V.CONTACTS_WRITE, "CertificateContactsSet", scoped=True),
        _change("DeleteContacts", _V.CONTACTS_WRITE, "CertificateContactsDelete", scoped=True),
        _read("ListIssuers", _V.ISSUERS_READ, "CertificateIssuersList", scoped=True),
        _read("GetIssuer", _V.ISSUERS_READ, "CertificateIssuerGet", scoped=True),
        _change("SetIssuer", _V.ISSUERS_WRITE, "CertificateIssuerSet", scoped=True),
        _change("UpdateIssuer", _V.ISSUERS_WRITE, "CertificateIssuerUpdate", scoped=True),
        _change("DeleteIssuer", _V.ISSUERS_DELETE, "CertificateIssuerDelete", scoped=True),
    ),
    *_of(
        # Each write of a batch is also authorized and audited under its own method.
        "mhsm.batch.v1.BatchService",
        Rule(
            "BatchWrite",
            "BatchWrite",
            Load.MUTATION,
            (_V.SECRETS_SET, _A.KEYS_CREATE, _A.KEYS_IMPORT),
            scoped=True,
        ),
    ),
    *_of(
        "mhsm.testing.v1.TestingService",
        _test_control("GetClock", changes=False),
        _test_control("AdvanceClock", changes=True, seconds_max=limits.CLOCK_ADVANCE_SECONDS_MAX),
        _test_control("AddFault", changes=True),
        _test_control("ListFaults", changes=False),
        _test_control("ClearFaults", changes=True),
        _test_control("SetRoleDelay", changes=True),
        _test_control("SetBaseline", changes=True),
        _test_control("Reset", changes=True),
    ),
    *_of(
        # Served only with --payment.
        "mhsm.payment.v1.PaymentService",
        _read("GetPaymentStatus", _A.SETTINGS_READ),
        _change("BeginPaymentCeremony", _A.SETTINGS_WRITE, by_request_id=False),
        _change("ApprovePaymentCeremony", _A.SETTINGS_WRITE, by_request_id=False),
        _change("CancelPaymentCeremony", _A.SETTINGS_WRITE, by_request_id=False),
    ),
    *_of(
        # All payShield host commands. The audit record names the command.
        "mhsm.payment.v1.HostCommands",
        _read("Run", HostAction.HOST_COMMANDS, "PaymentHostCommand", scoped=True),
    ),
    # Methods that any client of the pool may call without a role.
    *_of(
        # Azure's clients call this at login, whatever state the pool is in.
        "mhsm.resources.v1.ResourceManager",
        _no_role("ListSubscriptions", polled=True),
        # Resource Manager calls this to authorize each request. It returns only the caller's own roles.
        replace(_no_role("ListPermissions", polled=True), load=Load.OPERATION),
        _no_role("GetLatestReset", polled=True),
        _no_role("RecordFinding", polled=True),  # the handler checks the caller
        replace(_no_role("SetAzurePolicy"), load=Load.MUTATION),  # the handler checks the caller
    ),
    *_of(
        # REST only. The handlers check the roles, so that a request that waits does not keep the pool awake.
        "mhsm.events.v1.EventFeed",
        replace(_no_role("ReadEvents", polled=True), load=Load.OPERATION),
        replace(_no_role("ReadDiagnostics", polled=True), load=Load.OPERATION),
        replace(_no_role("WatchVault"), load=Load.MUTATION),
        replace(_no_role("UnwatchVault"), load=Load.MUTATION),
    ),
    *_of(
        "mhsm.pool.v1.PoolService",
        _no_role("GetPartitionStatus", polled=True),
        _no_role("GetEvidence"),
    ),
    *_of(
        "grpc.health.v1.Health",
        _no_role("Check", Kind.CLIENT, Kind.FABRIC, polled=True),
        _no_role("List", polled=True),
        _no_role("Watch", polled=True),
    ),
    *_of(
        # The handlers of the link's methods check the caller.
        "mhsm.region.v1.RegionService",
        _no_role("GetRegionStatus", polled=True),
        replace(_test_control("SetRegionLag", changes=True), by_request_id=False),
        _no_role("ExchangeChanges", polled=True),
        _no_role("OfferHandover", polled=True),
        _no_role("RequestHandover", polled=True),
        _no_role("GrantHandover"),
        _no_role("AcceptHandover"),
    ),
    # Describes the client plane; the descriptors are public.
    *_of("grpc.reflection.v1.ServerReflection", _no_role("ServerReflectionInfo")),
    *_of("grpc.reflection.v1alpha.ServerReflection", _no_role("ServerReflectionInfo")),
    # Internal planes. Cosign is not audited, or two partitions' logs would make each other grow forever.
    *_of(
        "mhsm.peer.v1.PeerService",
        _no_role("BeginHeal", Kind.PARTITION, polled=True),
        _no_role("Heal", Kind.PARTITION),
        _no_role("Cosign", Kind.PARTITION, polled=True),
        _no_role("GetFindings", Kind.PARTITION, polled=True),
        _no_role("ForgetFindings", Kind.PARTITION, polled=True),
        _no_role("WatchReceipts", Kind.PARTITION, polled=True),
        _no_role("CheckVersions", Kind.PARTITION, polled=True),
        _no_role("SetTransition", Kind.PARTITION, polled=True),
    ),
    *_of(
        "mhsm.enclave.v1.EnclaveService",
        _no_role("GetStatus", Kind.FABRIC, polled=True),
        _no_role("Drain", Kind.FABRIC),
        _no_role("Resume", Kind.FABRIC),
        _no_role("Relinquish", Kind.FABRIC),
        _no_role("Restart", Kind.FABRIC),
        _no_role("Heal", Kind.FABRIC),
        _no_role("StageFirmware", Kind.FABRIC),
        _no_role("ActivateFirmware", Kind.FABRIC),
    ),
    *_of(
        "mhsm.node.v1.NodeService",
        _no_role("NotifyExit", Kind.NODE_AGENT),
        _no_role("GetAdmission", Kind.NODE_AGENT, polled=True),
    ),
)

OPERATIONS: Final = {rule.method: rule for rule in _ROWS}
"""The rule for every method, by full method name."""

_SHORT: Final = frozenset({*limits.STREAMED_METHODS, "GetRandomBytes", "GetKey", "GetSecret"})
SHORT_METHODS: Final = frozenset(method for method in OPERATIONS if method.rpartition("/")[2] in _SHORT)
"""The methods whose calls share a thread with others. They usually take well under a millisecond, and call
``Deadline.may_block`` before anything longer, and before they have any effect.
"""

_VAULT_PACKAGES: Final = ("keys", "crypto", "secrets", "certificates", "vaults", "resources")
_DURING_FAILOVER: Final = frozenset(
    {
        *("GetKey", "ListKeys", "ListKeyVersions", "BackupKey"),
        *("GetSecret", "ListSecrets", "ListSecretVersions", "BackupSecret"),
        *("GetCertificate", "ListCertificates", "ListCertificateVersions", "BackupCertificate"),
        *("Encrypt", "Decrypt", "WrapKey", "UnwrapKey", "Sign", "Verify"),
        # Other forms of the same operations.
        *("EncryptWithIv", "DecryptWithIv", "StreamOperations", "StreamCalls"),
        *("SecureWrapKey", "SecureUnwrapKey"),
        *("GetKeyResource", "ListKeyResources", "GetSecretResource", "ListSecretResources"),
        *("GetDeploymentSecret", "GetVault", "ListVaults"),
    }
)
"""Source: https://learn.microsoft.com/azure/reliability/reliability-key-vault"""
PRIMARY_ONLY: Final = frozenset(
    method
    for method, rule in OPERATIONS.items()
    if rule.actions
    and method.split(".")[1] in _VAULT_PACKAGES
    and method.rpartition("/")[2] not in _DURING_FAILOVER
)
"""The methods that a vault rejects while it is failed over. Role assignments are not part of a vault."""


_ONCE_FOR_BOTH_REGIONS: Final = frozenset(
    {
        *("DownloadSecurityDomain", "RotateShares", "NewGeneration", "AnnounceRescue", "WithdrawRescue"),
        *("StartRestore", "UpdateSetting"),
        *("CreateEkmConnection", "CreateEkmPrivateEndpoint", "CreateVault"),
        *("SetRoleDelay", "SetBaseline", "Reset"),
    }
)
PRIMARY_REGION_ONLY: Final = frozenset(
    method for method in OPERATIONS if method.rpartition("/")[2] in _ONCE_FOR_BOTH_REGIONS
)
"""The methods that a Managed HSM's extension rejects."""

_IN_VAULTS: Final[Mapping[DataAction, Action]] = {
    _A.KEYS_READ: _V.KEYS_READ,
    _A.KEYS_WRITE: _V.KEYS_UPDATE,
    _A.KEYS_ROTATE: _V.KEYS_ROTATE,
    _A.KEYS_CREATE: _V.KEYS_CREATE,
    _A.KEYS_DELETE: _V.KEYS_DELETE,
    _A.KEYS_IMPORT: _V.KEYS_IMPORT,
    _A.KEYS_RELEASE: _V.KEYS_RELEASE,
    _A.KEYS_BACKUP: _V.KEYS_BACKUP,
    _A.KEYS_RESTORE: _V.KEYS_RESTORE,
    _A.KEYS_ENCRYPT: _V.KEYS_ENCRYPT,
    _A.KEYS_DECRYPT: _V.KEYS_DECRYPT,
    _A.KEYS_WRAP: _V.KEYS_WRAP,
    _A.KEYS_UNWRAP: _V.KEYS_UNWRAP,
    _A.KEYS_SIGN: _V.KEYS_SIGN,
    _A.KEYS_VERIFY: _V.KEYS_VERIFY,
    _A.DELETED_KEYS_READ: _V.KEYS_READ,
    _A.DELETED_KEYS_RECOVER: _V.KEYS_RECOVER,
    _A.DELETED_KEYS_DELETE: _V.KEYS_PURGE,
}
"""Maps each Managed HSM key action to the equivalent vault action."""
_ROTATION_POLICIES: Final[Mapping[str, Action]] = {
    "/mhsm.keys.v1.KeyService/GetKeyRotationPolicy": _V.ROTATION_POLICIES_READ,
    "/mhsm.keys.v1.KeyService/UpdateKeyRotationPolicy": _V.ROTATION_POLICIES_WRITE,
}


def in_vault(method: str, action: Action) -> Action:
    """Return the data action that ``method`` needs in a vault, given the one it needs on the Managed HSM."""
    if not isinstance(action, DataAction):
        return action
    return _ROTATION_POLICIES.get(method, _IN_VAULTS.get(action, action))


def to_manage(action: Action) -> DataAction:
    """Return the local data action that allows a Resource Manager request without a role of Azure RBAC.

    ``action`` is that of the request's row. The objects in a vault need permission to change the pool's
    settings, with which the caller could also give itself an access policy.
    """
    is_local = isinstance(action, DataAction) and action.value.startswith(("role", "settings/"))
    return DataAction(action.value) if is_local else _A.SETTINGS_WRITE


def audit_name(method: str) -> str:
    """Return a method's operationName in the audit log, or the bare name of an unknown method."""
    rule = OPERATIONS.get(method)
    return rule.audit_name if rule else method.rpartition("/")[2]


def is_polled(method: str) -> bool:
    """Return whether clients call ``method`` periodically, as they do a health check.

    Calls to such methods are audited only when access is denied.
    """
    rule = OPERATIONS.get(method)
    return rule is not None and rule.polled
