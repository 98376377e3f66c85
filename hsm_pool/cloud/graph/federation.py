"""The federated credentials of applications, and the keys of the external issuers that credentials trust.

Source: Entra ID's page on the restrictions of federated identity credentials.
"""

from __future__ import annotations

import re
import uuid
from typing import Final

from joserfc.jwk import RSAKey

from hsm_pool import limits
from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.graph import lists
from hsm_pool.cloud.graph.lookups import not_found
from hsm_pool.cloud.graph.objects import bad_request
from hsm_pool.cloud.messages import ApiError, Request, Response
from hsm_pool.cloud.tenant.directory import Directory
from hsm_pool.common.azure.placeholder_text import contains_placeholder
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.common.keys import key_sets
from hsm_pool.errors import InvalidField

_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{2,119}")
_VALUE_LENGTH_MAX: Final = 600


def application_credentials(
    directory: Directory, application_id: str, request: Request, method: str, names: list[str]
) -> Response:
    """Handle a request for an application's federated credentials, or for the one in ``names``."""
    stored = directory.application_credentials(application_id)
    if not names and method == "GET":
        return lists.filtered_page(request, stored)
    if not names and method == "POST":
        if len(stored) >= limits.FEDERATED_CREDENTIALS_MAX:
            raise bad_request(f"An application can have at most {len(stored)} federated credentials.")
        created = _credential(str(uuid.uuid4()), JsonFields(request.json()), stored)
        directory.put_application_credential(application_id, created)
        return Response(201, created)
    credential = next((entry for entry in stored if names in ([entry["id"]], [entry["name"].lower()])), None)
    if credential is None:
        raise not_found(request.parts[-1])
    if method == "GET":
        return Response(200, credential)
    if method == "DELETE":
        directory.delete_application_credential(application_id, credential["id"])
    elif method == "PATCH":
        body = JsonFields(credential | request.json())
        if body.string("name") != credential["name"]:
            raise body.field_error("cannot be changed", "name")
        others = [entry for entry in stored if entry is not credential]
        directory.put_application_credential(application_id, _credential(credential["id"], body, others))
    else:
        raise _method_not_allowed("DELETE, GET, PATCH")
    return Response(204)


def placeholder_message(request: Request, response: Response) -> str:
    """Describe a request that has stored a placeholder in a credential. Otherwise return ""."""
    is_write = request.method in {"POST", "PATCH"} and response.is_success
    if not is_write or "federatedidentitycredentials" not in map(str.lower, request.parts):
        return ""
    body = request.json()
    for name in ("issuer", "subject", "audiences"):
        if contains_placeholder(str(body.get(name))):
            return f"used a placeholder in {name} of a federated credential of {request.parts[2]}"
    return ""


def issuers(directory: Directory, request: Request, method: str) -> Response:
    """Handle a request to list the external issuers, or to replace or remove the keys of one."""
    issuer = request.query.get("issuer", "")
    if method == "GET":
        return Response(
            200, {"value": [entry for entry in directory.issuers() if issuer in {"", entry["issuer"]}]}
        )
    if method not in {"PUT", "DELETE"}:
        raise _method_not_allowed("DELETE, GET, PUT")
    keys = public_keys(JsonFields(request.json())) if method == "PUT" else []
    directory.set_issuer_keys(checked_issuer(JsonFields({"issuer": issuer})), keys)
    return Response(204)


def _credential(credential_id: str, body: JsonFields, others: list[Document]) -> Document:
    name, issuer = body.string("name"), checked_issuer(body)
    subject = body.bounded_string("subject", _VALUE_LENGTH_MAX)
    audiences = body.bounded_strings("audiences", _VALUE_LENGTH_MAX) or ()
    if "claimsMatchingExpression" in body:
        raise body.field_error("is not supported", "claimsMatchingExpression")
    if not _NAME.fullmatch(name):
        raise body.field_error("must be 3 to 120 letters, digits, hyphens or underscores", "name")
    if not subject:
        raise body.field_error("is required", "subject")
    if len(audiences) != 1:
        raise body.field_error("must have exactly one item", "audiences")
    if any(other["name"].lower() == name.lower() for other in others):
        message = f"The application already has a federated credential named '{name}'."
        raise ApiError(409, "Request_MultipleObjectsWithSameKeyValue", message)
    if any((other["issuer"], other["subject"]) == (issuer, subject) for other in others):
        raise bad_request("The combination of issuer and subject must be unique for the application.")
    return {
        "id": credential_id,
        "name": name,
        "issuer": issuer,
        "subject": subject,
        "audiences": list(audiences),
        "description": body.bounded_string("description", _VALUE_LENGTH_MAX) or None,
    }


def checked_issuer(fields: JsonFields) -> str:
    """Return the field ``issuer``, or raise InvalidField."""
    issuer = fields.bounded_string("issuer", _VALUE_LENGTH_MAX)
    if ":" not in issuer or not issuer.isprintable():
        raise fields.field_error("must be a URL, exactly as in the iss claim of its tokens", "issuer")
    return issuer


def public_keys(key_set: JsonFields) -> list[Document]:
    """Return the keys of a JSON Web Key Set that can verify RS256 signatures."""
    found = key_sets.read(key_set.value, by_id=False)  # a sign-in tries all keys of the issuer
    if any("d" in entry or "k" in entry for entry in key_set.objects("keys")):
        raise InvalidField("keys must contain only public keys", field="keys")
    if found.errors:
        raise found.errors[0]
    keys: list[Document] = [
        {"kty": "RSA", "n": each.key["n"], "e": each.key["e"], "kid": each.id}
        for each in found.keys
        if isinstance(each.key, RSAKey) and each.algorithm in {"", "RS256"}
    ]
    if not 0 < len(keys) <= limits.FEDERATED_ISSUER_KEYS_MAX:
        message = f"keys must contain 1 to {limits.FEDERATED_ISSUER_KEYS_MAX} RSA keys for RS256 signatures"
        raise InvalidField(message, field="keys")
    return keys


def _method_not_allowed(methods: str) -> ApiError:
    return ApiError(405, "Request_BadRequest", f"The method must be one of {methods}.", {"Allow": methods})
