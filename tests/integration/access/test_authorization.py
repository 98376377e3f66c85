"""Default deny: every identity gets the result in the tables, on every method of every listener.

test_roles.py checks what each role allows on each method; this module checks who has any role at all.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import grpc
import pytest
from cryptography import x509

from hsm_pool.node.provisioning.pki import Authority
from hsm_pool.partition.core.access import roles
from hsm_pool.partition.services.pipeline.operations import Kind
from mhsm.etcd.v3 import rpc_pb2, rpc_pb2_grpc
from mhsm.pool.v1 import pool_pb2, pool_pb2_grpc
from security_domain.officers import certificate_pem, save_private_key
from tests.support.every_method import HEALTH, LINK, SERVICES, described_methods, outcome
from tests.support.identities import issue
from tests.support.operation_tables import DATA_ACTIONS, NO_ROLE_REQUIRED, PERMISSIONS
from tests.support.running_pool import ROOT, RunningPool

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.shared_pool("access")]

ROLES_OF = {
    "administrator": [roles.ADMINISTRATOR],
    "application": [roles.CRYPTO_USER, roles.CRYPTO_OFFICER],
}
"""The initial role assignments of a pool; any other name in a customer's certificate has no role."""

PLANES = ("client", "peer", "enclave", "node")

FOREIGN_METHODS = (
    "/grpc.channelz.v1.Channelz/GetServers",
    "/mhsm.keys.v1.KeyService/ExportKey",
    "/mhsm.keys.v1.KeyService/getkey",
)
NOBODY = "unauthenticated"
LISTENER = 0
"""The partition that is called; a drain by the controller's identity is followed by a resume."""


# -- callers -----------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Identity:
    """A certificate, the plane whose CA issued it, and the kind of caller it represents there."""

    certificate: bytes | None
    key: bytes | None
    plane: str | None
    """None if no listener's CA issued it, or if it has expired."""
    kind: Kind | str
    name: str


FILES_OF_POOL: dict[str, tuple[str, str | None, Kind]] = {
    "administrator": ("clients/administrator", "client", Kind.CLIENT),
    "application": ("clients/application", "client", Kind.CLIENT),
    "partition at the client plane": ("nodes/1/pki/client", "client", Kind.PARTITION),
    "partition at the peer plane": ("nodes/1/pki/peer", "peer", Kind.PARTITION),
    "partition at the fabric plane": ("nodes/1/pki/fabric", "enclave", Kind.PARTITION),
    "partition at the node plane": ("nodes/1/pki/node", "node", Kind.PARTITION),
    "fabric controller": ("fabric/controller", "enclave", Kind.FABRIC),
    "node agent": ("nodes/1/pki/agent", "node", Kind.NODE_AGENT),
    "store client": ("nodes/1/pki/store-client", None, Kind.PARTITION),
    "store member": ("nodes/1/pki/store-peer", None, Kind.PARTITION),
}
"""The identities that provisioning created: file, plane of the issuing CA, kind."""

CREATED: dict[str, tuple[list[str], Kind | str]] = {
    "another application": (["client/reports"], Kind.CLIENT),
    "administrator in capitals": (["client/Administrator"], Kind.CLIENT),
    "partition by the client authority": (["partition/0"], Kind.PARTITION),
    "node by the client authority": (["node/0"], Kind.NODE_AGENT),
    "fabric by the client authority": (["fabric"], Kind.FABRIC),
    "two names": (["client/application", "client/administrator"], NOBODY),
    "the same name twice": (["client/application", "client/application"], NOBODY),
    "no name": ([], NOBODY),
    "officer by the client authority": (["officer/" + "0" * 64], NOBODY),
    "unknown kind": (["auditor/x"], NOBODY),
    "empty client": (["client/"], NOBODY),
    "client without a name": (["client"], NOBODY),
    "fabric with a name": (["fabric/x"], NOBODY),
    "partition without a number": (["partition/x"], NOBODY),
}
"""Names that the customer could put into a certificate issued by their own CA."""


@pytest.fixture(scope="module")
def identities(pool: RunningPool) -> Iterator[dict[str, Identity]]:
    """Every identity by name. Their calls must create no key, and leave every partition serving."""
    pool_id = pool.connection.pool_id
    prefix = f"spiffe://{pool_id}/"
    application = f"{prefix}client/application"
    found: dict[str, Identity] = {}
    for name, (path, plane, kind) in FILES_OF_POOL.items():
        base = pool.directory / path
        certificate, key = (base.with_suffix(suffix).read_bytes() for suffix in (".crt", ".key"))
        found[name] = Identity(certificate, key, plane, kind, name)
    for name, (paths, kind_or_none) in CREATED.items():
        uris = [prefix + path for path in paths]
        found[name] = Identity(*issue(pool.directory, uris), "client", kind_or_none, name)
    for name, uri in {
        "another pool": f"spiffe://{'0' * 32}/client/application",
        "pool id as a prefix": f"spiffe://{pool_id}0/client/application",
        "another scheme": f"https://{pool_id}/client/application",
    }.items():
        found[name] = Identity(*issue(pool.directory, [uri]), "client", NOBODY, name)
    found["expired"] = Identity(*issue(pool.directory, [application], expired=True), None, NOBODY, "expired")
    found["foreign authority"] = Identity(
        *Authority("foreign").issue(application), None, NOBODY, "foreign authority"
    )
    officer = pool.officers[0]
    certificate, key = certificate_pem(officer.certificate_der), save_private_key(officer.key)
    found["officer"] = Identity(certificate, key, None, NOBODY, "officer")
    found["no certificate"] = Identity(None, None, None, NOBODY, "no certificate")
    yield found
    pool.await_states(["SERVING"] * 3)
    with pool.client() as client:
        assert list(client.list_keys()) == []


OTHERS = ("another pool", "pool id as a prefix", "another scheme")
NAMES = [*FILES_OF_POOL, *CREATED, *OTHERS, "expired", "foreign authority", "officer", "no certificate"]


@pytest.fixture(scope="module")
def authorities(pool: RunningPool) -> dict[str, bytes]:
    """The server CA of each plane."""
    pki = pool.directory / f"nodes/{LISTENER}/pki"
    files = {"client": "client", "peer": "peer", "enclave": "fabric", "node": "node"}
    return {plane: (pki / f"{name}-trusted.crt").read_bytes() for plane, name in files.items()}


def endpoint(pool: RunningPool, plane: str) -> str:
    entry = pool.connection.partitions[LISTENER]
    found: str = entry.endpoint if plane == "client" else getattr(entry, f"{plane}_endpoint")
    return found


# -- expected results --------------------------------------------------------------------


def expected(identity: Identity, plane: str, method: str) -> str:
    """Return the result that the tables prescribe."""
    if identity.plane != plane:
        return "no connection"
    service = method.split("/")[1]
    if method in FOREIGN_METHODS or plane not in SERVICES[service][0]:
        return "UNIMPLEMENTED"
    if identity.kind == NOBODY:
        return "UNAUTHENTICATED"
    if method in LINK or identity.kind not in PERMISSIONS.get(method, frozenset()):
        return "PERMISSION_DENIED"
    if identity.kind is not Kind.CLIENT or method in NO_ROLE_REQUIRED:
        return "permitted"
    allowed = {action for role in ROLES_OF.get(identity.name, []) for action in role.data_actions}
    return "permitted" if allowed & set(DATA_ACTIONS[method].actions) else "PERMISSION_DENIED"


@pytest.mark.parametrize("plane", PLANES)
@pytest.mark.parametrize("name", NAMES)
def test_an_identity_on_every_method_of_a_listener(
    pool: RunningPool,
    identities: dict[str, Identity],
    authorities: dict[str, bytes],
    name: str,
    plane: str,
) -> None:
    """Design, section 3: all services, including those of other planes, respond as in the table."""
    identity = identities[name]
    credentials = grpc.ssl_channel_credentials(authorities[plane], identity.key, identity.certificate)
    methods = {**described_methods(), **dict.fromkeys(FOREIGN_METHODS, False)}
    if identity.plane != plane:  # the handshake must fail, so the listener never sees the method
        methods = {FOREIGN_METHODS[0]: False}
    with grpc.secure_channel(endpoint(pool, plane), credentials) as channel:
        seen = {method: outcome(channel, method, streaming=streams) for method, streams in methods.items()}
    wanted = {method: expected(identity, plane, method) for method in methods}
    assert seen == wanted


@pytest.mark.parametrize("name", NAMES)
def test_the_store_accepts_only_partitions(
    pool: RunningPool, identities: dict[str, Identity], name: str
) -> None:
    """G3, G5: etcd requires a certificate from a CA that is used for nothing else."""
    identity = identities[name]
    ca = Path(pool.connection.store["ca_file"]).read_bytes()
    credentials = grpc.ssl_channel_credentials(ca, identity.key, identity.certificate)
    with grpc.secure_channel(pool.connection.partitions[LISTENER].store_endpoint, credentials) as channel:
        try:
            # Serializable read of the member's own data: other reads need a leader, and there may be none.
            rpc_pb2_grpc.KVStub(channel).Range(rpc_pb2.RangeRequest(key=b"x", serializable=True), timeout=60)
            responded = True
        except grpc.RpcError as error:
            assert error.code() is grpc.StatusCode.UNAVAILABLE
            responded = False
    assert responded == (name == "store client")


def test_a_client_with_health_check_load_balancing_connects(
    pool: RunningPool, identities: dict[str, Identity], authorities: dict[str, bytes]
) -> None:
    """Clients in many languages enable this through a service config; they used to wait forever."""
    identity = identities["application"]
    credentials = grpc.ssl_channel_credentials(authorities["client"], identity.key, identity.certificate)
    config = {"loadBalancingConfig": [{"round_robin": {}}], "healthCheckConfig": {"serviceName": ""}}
    options = [("grpc.service_config", json.dumps(config)), ("grpc.enable_http_proxy", 0)]
    with grpc.secure_channel(endpoint(pool, "client"), credentials, options) as channel:
        stub = pool_pb2_grpc.PoolServiceStub(channel)
        response = stub.GetPartitionStatus(
            pool_pb2.GetPartitionStatusRequest(), timeout=60, wait_for_ready=True
        )
    assert response.pool_id == pool.connection.pool_id


# -- the table itself --------------------------------------------------------------------


def test_every_mhsm_service_is_covered() -> None:
    """A service added in a new proto file must be covered here.

    etcd's services are excluded. So is PaymentService, which this pool lacks; payment covers it.
    """
    declared = {
        f"mhsm.{path.parent.parent.name}.{path.parent.name}.{name}"
        for path in (ROOT / "proto" / "mhsm").rglob("*.proto")
        for name in re.findall(r"^service (\w+)", path.read_text(), re.MULTILINE)
    }
    assert {name for name in declared if not name.startswith(("mhsm.etcd.", "mhsm.payment."))} == {
        name for name in SERVICES if name.startswith("mhsm.")
    }
    assert set(SERVICES) == {method.split("/")[1] for method in described_methods()}


def test_the_table_names_every_method_and_no_other() -> None:
    assert set(PERMISSIONS) == set(described_methods())


def test_the_permission_table_matches_the_callers_of_each_service() -> None:
    """The table is compared with a second copy, so changing a row in only one of them fails."""
    for method, kinds in PERMISSIONS.items():
        # Of the health service, the controller may call only Check.
        clients_only = method in HEALTH and not method.endswith("/Check")
        assert kinds == ({Kind.CLIENT} if clients_only else SERVICES[method.split("/")[1]][1]), method


def test_every_client_method_has_a_data_action_or_is_exempt() -> None:
    """Nobody could call a method that is missing from both data action tables."""
    of_clients = {method for method in PERMISSIONS if "client" in SERVICES[method.split("/")[1]][0]}
    assert set(DATA_ACTIONS) | NO_ROLE_REQUIRED == of_clients
    assert not set(DATA_ACTIONS) & NO_ROLE_REQUIRED


def test_no_identity_is_left_out(identities: dict[str, Identity]) -> None:
    assert sorted(identities) == sorted(NAMES)
    assert {identity.kind for identity in identities.values()} >= set(Kind)


def authority_keys(directory: Path) -> Iterator[str]:
    """Yield the name of every CA private key in a directory."""
    for path in directory.rglob("*.key"):
        if path.name == "sealing.key":
            continue
        certificate = x509.load_pem_x509_certificate(path.with_suffix(".crt").read_bytes())
        extensions = (extension.value for extension in certificate.extensions)
        if any(isinstance(value, x509.BasicConstraints) and value.ca for value in extensions):
            yield path.name


def test_only_the_client_and_cloud_ca_keys_are_stored(pool: RunningPool) -> None:
    """The CA keys of the other planes are discarded, so nobody can issue a partition's identity."""
    assert sorted(authority_keys(pool.directory)) == [
        "client-ca.key",
        "cloud-ca.key",
        "storage-ca.key",
        "storage-services-ca.key",
    ]
