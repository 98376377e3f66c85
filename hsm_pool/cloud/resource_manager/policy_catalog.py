"""All supported policy definitions, and the Key Vault guardrails of Microsoft's landing zone.

The guardrails have the default parameters of Azure/Azure-Landing-Zones-Library at faae8cc.
"""

from __future__ import annotations

from collections.abc import Mapping

from hsm_pool.common.azure.azure_policy.model import Definition, Values
from hsm_pool.common.azure.azure_policy.object_rules import OBJECT_DEFINITIONS
from hsm_pool.common.azure.azure_policy.resource_rules import RESOURCE_DEFINITIONS

DEFINITIONS: Mapping[str, Definition] = {**OBJECT_DEFINITIONS, **RESOURCE_DEFINITIONS}
"""By lowercase GUID."""

LANDING_ZONE_ASSIGNMENT = "Enforce-GR-KeyVault"
LANDING_ZONE_INITIATIVE = "Enforce-Guardrails-KeyVault_20260203"


def _member(name: str, effect: str, **values: object) -> tuple[Definition, Values]:
    return DEFINITIONS[name], {"effect": effect, **values}


LANDING_ZONE = (
    # Secrets
    _member("75262d3e-ba4a-4f43-85f8-9f72c090e5e3", "Deny"),
    _member("98728c90-32c7-4049-8429-847dc0f4fe37", "Audit"),
    _member("b0eb591a-5e70-4534-a8bf-04b9c489584a", "Audit", minimumDaysBeforeExpiration=90),
    _member("342e8053-e12e-4c44-be01-c3c2f318400f", "Deny", maximumValidityInDays=90),
    _member("e8d99835-8a06-45ae-a8e0-87a91941ccfe", "Disabled", maximumValidityInDays=90),
    # Vault keys
    _member("152b15f7-8e1f-4c1f-ab71-8c010ba5dbc0", "Audit"),
    _member("5ff38825-c5d8-47c5-b70e-069a21955146", "Audit", minimumDaysBeforeExpiration=90),
    _member("49a22571-d204-4c91-a7b6-09b1a586fbc9", "Disabled", maximumValidityInDays=90),
    _member("c26e4b24-cf98-4c67-b48b-5a25c4c69eb9", "Disabled", maximumValidityInDays=90),
    _member("75c4f823-d65c-4f29-a733-01d0077fdbcb", "Deny"),
    _member("ff25f3c8-b739-4538-9d07-3d6d25cfb255", "Deny"),
    _member("82067dbb-e53b-4e06-b631-546d197452d9", "Deny", minimumRSAKeySize=2048),
    # Certificates
    _member("f772fb64-8e40-40ad-87bc-7706e1949427", "Deny", daysToExpire=90),
    _member("0a075868-4c26-42ef-914c-5bc007359560", "Disabled", maximumValidityInMonths=12),
    _member(
        "12ef42cb-9903-4e39-9c26-422d29570417", "Audit", maximumPercentageLife=80, minimumDaysBeforeExpiry=90
    ),
    _member("1151cede-290b-4ba0-8b38-0ad145ac888f", "Deny"),
    _member("bd78111f-4953-4367-9fd5-7e08808b54bf", "Deny"),
    _member("cee51871-e572-4576-855c-047c820360f0", "Deny", minimumRSAKeySize=2048),
    _member("8e826246-c976-48f6-b03e-619bb92b3d82", "Deny", allowedCAs=["DigiCert", "GlobalSign"]),
    _member("a22f4a40-01d3-4c7d-8071-da157eeff341", "Disabled", caCommonName=""),
    # Managed HSM keys
    _member("1d478a74-21ba-4b9f-9d8f-8e6fced0eec5", "Deny"),
    _member("ad27588c-0198-4c84-81ef-08efd0274653", "Deny", minimumDaysBeforeExpiration=90),
    _member(
        "e58fd0c1-feac-4d12-92db-0a7e9421f53e", "Deny", allowedECNames=["P-256", "P-256K", "P-384", "P-521"]
    ),
    _member("86810a98-8e91-4a44-8386-ec66d0de5d57", "Deny", minimumRSAKeySize=2048),
    # Vaults
    _member("1e66c121-a66a-4b1f-9b83-0fd99bf0fc2d", "Deny"),
    _member("0b60c0b2-2dc2-4e1c-b5c9-abbed971de53", "Deny"),
    _member("12d4fa5e-1f9f-4c21-97a9-b99b3c6611b5", "Deny"),
    _member("55615ac9-af46-4a59-874e-391cc3dfb490", "Audit"),
    # Managed HSMs
    _member("c39ba22d-4428-4149-b981-70acb31fc383", "Deny"),
)
