"""Which secret requests run inline on the shared I/O thread, and which are offloaded."""

from __future__ import annotations

import math
from types import SimpleNamespace
from typing import Any

import pytest

from hsm_pool.common.azure.secret_properties import SecretProperties
from hsm_pool.common.secret import SecretBytes
from hsm_pool.partition.api.http.messages import HttpRequest
from hsm_pool.partition.api.rest.call import RestCall
from hsm_pool.partition.api.rest.secret_routes import SecretRoutes
from hsm_pool.partition.core.certificates.certificate_policy import PEM, PKCS12
from hsm_pool.partition.core.commands import VersionReply
from hsm_pool.partition.core.model import (
    ObjectVersion,
    Retention,
    SealedMaterial,
    SecretPayload,
)
from hsm_pool.partition.deadline import Deadline, WouldBlock
from tests.support.core_commands import oid
from tests.support.served import call_of


def test_certificate_format_conversion_is_offloaded() -> None:
    """Parsing a PFX takes 10 ms, so a few concurrent conversions used to block all REST clients."""
    sealed = SealedMaterial(1, b"", b"")
    version = ObjectVersion(oid("kv1/secrets/web"), "0" * 32, SecretPayload(SecretProperties(PKCS12)), sealed)
    found = VersionReply(version, Retention(90, False), managed=True), SecretBytes(b"none")
    services: Any = SimpleNamespace(
        objects=None, backups=None, compatibility=None, secrets=SimpleNamespace(get=lambda *_: found)
    )
    call = call_of("client/a", "/mhsm.secrets.v1.SecretService/GetSecret")
    call.vault, call.deadline = "kv1", Deadline(math.inf, inline=True)
    target = f"/secrets/web?api-version=7.5&outContentType={PEM}"
    request = RestCall(HttpRequest("GET", target, {"host": "kv1.vault.localhost"}), call, {"name": "web"})
    with pytest.raises(WouldBlock):
        SecretRoutes(services)._get(request)
