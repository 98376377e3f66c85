"""The table of compatibility rules: restrictions of real Azure that the pool can check requests against.

A violation is recorded. If the rule is enforced, which ``strictness.py`` decides, the request also gets the
response that Azure would send. The checks are in ``partition/api/rest/compat``, or in the cloud process,
which uses ``cloud/resource_manager/compat.py``.
``scripts/generators/generate-compatibility-page`` writes this table to docs/reference/compatibility-rules.md.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

FINDINGS_PATH: Final = "/_mhsm/compat/findings"
REPORTER: Final = "compatibility reporter"
"""The named principal that may add findings. Because of the space, only the cloud process can act as it."""
RESOURCE_MANAGER: Final = "Resource Manager"
VAULT_SETTINGS: Final = "the vault's settings"
"""What an Azure Policy finding names instead of an object."""


class Enforced(Enum):
    BY_DEFAULT = auto()
    IN_TESTING_POOLS = auto()
    """It takes hours, which only a testing pool's clock can skip. Other pools need ``--strict``."""
    IF_STRICT = auto()
    """Its evidence is thin, or its verdict depends on the machine's speed."""
    NEVER = auto()


@dataclass(frozen=True, slots=True)
class CompatRule:
    """One restriction that real Azure enforces on requests, with advice on how to comply with it."""

    name: str
    azure: str
    """What Azure does."""
    remedy: str
    source: str
    detectable: bool = True
    """Whether the pool can detect a violation. It is false if correct and incorrect clients send the same
    requests, in which case no finding is recorded.
    """
    service: str = ""
    """The service of the cloud process that checks the rule; empty if the partitions do."""
    notice: bool = False
    """Whether Azure still accepts the request. It is then reported as a notice, apart from the findings."""
    enforced: Enforced = Enforced.BY_DEFAULT

    @property
    def can_reject(self) -> bool:
        return not self.notice and self.enforced is not Enforced.NEVER

    def explanation(self, message: str) -> str:
        """Return the text that the pool adds to Azure's error. ``message`` is that of the finding."""
        return f"Compatibility rule {self.name}: the client {message}. {self.remedy}"


_RECORDINGS: Final = "Azure responses that are recorded in the tests of Microsoft's SDKs"
_CHECKLIST: Final = (
    "the Keyring project's checks against real Azure vaults (`docs/real-vault-checklist.md` in that project)"
)
_DOCUMENTATION: Final = "Key Vault documentation"
_MANAGEMENT_API: Final = "The specification of Key Vault's management API"

ASYNC_DELETE: Final = CompatRule(
    "async-delete",
    "Azure returns 409 until the deletion completes, and 404 for the deleted object.",
    "Wait for the deletion: call wait() on the poller, or get the deleted object until it no longer "
    "returns 404.",
    f"{_RECORDINGS}.",
)
ASYNC_RECOVER: Final = CompatRule(
    "async-recover",
    "Azure returns 404 for reads and 409 for writes until the recovery completes.",
    "Wait for the recovery: call wait() on the poller, or get the object until it no longer returns 404.",
    f"{_RECORDINGS}; {_CHECKLIST}.",
)
ASYNC_PURGE: Final = CompatRule(
    "async-purge",
    "Azure returns 409 for a new or restored object of that name until the purge completes.",
    "Before you reuse the name, poll the deleted object until it returns 404. If reusing the name still "
    "returns 409, retry. Alternatively, use a new name.",
    f"{_RECORDINGS}.",
)
ASYNC_ISSUANCE: Final = CompatRule(
    "async-issuance",
    "Azure takes seconds to issue even a self-signed certificate. Until then its key and secret do not "
    "exist, and another create request returns 409.",
    "Wait for the certificate: call result() on the poller, or poll its pending operation.",
    f"{_RECORDINGS}.",
)
STANDARD_SKU: Final = CompatRule(
    "standard-sku",
    "Azure returns 403 for an HSM key in a standard vault, and 400 for an exportable key.",
    "Use a premium vault, or a software key that is not exportable.",
    f"{_DOCUMENTATION} on key types; {_CHECKLIST}; the tests of the .NET SDK.",
)
VAULT_KEY_TYPES: Final = CompatRule(
    "vault-key-types",
    "Azure returns 400: a vault's software keys are RSA or EC.",
    "Use an HSM key type, such as oct-HSM, in a premium vault or a Managed HSM. Alternatively, store the "
    "key material as a secret.",
    f"{_DOCUMENTATION} on key types.",
)
VAULT_SECURE_WRAP: Final = CompatRule(
    "vault-secure-wrap",
    "Azure rejects a vault key with the operation secureUnwrapKey.",
    "Create the key in a Managed HSM.",
    "The instructions of Microsoft's key release application for confidential virtual machines.",
    enforced=Enforced.IF_STRICT,
)
TOKEN_AUDIENCE: Final = CompatRule(
    "token-audience",
    "Azure returns 401 for a token that was issued for another resource.",
    "Request a token for each service: the scope https://vault.azure.net/.default for a vault, "
    "https://managedhsm.azure.net/.default for a Managed HSM, https://management.azure.com/.default for "
    "Resource Manager and https://graph.microsoft.com/.default for Graph.",
    f"{_DOCUMENTATION} on authentication. The errors of Resource Manager and Graph have not been checked.",
)
MANAGEMENT_HOST: Final = CompatRule(
    "management-host",
    "A Managed HSM's host rejects Resource Manager's paths, including a resource id as a role's scope.",
    "For a Managed HSM's role, use the scope /, /keys or /keys/NAME. For an Azure role, such as a vault's, "
    "use az role assignment instead of az keyvault role assignment. Send other Resource Manager requests to "
    "management.azure.com.",
    "A maintainer's reply in the Azure CLI's issue tracker. Azure's status and message were not observed.",
)
VERSION_ORDER: Final = CompatRule(
    "version-order",
    "Azure lists the versions in a vault by their random ids, not by age.",
    "Get the object without a version, or sort the versions by creation time.",
    f"{_RECORDINGS}.",
    detectable=False,
)
EMPTY_PAGES: Final = CompatRule(
    "empty-pages",
    "Azure can return an empty page with a nextLink for a list in a vault.",
    "Follow nextLink until it is null, even after an empty page.",
    f"{_RECORDINGS}.",
    detectable=False,
)
THROTTLING: Final = CompatRule(
    "throttling",
    "Azure returns 429, without Retry-After, once a vault's budget for 10 seconds is used.",
    "Cache secrets and public keys, spread out the requests, and retry with exponential backoff.",
    "Azure Key Vault service limits; an Azure response quoted in issue 219 of the AzureSignTool project.",
    enforced=Enforced.IF_STRICT,
)
CONTENT_TYPE: Final = CompatRule(
    "content-type",
    "Azure returns 415 for a request body that is not declared as JSON.",
    "Send Content-Type: application/json.",
    "Issue 1146 of azure-sdk-for-rust, which shows Azure's response when the header is missing. Azure's "
    "response to other media types has not been checked.",
)
CONTENT_LENGTH: Final = CompatRule(
    "content-length",
    "Azure returns 411 for a POST request without a length.",
    "Send Content-Length: 0 if there is no body.",
    f"T{_CHECKLIST[1:]}.",
)
ROTATION_LEAD_TIME: Final = CompatRule(
    "rotation-lead-time",
    "Azure returns 400: a vault rotates a key at least 7 days before it expires.",
    "Set timeBeforeExpiry to P7D or longer.",
    f"{_DOCUMENTATION} on key rotation; {_CHECKLIST}.",
)
ROTATION_WITHOUT_EXPIRY: Final = CompatRule(
    "rotation-without-expiry",
    "A policy's expiry time applies only to new versions, so a key whose newest version has no expiry date "
    "is never rotated before expiry.",
    "Set an expiry date on the newest version, rotate the key once, or use timeAfterCreate.",
    f"{_DOCUMENTATION} on key rotation. Azure's behaviour in this case has not been checked.",
    notice=True,
)
PEM_PKCS8: Final = CompatRule(
    "pem-pkcs8",
    "Azure returns 400: the private key in a PEM certificate file must be in PKCS #8 format.",
    "Convert the key with openssl pkcs8 -topk8 -nocrypt.",
    f"{_DOCUMENTATION} on importing certificates; {_CHECKLIST}.",
)
PRIVATE_IP_RULES: Final = CompatRule(
    "private-ip-rules",
    "Azure returns 400: a vault's IP rules cannot contain private (RFC 1918) addresses.",
    "Allow the public address that the clients connect from, or use a virtual network rule.",
    f"{_DOCUMENTATION} on network security.",
)
PROTECTION_FALSE: Final = CompatRule(
    "protection-false",
    "Azure returns 400 if a vault's enablePurgeProtection is false, even for a new vault, or if its "
    "enableSoftDelete changes from true to false.",
    "Omit the property, or send null.",
    f"{_MANAGEMENT_API}; issue 18106 of azure-rest-api-specs; issue 13247 and the recorded tests of "
    "azure-cli.",
)
VAULT_REQUIRED_FIELDS: Final = CompatRule(
    "vault-required-fields",
    "Azure returns 400 for a PUT of a vault without location, tenantId (a GUID) or sku (family A, name "
    "standard or premium), or without accessPolicies unless the vault uses RBAC or is being recovered. Each "
    "access policy needs tenantId and permissions.",
    "Send the whole vault in a PUT, or use PATCH. The list of access policies can be empty.",
    f"{_MANAGEMENT_API}; issue 28677 of azure-sdk-for-net, which shows Azure's response without "
    "accessPolicies. Azure's responses for the other fields have not been checked.",
)
VAULT_LOCATION: Final = CompatRule(
    "vault-location",
    "Azure returns 409 for a PUT of an existing vault with another location.",
    "Send the vault's own location, or create a new vault.",
    "Issue 70422 of azure-docs, which shows Resource Manager's error for a storage account. Azure's response "
    "for a vault has not been checked.",
)
RECOVERED_ROLES: Final = CompatRule(
    "recovered-roles",
    "Azure removes the role assignments of a deleted vault, and does not restore them with the vault.",
    "Create the role assignments again after the recovery. To avoid this finding, also delete them before "
    "you delete the vault.",
    f"{_DOCUMENTATION} on soft delete.",
)
CROSS_TENANT_PROTECTION: Final = CompatRule(
    "cross-tenant-protection",
    "With enableCrossTenantAccessProtection, a vault's tenantId can only be set to the subscription's "
    "tenant, and the protection cannot be disabled.",
    "Keep the protection on, and use the subscription's tenant. To give a pool your production tenant, "
    "create it with --tenant-id.",
    "Bicep's types for api-version 2026-10-01-preview. Azure's response has not been checked.",
    enforced=Enforced.IF_STRICT,
)
IMPORT_KEY_EXPIRY: Final = CompatRule(
    "import-key-expiry",
    "Azure gives a vault's key exchange key (operation import) an expiry of 48 hours.",
    "Create the key exchange key shortly before you use it to import a key.",
    f"{_RECORDINGS}.",
)
IMPORT_KEY_TYPE: Final = CompatRule(
    "import-key-type",
    "Azure rejects a key transfer blob whose key does not have the request's kty and crv.",
    "Declare the type and curve of the key in the blob. az declares RSA unless you pass --kty and --curve.",
    "Azure/azure-powershell issue 13774 and Azure/azure-cli pull request 16223. The error code is assumed.",
)
KEY_ROTATION_DELAY: Final = CompatRule(
    "key-rotation-delay",
    "Storage and SQL can use the previous version of a customer-managed key for 24 hours, and disks for one.",
    "Keep the previous version enabled for that long, or until the resource shows the new version.",
    "Each service's documentation on customer-managed keys.",
    service=RESOURCE_MANAGER,
    enforced=Enforced.IN_TESTING_POOLS,
)
HSM_PURGE_PROTECTION: Final = CompatRule(
    "hsm-purge-protection",
    "Azure requires purge protection for a Managed HSM that holds a customer-managed key.",
    "Enable purge protection for the Managed HSM, or create the pool with mhsm up --purge-protection.",
    "Each service's documentation on customer-managed keys. The acceptance tests of "
    "terraform-provider-azurerm omit the protection, and Azure's response has not been checked.",
    service=RESOURCE_MANAGER,
    enforced=Enforced.IF_STRICT,
)
SQL_HEALING_DELAY: Final = CompatRule(
    "sql-healing-delay",
    "An inaccessible SQL database can take an hour to come back online after access to its key is restored.",
    "Poll the database's status. On a testing pool, advance the clock by an hour.",
    "Azure SQL's documentation on transparent data encryption with a customer-managed key.",
    detectable=False,
    service=RESOURCE_MANAGER,
    enforced=Enforced.IN_TESTING_POOLS,
)
API_VERSION: Final = CompatRule(
    "api-version",
    "Azure returns 400 for an api-version that it has not published.",
    "Use a published version, such as 7.6 or 2025-07-01.",
    "The versions listed in the azure-rest-api-specs repository, up to 2026-07-01-preview. Azure's response "
    "to an unpublished version has not been checked.",
    enforced=Enforced.IF_STRICT,
)
NEWER_API_VERSION: Final = CompatRule(
    "newer-api-version",
    "Azure may have published this api-version after the simulator's release. The pool treats it like the "
    "newest version that it knows, and may lack its new features.",
    "Check that Azure has published the version. Upgrade the simulator if the program uses its new features.",
    "The versions listed in the azure-rest-api-specs repository.",
    notice=True,
)
API_FEATURES: Final = CompatRule(
    "api-features",
    "Azure rejects a feature that is newer than the request's api-version.",
    "Use a newer api-version or SDK.",
    "The azure-rest-api-specs repository, and Azure's error AKV.SKR.1001 for key release with an older "
    "api-version. Azure's responses for other features have not been checked.",
    enforced=Enforced.IF_STRICT,
)
DATA_ACTION: Final = CompatRule(
    "data-action",
    "Azure returns 403 if the caller lacks the permission that the operation requires. Reading certificate "
    "contacts requires certificatecontacts/write, and deleting a pending certificate operation requires "
    "certificates/update. In an access policy, getting a deleted secret requires get, and all does not "
    "include purge. A Managed HSM's external key manager requires the role EKM Administrator, or a custom "
    "role whose ekm data actions end in /action.",
    "Grant the data action or permission that the finding names. mhsm access report suggests a role.",
    "Issues 27911 and 15844 of azure-powershell, and the permissions in Key Vault's REST reference. Azure's "
    "responses for pending operations and deleted secrets have not been checked.",
)
CBC_IV: Final = CompatRule(
    "cbc-iv",
    "Azure rejects AES-CBC encryption without an initialization vector; it generates one only for AES-GCM.",
    "Send 16 random bytes as iv.",
    "Issue 16175 of azure-sdk-for-net. Azure's response has not been checked.",
)
REQUIRED_FIELDS: Final = CompatRule(
    "required-fields",
    "Azure's API requires value to decrypt, and host and server_ca_certificates to update the connection to "
    "an external key manager.",
    "Send the field, even if it is empty or unchanged.",
    "The models of Azure's SDK for Python. Azure's response has not been checked.",
    enforced=Enforced.IF_STRICT,
)
ASSIGNMENT_EXISTS: Final = CompatRule(
    "assignment-exists",
    "A Managed HSM returns 400 (RoleAssignmentExists) if a role assignment is created again, even with the "
    "same name and body.",
    "List the assignments first, or handle RoleAssignmentExists.",
    f"{_RECORDINGS}.",
    service="Managed HSM",
)
BLOB_ACTIONS: Final = CompatRule(
    "blob-actions",
    "Azure returns 403: container ACLs, index tags and account information need their own actions, which "
    "Storage Blob Data Reader and Contributor lack.",
    "Assign a role that has the action. Storage Blob Data Owner covers ACLs and tags.",
    'Azure Storage\'s "Authorize with Microsoft Entra ID"; issue 23536 of azure-cli; issue 35718 of '
    "azure-sdk-for-python.",
    service="Blob Storage",
)
CONTAINER_EXISTS: Final = CompatRule(
    "container-exists",
    "Azure returns 409 for a request to create a blob container that Resource Manager has already created, "
    "even if the container has not been used.",
    "Create the container once, or handle ContainerAlreadyExists.",
    'Azure Storage\'s "Create Container".',
    detectable=False,
    service="Blob Storage",
)
BACKUP_SAS_FORMAT: Final = CompatRule(
    "backup-sas-format",
    "Azure returns 400 BadRequest for a backup or restore with a malformed SAS. A pre-check starts, and then "
    "fails with that code.",
    "Pass the whole SAS, including its fields se and sig. Quote it in a shell.",
    f"{_RECORDINGS}, for a SAS without an expiry.",
    service="Managed HSM",
)
BACKUP_SAS_PERMISSIONS: Final = CompatRule(
    "backup-sas-permissions",
    "Azure requires a SAS with the permissions crdw for a backup, and rl for a restore.",
    "Generate the SAS with those permissions.",
    "Managed HSM documentation on backup and restore. Azure's response has not been checked.",
    service="Managed HSM",
)
BACKUP_BEFORE_RESTORE: Final = CompatRule(
    "backup-before-restore",
    "Azure requires a full backup of a Managed HSM, even an empty one, before a full restore into it.",
    "Back up the target first, for example with az keyvault backup start.",
    "Managed HSM documentation on disaster recovery. Azure's response has not been checked.",
    service="Managed HSM",
)
ONE_BACKUP_JOB: Final = CompatRule(
    "one-backup-job",
    "Azure runs one backup or restore job at a time for each Managed HSM, and returns 409 for another.",
    "Wait for the previous job: call wait() or result() on its poller.",
    "Managed HSM documentation on scaling; pull request 33783 of azure-cli.",
    service="Managed HSM",
)
RESTORE_EXCEPTION: Final = CompatRule(
    "restore-exception",
    "A full restore changes no setting and no officer, so the Managed HSM can lack protections of the one "
    "that was backed up.",
    "Follow the remedy of each exception before clients use the keys. The job's statusDetails has the full "
    "text.",
    "Managed HSM documentation on disaster recovery.",
    service="Managed HSM",
    notice=True,
)
HSM_RESOURCE: Final = CompatRule(
    "hsm-resource",
    "Azure rejects a Managed HSM with an unknown SKU or bypass, virtual network rules, or IP rules other "
    "than up to 10 public IPv4 ranges. It rejects a private endpoint for a missing Managed HSM, with a group "
    "other than managedhsm, or with an automatic connection that the caller may not approve.",
    "Use a SKU such as Standard_B1, and a private endpoint with the group managedhsm for a virtual network.",
    "Managed HSM documentation on network security and private link; the recorded tests of azure-cli.",
    service=RESOURCE_MANAGER,
)
HSM_POLLING: Final = CompatRule(
    "hsm-polling",
    "Azure returns 202 with no body when a Managed HSM is created, updated or recovered, and when one of its "
    "private endpoint connections is deleted. An approved or rejected connection of a vault or Managed HSM "
    "stays in the state Updating for a while.",
    "Poll the URL in the Location header until it stops returning 202, and then get the resource.",
    "The recorded tests of azure-cli.",
    detectable=False,
    service=RESOURCE_MANAGER,
)
EXCLUDED_REGION: Final = CompatRule(
    "excluded-region",
    "Azure does not offer every region as the extended region of a Managed HSM. The list changes often.",
    "Check Azure's current list, or choose another region.",
    "Managed HSM documentation on multi-region replication.",
    service=RESOURCE_MANAGER,
    notice=True,
)
REGION_LAG: Final = CompatRule(
    "region-lag",
    "On a Managed HSM with two regions, a new key version or role assignment can take six minutes to reach "
    "the other region. Until then, a request that is routed there fails with 404 or 403.",
    "Wait six minutes before the first use, or retry these errors for that long.",
    "Managed HSM documentation on multi-region replication.",
    notice=True,
)
LOST_CHANGES: Final = CompatRule(
    "lost-changes",
    "Azure purges a removed region at once, so the changes that it had not replicated are lost.",
    "Remove a region only while both regions and their link are up.",
    "Managed HSM documentation on multi-region replication.",
    service=RESOURCE_MANAGER,
    notice=True,
)
ROLE_PRINCIPAL: Final = CompatRule(
    "role-principal",
    "Azure returns 400 if a role is assigned to a client ID, an app registration or a deleted principal.",
    "Use the principalId of the managed identity, or the object ID of the service principal.",
    "Issue 1652 of azure-sdk-for-net; issue 36 of intunecd-monitor.",
    service=RESOURCE_MANAGER,
)
PRINCIPAL_TYPE: Final = CompatRule(
    "principal-type",
    "Azure returns 400 if a role assignment's principalType is not the type of its principal.",
    "Use ServicePrincipal for a managed identity or an application, and Group for a group.",
    "Issue 3581 of azure-dev.",
    service=RESOURCE_MANAGER,
)
OBJECT_ID: Final = CompatRule(
    "object-id",
    "Azure may accept any ID in an access policy, as an initial administrator, in a Managed HSM's role "
    "assignment, or in a role assignment with a principalType, but only a principal's object ID grants "
    "access.",
    ROLE_PRINCIPAL.remedy,
    "Pull request 583 of azure-workload-identity, for access policies. Azure's responses to the other "
    "requests have not been checked, so the pool accepts them too.",
    service="Access control",
    enforced=Enforced.NEVER,
)
FORMER_ID: Final = CompatRule(
    "former-id",
    "Azure returns 403 if a Microsoft service has a role, access policy or group only under an ID that is "
    "not its object ID, such as its application ID. Release 1.1 returned such IDs as object IDs.",
    "Grant access to the ID that az ad sp show --id APPLICATION_ID --query id prints, and delete the old "
    "grant.",
    "Issues 87188 and 92147 of azure-docs.",
    service="Access control",
)
READER_DEPLOYMENTS: Final = CompatRule(
    "reader-deployments",
    "Azure returns 403: the role Key Vault Reader no longer has any action on deployments.",
    "Give the caller a role that allows deployments, such as Key Vault Contributor.",
    "Azure's built-in roles for security, July 2026.",
    service=RESOURCE_MANAGER,
)
TAG_NAMES: Final = CompatRule(
    "tag-names",
    "Azure returns 400 for a resource's tag name with a control character or one of < > % & \\ ? /, unless "
    "the name starts with hidden or link.",
    "Replace the character, for example with an underscore.",
    "Resource Manager documentation on tags, and its error InvalidTagNameCharacters.",
    service=RESOURCE_MANAGER,
)
STORAGE_ACCOUNT_NAME: Final = CompatRule(
    "storage-account-name",
    "Azure returns 400 unless a storage account's name has 3 to 24 lowercase letters and digits.",
    "Shorten the name, convert it to lowercase, and remove other characters.",
    "Resource Manager documentation on errors for storage account names.",
    service=RESOURCE_MANAGER,
)
STORAGE_CONTAINER_NAME: Final = CompatRule(
    "storage-container-name",
    "Azure returns 400 unless a blob container's name has 3 to 63 lowercase letters, digits and single inner "
    "hyphens, and its blob service is named default.",
    "Rename the container or its blob service.",
    "The specification of Storage's management API. Azure's response has not been checked.",
    service=RESOURCE_MANAGER,
)
STORAGE_REQUIRED_FIELDS: Final = CompatRule(
    "storage-required-fields",
    "Azure returns 400 for a new storage account without location or sku.",
    "Send the location and a SKU, such as Standard_LRS.",
    "The specification of Storage's management API. Azure's response has not been checked.",
    service=RESOURCE_MANAGER,
)
DISK_KEY_VERSION: Final = CompatRule(
    "disk-key-version",
    "Azure rejects a disk encryption set whose key URL has no version, even with automatic rotation.",
    "Use the URL of the key's current version, and set rotationToLatestKeyVersionEnabled.",
    "Pull request 22893 of terraform-provider-azurerm. Azure's response has not been checked.",
    service=RESOURCE_MANAGER,
)
ONE_SYSTEM_TOPIC: Final = CompatRule(
    "one-system-topic",
    "Azure returns 400 for a second Event Grid system topic with the same source.",
    "Add the event subscriptions to the existing system topic.",
    "Pull request 97986 of azure-docs, in which the source is a subscription.",
    service=RESOURCE_MANAGER,
)
DIAGNOSTIC_SETTING: Final = CompatRule(
    "diagnostic-setting",
    "Azure rejects a diagnostic setting that has an unknown category or no destination, is a resource's "
    "sixth, sends a category to the same destination as another setting, mixes categories with category "
    "groups, or is new and has a retention period.",
    "Enable one of AuditEvent, audit and allLogs, in one setting for each destination. For retention, use "
    "the storage account's lifecycle management.",
    "Azure Monitor documentation; issue 167 of microsoft/OHDSIonAzure; issue 22719 of azure-rest-api-specs. "
    "Azure's responses have not been checked.",
    service=RESOURCE_MANAGER,
)
DIAGNOSTIC_DESTINATION: Final = CompatRule(
    "diagnostic-destination",
    "Azure rejects a diagnostic setting if a destination is not a resource ID, if its storage account is "
    "missing, Premium or in another region, or if the caller may not list the account's keys.",
    "Use the destination's resource ID. A storage account must be deployed first, and must be a Standard "
    "account in the resource's region, on which the caller has listKeys/action.",
    "Azure Monitor documentation. Azure's responses have not been checked.",
    service=RESOURCE_MANAGER,
)
ASSUMED_RESOURCE: Final = CompatRule(
    "assumed-resource",
    "Azure accepts a reference to a resource that another team has deployed. The pool cannot tell "
    "whether such a resource exists, so it assumes that it does. The reference has no effect.",
    "Check the name. If your test depends on the resource, deploy it to the pool first.",
    "The simulator's own assumption; see mhsm help resource-types.",
    service=RESOURCE_MANAGER,
    notice=True,
)
RETIRING_API_VERSION: Final = CompatRule(
    "retiring-api-version",
    "Azure retires the versions of Key Vault's management API before 2026-02-01 on 27 February 2027.",
    "Use api-version 2026-02-01 or later. New vaults then use RBAC unless enableRbacAuthorization is false.",
    "Issue 30098 of azure-powershell.",
    service=RESOURCE_MANAGER,
    notice=True,
)
CONTAINER_APP_SECRET: Final = CompatRule(
    "container-app-secret",
    "Writing a container app fails if the identity of one of its secrets cannot read the keyVaultUrl.",
    "Use a user-assigned identity, and create the secret and the identity's role before the app.",
    "Issues 722, 739 and 1174 of microsoft/azure-container-apps",
    service=RESOURCE_MANAGER,
)
APP_SETTINGS: Final = CompatRule(
    "app-settings",
    "Azure returns 400 for an invalid setting name in a Linux app, and for a container app's secret that has "
    "an invalid name, has no value or is referenced but not defined.",
    "Name a Linux app's settings with letters, digits, periods and underscores (__ instead of a colon). Name "
    "a secret with lowercase letters, digits and inner hyphens, and give it a value or a keyVaultUrl.",
    "Issue 91884 of azure-docs; issue 116 of Azure/container-apps-deploy-action; issue 2673 of "
    "pulumi-azure-native. Azure's response to an undefined secret has not been checked.",
    service=RESOURCE_MANAGER,
)
AZD_VARIABLE: Final = CompatRule(
    "azd-variable",
    "The Azure Developer CLI substitutes variables into JSON text, so it fails on an unescaped quote, "
    "backslash or line break.",
    "Escape the value as in a JSON string.",
    "The Bicep provider of Azure/azure-dev, and its issue 5507. azd was not run.",
    detectable=False,
    service="Azure Developer CLI",
)
PLACEHOLDER: Final = CompatRule(
    "placeholder",
    "Azure would have a real value, such as a key or an address, where this secret or grant has a "
    "placeholder from a resource that is only recorded.",
    "If your test depends on the value, pass it as a parameter or variable.",
    "The simulator's own placeholders; see mhsm help templates.",
    service="Access control",
    notice=True,
)
POLICY_ASSIGNMENT: Final = CompatRule(
    "policy-assignment",
    "Azure rejects an invalid policy assignment, such as one with nonComplianceMessages for a definition "
    "that checks keys, secrets or certificates.",
    "Correct or remove the property that the finding names.",
    "Azure Policy's assignment structure and resource name rules; issue 1849 of Azure/Enterprise-Scale; "
    "issue 753 of Azure/enterprise-azure-policy-as-code; pull request 243 of Azure/alzlib. Azure's error "
    "code is known only for an unknown policyDefinitionReferenceId.",
    service=RESOURCE_MANAGER,
)
AZURE_POLICY: Final = CompatRule(
    "azure-policy",
    "Azure returns 403 for this write if the policy assignment is enforced. It succeeded because the "
    "assignment's mode is DoNotEnforce, or because it wrote a vault through mhsm or gRPC.",
    "Change the object or resource so that it meets the definition.",
    "Azure Policy's built-in definitions for Key Vault.",
    service="Azure Policy",
    enforced=Enforced.NEVER,
)

RULES: Final = {rule.name: rule for rule in tuple(globals().values()) if isinstance(rule, CompatRule)}
"""All rules above, by name."""


def service_of(rule_name: str) -> str:
    """Return where a finding without a vault occurred. A newer pool may report an unknown rule."""
    if rule_name == TOKEN_AUDIENCE.name:  # every service checks it, and the message names the audience
        return "Access control"
    return rule.service if (rule := RULES.get(rule_name)) and rule.service else "Managed HSM"
