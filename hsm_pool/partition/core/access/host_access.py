"""The data action and built-in role that let a host application send commands to the Payment HSM.

Azure has neither, so the Azure-compatible role listings omit them.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import Final


class HostAction(Enum):
    HOST_COMMANDS = "payment/hostCommands/action"

    @property
    def full_name(self) -> str:
        """The data action's full name, which uses the same prefix as Managed HSM data actions."""
        return f"Microsoft.KeyVault/managedHsm/{self.value}"


@dataclass(frozen=True, slots=True)
class HostRole:
    role_definition_id: str
    role_name: str
    description: str
    data_actions: frozenset[HostAction]


PAYMENT_HOST: Final = HostRole(
    "5f0c9d52-7b1e-4c36-9a48-3d2e6b8a1c70",
    "Payment HSM Host",
    "Sends host commands to the Payment HSM.",
    frozenset(HostAction),
)
HOST_ROLES: Final = {PAYMENT_HOST.role_definition_id: PAYMENT_HOST}
