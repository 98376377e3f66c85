"""Distinguished names, host names, object names, scopes, durations and times."""

from __future__ import annotations

from collections.abc import Callable

from hsm_pool.common import host_names
from hsm_pool.errors import InvalidField
from hsm_pool.node.provisioning import machines
from hsm_pool.partition.audit import query
from hsm_pool.partition.core.access import roles
from hsm_pool.partition.core.certificates import distinguished_names
from hsm_pool.partition.core.objects import rotation
from hsm_pool.partition.services.pipeline import values
from tests.fuzz.target import Parser, Target, as_text

_GUID = "6f1f7ac5-8b5c-4b8e-9a3e-0d1b1a2f3c4d"


def _distinguished_name(text: str) -> None:
    parts = distinguished_names.parse(text, "subject")
    assert distinguished_names.parse(distinguished_names.text_of(parts), "subject") == parts


def _parser(
    name: str, parse: Callable[[str], object], *seeds: str, error: type[Exception] = InvalidField
) -> Parser:
    return Parser(name, lambda data: parse(as_text(data)), (error,), lambda: [one.encode() for one in seeds])


TARGET = Target(
    "distinguished names, host names and other names",
    [
        Parser(
            "distinguished name",
            lambda data: _distinguished_name(as_text(data)),
            (InvalidField,),
            lambda: [
                b"CN=a",
                b'CN=example.test, O="Acme, ""Inc.""" + OU=x; S=WA, C=US',
                rb"OID.1.2.3 = a\,b\ , 2.5.4.3=DOMAIN\user",
            ],
            bytes_max=2048,
        ),
        _parser("endpoint", host_names.endpoint, "key-manager.example.test:8443"),
        _parser("machine", machines.is_host, "machine-1.example.test", "127.0.0.2"),
        _parser("key name", values.object_name, "key-1"),
        _parser("version", values.version_id, "0123456789abcdef" * 2),
        _parser("principal", values.principal_id, "client/name", _GUID),
        _parser("scope", roles.parse_scope, "/", "/keys/key-1", "/vaults/kv1/secrets/name"),
        _parser("duration", lambda text: rotation.duration_days(text, "duration"), "P1Y2M3W4D"),
        _parser("audit time", query.normalize_time, "2030-01-02T03:04:05.678Z", error=ValueError),
    ],
)
