"""The error responses of the sign-in endpoints."""

from __future__ import annotations

from hsm_pool.cloud.messages import Response


class OAuthError(Exception):
    """An error response (RFC 6749, 5.2) with Entra ID's error number."""

    def __init__(self, status: int, error: str, number: int, description: str) -> None:
        super().__init__(description)
        body = {
            "error": error,
            "error_description": f"AADSTS{number}: {description}",
            "error_codes": [number],
        }
        self.response = Response(status, body)


class InvalidClient(OAuthError):
    """The client's credential was not accepted."""

    def __init__(self, number: int, description: str) -> None:
        super().__init__(401, "invalid_client", number, description)
