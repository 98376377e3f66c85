"""Azure compatibility checks that apply to every data plane request: token audience, headers, API version."""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache

from hsm_pool.common.azure import azure_hosts, compat_rules, token_audience
from hsm_pool.partition.api.rest.compat import api_versions
from hsm_pool.partition.api.rest.compat.violations import Violation
from hsm_pool.partition.api.rest.vault_hosts import vault_of
from hsm_pool.partition.tokens import audiences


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


def check_management(host: str, audience: str) -> Iterator[Violation]:
    """Check a Resource Manager request at the pool's own URL, whose challenge names the Managed HSM."""
    manager = azure_hosts.RESOURCE_MANAGER
    if not (_is_for_data_plane(host, audience) or token_audience.is_for(manager, audience)):
        message = token_audience.mismatch(audience, f"https://{manager}")
        yield Violation(compat_rules.TOKEN_AUDIENCE, message, 401, "InvalidAuthenticationTokenAudience")


def _check_audience(host: str, audience: str) -> Iterator[Violation]:
    if _is_for_data_plane(host, audience):
        return
    expected = audiences.service_for(vault_of(host)).value
    shown = token_audience.shown(audience)
    yield Violation(
        compat_rules.TOKEN_AUDIENCE,
        token_audience.mismatch(audience, expected),
        401,
        "Unauthorized",
        azure_text=f"AKV10022: Invalid audience. Expected {expected}, found: {shown}.",
    )


def _is_for_data_plane(host: str, audience: str) -> bool:
    service = audiences.service_for(vault_of(host))
    if not audience or audience in audiences.accepted(service.value, service):
        return True
    # For a local host name, the challenge names the host's domain as the resource.
    return audience.lower().removesuffix("/") == f"https://{host.lower().partition('.')[2]}"
