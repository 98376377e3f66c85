"""Microsoft's first-party applications that use a customer's keys, secrets or certificates.

The application ids are those of the public cloud. The comment above a row names its source.
"""

from __future__ import annotations

import uuid
from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class Application:
    application_id: str
    name: str
    urls: tuple[str, ...] = ()

    def object_id(self, tenant_id: str) -> str:
        """Return the id of its service principal, which is derived as for any other name."""
        return str(uuid.uuid5(uuid.UUID(tenant_id), self.name))

    def former_ids(self, tenant_id: str) -> tuple[str, ...]:
        """Return the other object ids that release 1.1 gave it, starting with its application id.

        That release derived a separate principal from each spelling in a lookup or in ``mhsm run --as``.
        """
        spellings = [self.application_id]
        for url in self.urls:
            spellings += [url, url.removesuffix("/")]
        if find(self.name.lower()):
            spellings.append(self.name.lower())
        tenant = uuid.UUID(tenant_id)
        return (self.application_id, *(str(uuid.uuid5(tenant, text)) for text in spellings))


APPLICATIONS: Final = (
    # Information Protection's BYOK guide (MicrosoftDocs/Azure-RMSDocs, byok-price-restrictions.md)
    Application(
        "00000012-0000-0000-c000-000000000000",
        "Microsoft Rights Management Services",
        urls=("https://aadrm.com/",),
    ),
    # Cosmos DB's guide to customer-managed keys
    Application("a232010e-820c-4083-83bb-3ace5fc29d0b", "Azure Cosmos DB"),
    # The quickstart for confidential VMs
    Application("bf7b6499-ff71-4aa2-97a4-f372087be7f0", "Confidential VM Orchestrator"),
    # App Service's guide to importing a certificate from Key Vault
    Application("abfa0a7c-a6b6-4736-8310-5855508787cd", "Microsoft Azure App Service"),
    # The same guide, and for the id, the reference for certificate orders in Azure's SDK for Java
    Application("f3c21649-0979-4721-ac85-b0216b2cf413", "Microsoft.Azure.CertificateRegistration"),
    # Front Door's HTTPS guide (MicrosoftDocs/azure-docs, how-to-configure-https-custom-domain.md)
    Application("205478c0-bd83-4e1b-a9d6-db63a3e1e1c8", "Microsoft.AzureFrontDoor-Cdn"),
    # The HTTPS guide of Front Door (classic)
    Application("ad0e1c7e-6d38-4ba4-9efd-0bc77ba9f037", "Microsoft.Azure.Frontdoor"),
    # hashicorp/terraform-provider-azurerm, examples/databricks/customer-managed-key/managed-services
    Application("2ff814a6-3304-4ab8-85cb-cd0e6f879c1d", "AzureDatabricks"),
    # The Azure CLI sample that creates a Batch account with a key vault
    Application("ddbf3205-c6bd-46ae-8127-60eb93363864", "Microsoft Azure Batch"),
    # Azure Backup's PowerShell guide, for encrypted VMs
    Application("262044b1-e2ce-469f-a196-69ab7ada62d3", "Backup Management Service"),
    # MicrosoftDocs/powerapps-docs, EnvironmentVariables-azure-key-vault-secrets.md
    Application("00000007-0000-0000-c000-000000000000", "Dataverse"),
    # The setup guide of Microsoft 365 Customer Key, for these three
    Application("c066d759-24ae-40e7-a56f-027002b5d3e4", "M365DataAtRestEncryption"),
    Application("00000002-0000-0ff1-ce00-000000000000", "Office 365 Exchange Online"),
    Application("00000003-0000-0ff1-ce00-000000000000", "Office 365 SharePoint Online"),
)
BY_ID: Final = {application.application_id: application for application in APPLICATIONS}
_BY_SPELLING: Final = {
    text.lower().removesuffix("/"): application
    for application in APPLICATIONS
    for text in (application.application_id, application.name, *application.urls)
}


def find(text: str) -> Application | None:
    """Return the application that has this application id, URL or name.

    Case is ignored, except in a single word: ``mhsm run --as dataverse`` is one of the user's own principals.
    """
    application = _BY_SPELLING.get(text.lower().removesuffix("/"))
    if application and text.isalnum() and text != application.name:
        return None
    return application
