"""Violations of the Azure compatibility rules, and the error responses of the enforced ones."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from hsm_pool.common.azure.compat_rules import CompatRule
from hsm_pool.errors import (
    InvalidField,
    KeyExists,
    KeyNotFound,
    KeyNotUsable,
    MHSMError,
    Overloaded,
    Unauthenticated,
)
from hsm_pool.partition.api.http.messages import error_body

_ERRORS: Final[Mapping[int, type[MHSMError]]] = {
    401: Unauthenticated,
    403: KeyNotUsable,
    404: KeyNotFound,
    409: KeyExists,
    429: Overloaded,
}
"""The typed error that represents an HTTP status in the audit log and in metrics."""


@dataclass(frozen=True, slots=True)
class Violation:
    """A request's violation of a compatibility rule, and the error with which Azure would respond."""

    rule: CompatRule
    message: str
    """The description that is recorded for the violation. It may contain validated names, but nothing else
    from the request body.
    """
    status: int = 400
    """0 if Azure accepts the request, but with another effect."""
    code: str = "BadParameter"
    inner_code: str = ""
    azure_text: str = ""
    """The start of Azure's error message, where clients are known to match on it."""
    error_type: type[MHSMError] | None = None
    """The error that the audit log records, if not the usual one for ``status``."""

    def error(self) -> MHSMError:
        """Return the error to raise if the violated rule is enforced."""
        error_type = self.error_type or _ERRORS.get(self.status, InvalidField)
        return error_type(
            f"{self.azure_text} {self.rule.explanation(self.message)}".lstrip(),
            azure_status=str(self.status),
            azure_code=self.code,
            azure_inner_code=self.inner_code,
        )


def strict_response(error: MHSMError) -> tuple[int, dict[str, Any]] | None:
    """Return the HTTP status and body of an error from :meth:`Violation.error`, or None for any other."""
    if "azure_status" not in error.metadata:
        return None
    body = error_body(error.metadata["azure_code"], error.message, error.metadata["azure_inner_code"])
    return int(error.metadata["azure_status"]), body
