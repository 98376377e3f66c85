"""Azure compatibility checks that apply to every data plane request: token audience, headers, API version."""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import lru_cache
from typing import Final

from hsm_pool.common.azure import compat_rules
from hsm_pool.partition.api.rest.compat import api_versions
from hsm_pool.partition.api.rest.compat.violations import Violation
from hsm_pool.partition.api.rest.vault_hosts import vault_of
from hsm_pool.partition.tokens import audiences

_SHOWN_AUDIENCE: Final = re.compile(r"[a-z]{1,10}://[A-Za-z0-9.:-]{1,100}/?|[0-9a-fA-F-]{36}")
"""Matches the token audiences that are safe to quote in a finding. Other values are not quoted, because a
client can put any text into the scope that it requests.
"""


@lru_cache(maxsize=1_024)
def check(
    path: str, api_version: str, host: str, audience: str, untyped_body: bool, missing_length: bool
) -> tuple[Violation, ...]:
    """Return the rules that a request violates. Cached, because a client repeats the same few arguments.

    ``audience`` is "" if authentication has already verified it. ``untyped_body`` means a body that is not
    declared as JSON, and ``missing_length`` a POST with neither Content-Length nor Transfer-Encoding.
    """
    violations = []
    if missing_length:
        message = f"sent POST {path} without Content-Length"
        violations.append(Violation(compat_rules.CONTENT_LENGTH, message, 411, "LengthRequired"))
    violations += _check_audience(host, audience)
    violations += api_versions.check_route(api_version, path)
    if untyped_body:
        message = f"sent a body to {path} without a JSON Content-Type"
        violations.append(Violation(compat_rules.CONTENT_TYPE, message, 415, "UnsupportedMediaType"))
    return tuple(violations)


def _check_audience(host: str, audience: str) -> Iterator[Violation]:
    service = audiences.service_for(vault_of(host))
    if not audience or audience in audiences.accepted(service.value, service):
        return
    # For a local host name, the challenge names the host's domain as the resource.
    if audience.lower().removesuffix("/") == f"https://{host.lower().partition('.')[2]}":
        return
    shown = audience if _SHOWN_AUDIENCE.fullmatch(audience) else "another resource"
    yield Violation(
        compat_rules.TOKEN_AUDIENCE,
        f"sent a token for {shown} instead of {service.value}",
        401,
        "Unauthorized",
        azure_text=f"AKV10022: Invalid audience. Expected {service.value}, found: {shown}.",
    )
