"""Verifies client assertions (RFC 7523), which are signed with a client certificate or by an external issuer.

Keys come only from the directory. Keys and URLs in an assertion's header are ignored.

Sources: Entra ID's pages on certificate credentials and on workload identity federation.
"""

from __future__ import annotations

import base64
import hashlib
import json
import re
import sys
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, Final

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from joserfc import jws
from joserfc.errors import JoseError
from joserfc.jwk import RSAKey

from hsm_pool import limits
from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.sign_in.oauth_errors import InvalidClient, OAuthError
from hsm_pool.cloud.tenant.directory import Directory, Principal
from hsm_pool.common.azure import azure_hosts

_TOKEN_ENDPOINT: Final = re.compile(
    r"https://login\.microsoftonline\.com(:443)?/[a-z0-9.-]{1,253}/(oauth2/v2\.0/token|oauth2/token|v2\.0)"
    r"(\?[!-~]{0,512})?"  # ADAL for Go uses the whole token URL, with its api-version
)
_QUOTED_LENGTH_MAX: Final = 600


class _Registry(jws.JWSRegistry):
    max_header_length = limits.TOKEN_BYTES_MAX  # the header can contain a certificate chain
    max_signature_length = limits.TOKEN_BYTES_MAX


class Assertion:
    """A parsed JWT assertion, whose claims are not verified until one of the ``verify`` methods returns.

    ``now`` is in Unix seconds.

    Raises:
        OAuthError: The text is not a JWT.
    """

    def __init__(self, text: str, now: float) -> None:
        self._now = now
        self._claims: dict[str, Any] = {}
        if len(text) <= limits.TOKEN_BYTES_MAX:
            with suppress(JoseError, ValueError, TypeError, KeyError, RecursionError):
                self._signed = jws.extract_compact(text.encode(), registry=_Registry())
                self._claims = {**json.loads(self._signed.payload)}
                self._header: dict[str, Any] = {**self._signed.protected}
                return
        raise InvalidClient(
            50027, f"client_assertion must be a JWT of at most {limits.TOKEN_BYTES_MAX} bytes."
        )

    @property
    def names_certificate(self) -> bool:
        """Whether the client issued the assertion itself. An external issuer's name is a URL."""
        return ":" not in str(self._claims.get("iss"))

    def verify_certificate(self, client_id: str, credentials: Iterable[Document]) -> Document:
        """Return the key credential whose certificate signed the assertion. Its dates are not checked.

        Raises:
            OAuthError: There is none, or a claim is invalid.
        """
        if {str(self._claims.get(name)).lower() for name in ("iss", "sub")} != {client_id.lower()}:
            raise InvalidClient(
                700021, "The iss and sub claims of a certificate's assertion must be client_id."
            )
        matching = [entry for entry in credentials if self._has_thumbprint(base64.b64decode(entry["key"]))]
        if not matching:
            raise InvalidClient(
                700027,
                f"The certificate that signed the client assertion is not registered on application "
                f"'{client_id}'. Register it with: az ad app credential reset --append --cert",
            )
        credential = max(matching, key=lambda entry: entry["endDateTime"])
        public_key = x509.load_der_x509_certificate(base64.b64decode(credential["key"])).public_key()
        pem = public_key.public_bytes(
            serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
        )
        self._verify([RSAKey.import_key(pem)], ["RS256", "PS256"], "the certificate")
        if not any(_TOKEN_ENDPOINT.fullmatch(audience.lower()) for audience in self._audiences()):
            endpoint = f"https://{azure_hosts.LOGIN}/TENANT/oauth2/v2.0/token"
            raise InvalidClient(700023, f"The aud claim of a certificate's assertion must be {endpoint}.")
        return credential

    def verify_federated(self, principal: Principal, directory: Directory) -> None:
        """Raise OAuthError unless the assertion is valid and matches a federated credential."""
        issuer, subject, audiences = self._claims.get("iss"), self._claims.get("sub"), self._audiences()
        if not any(
            (credential["issuer"], credential["subject"]) == (issuer, subject)
            and set(credential["audiences"]) & set(audiences)
            for credential in directory.federated_credentials(principal)
        ):
            quoted = {"Issuer": issuer, "Subject": subject, "Audience": ", ".join(audiences)}
            details = " ".join(
                f"Assertion {name}: '{value!s:.{_QUOTED_LENGTH_MAX}}'." for name, value in quoted.items()
            )
            message = f"No matching federated identity record found for presented assertion. {details}"
            raise OAuthError(400, "invalid_request", 70021, message)
        keys = directory.issuer_keys(str(issuer))
        if not keys:
            raise InvalidClient(
                50166,
                f"No keys are registered for the issuer '{issuer}', and none are fetched. Run: "
                f"az rest --method put --url 'https://{azure_hosts.GRAPH}/_mhsm/issuers?issuer=ISSUER' "
                "--body @jwks.json",
            )
        self._verify([RSAKey.import_key(key) for key in keys], ["RS256"], "a registered key of its issuer")

    def _has_thumbprint(self, certificate: bytes) -> bool:
        """Compare the strongest thumbprint in the header. Clients differ in padding and base64 alphabet."""
        name = next((name for name in ("x5t#S256", "x5t") if name in self._header), "kid")
        digest = hashlib.new("sha256" if name == "x5t#S256" else "sha1", certificate).digest()
        spellings = {
            encode(digest).decode().rstrip("=") for encode in (base64.b64encode, base64.urlsafe_b64encode)
        }
        return str(self._header.get(name)).rstrip("=") in spellings

    def _audiences(self) -> list[str]:
        claim = self._claims.get("aud")
        return [
            audience
            for audience in (claim if isinstance(claim, list) else [claim])
            if isinstance(audience, str)
        ]

    def _verify(self, keys: Sequence[RSAKey], algorithms: list[str], signer: str) -> None:
        registry = _Registry(algorithms=algorithms, strict_check_header=False)
        try:
            signed = any(jws.validate_compact(self._signed, key, registry=registry) for key in keys)
        except (JoseError, ValueError, TypeError, KeyError):
            signed = False
        if not signed or "crit" in self._header:
            raise InvalidClient(
                700027, f"The client assertion must be signed by {signer}, with {' or '.join(algorithms)}."
            )
        start, end, skew = self._claims.get("nbf", 0), self._claims.get("exp", 0), limits.TOKEN_SKEW_SECONDS
        are_numbers = all(
            type(moment) in {int, float} and abs(moment) <= sys.float_info.max for moment in (start, end)
        )
        if not (are_numbers and start - skew <= self._now < end + skew):
            raise InvalidClient(
                700024, "The client assertion is not within its valid time range (nbf to exp)."
            )
