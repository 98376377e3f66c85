"""G4: a principal with every role, but fewer officers' keys than the quorum, cannot take the pool's keys.

The principal calls every RPC and route of the security domain and of the regions, in seeded orders. After
each call, it gives every open ceremony all the shares that it can create. Finally, it opens every
security-domain file that it has seen, and tries the result on a backup of each region. Resource Manager's
routes, which add and remove a region, need real processes.
"""

from __future__ import annotations

import random
from contextlib import closing, suppress

import pytest

from hsm_pool.client import backups, stubs
from hsm_pool.client.calls import Call
from hsm_pool.client.locations import open_location
from hsm_pool.errors import BackupRefused, MHSMError
from hsm_pool.partition.api.rest.server import all_routes
from hsm_pool.partition.backup import bundle
from hsm_pool.partition.core.access.roles import DataAction
from hsm_pool.partition.services.pipeline.operations import OPERATIONS
from mhsm.region.v1 import region_pb2
from security_domain import cancellation, container
from security_domain.azure import document, transfer_key
from security_domain.azure import domain as azure_domain
from security_domain.azure.restore_blob import make_restore_blob
from security_domain.domain import create
from security_domain.errors import SecurityDomainError
from security_domain.recovery import Recovery
from security_domain.submission import make_submission
from tests.selection import full_only
from tests.support.extended_pool import REGION, ExtendedPool
from tests.support.gateway_client import GatewayClient
from tests.support.in_process.regions import InProcessRegions
from tests.support.rest_client import RestClient, download_body, token_of
from tests.support.role_tables import GUIDS

pytestmark = pytest.mark.slow
SERVICES = ("/mhsm.security_domain.v1.SecurityDomainService/", "/mhsm.region.v1.RegionService/")
REGION_METHODS = region_pb2.DESCRIPTOR.services_by_name["RegionService"].methods


class Principal:
    """``own`` are the officers whom the principal wants to appoint, and ``held`` the pool's own officers."""

    def __init__(self, primary, own, held):
        self.primary = primary
        self.own = own
        self.keys = [*held, *own]
        self.certificates = [officer.certificate_der for officer in own]
        self.files = set()
        domain = create(container.parse(primary.file).pool_id, 2, self.certificates, 2)
        self.forged_file = domain.file
        self.forged_document = azure_domain.make(domain.core, domain.file, self.certificates, 2)
        self.files.add(domain.file)

    def calls(self):
        """Return a function for each RPC and route. It takes a client, its pool and a partition."""
        officers = self.certificates
        rpcs = {
            "DownloadSecurityDomain": lambda client, _, at: client.download_security_domain(
                officers, 2, partition=at
            ),
            "InitRecovery": lambda client, _, at: client.init_recovery(at, self.forged_file),
            "VerifySecurityDomain": lambda client, _, at: client.verify_security_domain(at),
            "RotateShares": lambda client, _, at: client.rotate_shares(
                officers, 2, at, all_new_officers=False
            ),
            "NewGeneration": lambda client, _, at: client.new_generation(officers, 2, at),
            "AnnounceRescue": self._rescue,
            "WithdrawRescue": lambda client, _, at: client.withdraw_rescue(self._rescue_id(client, at), at),
            "CancelRescue": self._cancel_rescue,
            "RotateKeyEncryptionKey": lambda client, _, at: client.rotate_key_encryption_key(at),
            "SubmitShare": self.submit_everything,
            "UploadRestoreBlob": self._upload_blob,
            "GetCeremony": lambda client, _, at: client.get_ceremony(at),
            "CancelCeremony": lambda client, _, at: client.cancel_ceremony(at, bytes(16)),
            **{method.name: self._region_call(method) for method in REGION_METHODS},
        }
        body = download_body(self.own, 2)
        routes = {
            "POST /securitydomain/download": self._rest("POST", "download", body),
            "GET /securitydomain/download/pending": self._rest("GET", "download/pending"),
            "GET /securitydomain/upload": self._rest("GET", "upload"),
            "POST /securitydomain/upload": self._upload_over_rest,
            "GET /securitydomain/upload/pending": self._rest("GET", "upload/pending"),
        }
        return rpcs | routes

    def attack(self, pool, draw):
        with pool.client("administrator") as client:
            chosen = list(self.calls().values())
            draw.shuffle(chosen)
            for call in chosen:
                at = draw.randrange(3)
                with suppress(MHSMError):
                    call(client, pool, at)
                with suppress(MHSMError):
                    self.submit_everything(client, pool, at)

    def submit_everything(self, client, pool, at):
        """Submit each key's share twice, in every stage that this reaches, and then cancel the ceremony."""
        seen = set()
        while (ceremony := client.get_ceremony(at)) and ceremony.security_domain_file not in seen:
            seen.add(ceremony.security_domain_file)
            self.files.add(ceremony.security_domain_file)
            for officer in self.keys * 2:
                with suppress(MHSMError, SecurityDomainError):
                    client.submit_share(at, ceremony.attempt_id, pool.submission(officer, ceremony))
        if ceremony:
            client.cancel_ceremony(at, ceremony.attempt_id)

    def opens(self, manifest):
        """Return whether the keys open any known file, including the one in force, and then the backup."""
        with self.primary.client("administrator") as client:
            client.verify_security_domain(0)
            self.submit_everything(client, self.primary, 0)
        for file in self.files - {b""}:
            recovery = Recovery(file, bytes(16))
            with suppress(SecurityDomainError, BackupRefused):
                for officer in self.keys:
                    with suppress(SecurityDomainError):
                        recovery.submit(
                            make_submission(file, officer.key, bytes(16), recovery.exchange_public_key)
                        )
                key = recovery.backup_private_key()
                bundle.open_manifest(manifest, container.parse(file).pool_id, lambda _, key=key: key)
                return True
        return False

    def _rescue(self, client, _, at):
        client.announce_rescue(self.certificates, 2, at)
        with suppress(MHSMError):
            client.advance_clock("8d")
        client.new_generation(self.certificates, 2, at)

    @staticmethod
    def _rescue_id(client, at):
        return client.partition_status(at).rescue.rescue_id or "0" * 32

    def _cancel_rescue(self, client, _, at):
        client.cancel_rescue(
            cancellation.make_cancellation(self._rescue_id(client, at), self.keys[0].key), at
        )

    def _blob(self, key):
        pairs = [(officer.key, officer.certificate_der) for officer in self.own]
        certificate = transfer_key.parse_transfer_key(key) if key else self.certificates[0]
        return make_restore_blob(document.parse(self.forged_document), pairs, certificate)

    def _upload_blob(self, client, _, at):
        try:
            begun = client.init_recovery(at)
        except MHSMError:
            begun = client.new_generation(self.certificates, 2, at)
        client.upload_restore_blob(at, begun.attempt_id, self._blob(begun.transfer_key))

    def _rest_client(self, pool, at):
        """The extension has no token issuer of its own."""
        rest = RestClient(self.primary, at)
        rest._pool, rest._ca_file = pool, pool.connection.client_ca_file
        return rest

    def _rest(self, method, path, body=None):
        return lambda _, pool, at: self._rest_client(pool, at).call_once(
            method, f"/securitydomain/{path}", body
        )

    def _upload_over_rest(self, _, pool, at):
        rest = self._rest_client(pool, at)
        key = rest.call_once("GET", "/securitydomain/upload").value.get("transfer_key", "")
        rest.call_once("POST", "/securitydomain/upload", {"value": self._blob(key).decode()})

    @staticmethod
    def _region_call(method):
        request = getattr(region_pb2, method.input_type.name)()
        call = Call(stubs.region_service, method.name, request, "ceremony", lambda _: None)
        return lambda client, _, at: client.call(call, at)


def give_every_role(pool):
    """To the administrator's certificate, which gRPC uses, and to its token, which REST uses."""
    with pool.client("administrator") as client:
        everything = client.create_role_definition("everything", [each.value for each in DataAction])
        for principal in ("client/administrator", token_of(pool, "administrator")["oid"]):
            for role in (*GUIDS.values(), everything.role_definition_id):
                with suppress(MHSMError):  # it has some already
                    client.create_role_assignment(principal, role, "/")
            assigned = [each for each in client.list_role_assignments("") if each.principal_id == principal]
            assert len(assigned) > len(GUIDS)


def manifest_of(pool, directory):
    location = open_location(str(directory))
    with pool.client("administrator") as client:
        backups.take(client, location, lambda *_: None)
    return backups.manifest_of(location)


def test_the_principal_calls_every_rpc_and_route(api_pool, other_officers):
    rpcs = {method.rpartition("/")[2] for method in OPERATIONS if method.startswith(SERVICES)}
    routes = all_routes(api_pool.servers[0].services)
    paths = {f"{route.method} {route.path}" for route in routes if route.operation.startswith(SERVICES)}
    assert set(Principal(api_pool, other_officers, []).calls()) == rpcs | paths


@pytest.mark.parametrize(
    ("required", "held"),
    [(2, 1), full_only(2, 0), full_only(3, 2), (2, 2), full_only(3, 3)],
)
def test_only_a_quorum_lets_a_principal_open_a_backup(
    make_api_pool, officers, other_officers, tmp_path, seed, required, held
):
    """The cases with a quorum are the control: they show that the calls can succeed, and that it shows."""
    pool = make_api_pool()
    pool.activate(officers, required)
    give_every_role(pool)
    principal = Principal(pool, other_officers, officers[:held])
    principal.attack(pool, random.Random(seed))
    if held >= required:
        principal.keys = other_officers
    assert principal.opens(manifest_of(pool, tmp_path / "backup")) == (held >= required)
    pool.down()


@pytest.mark.full
def test_a_second_region_gives_the_principal_nothing(make_api_pool, officers, other_officers, tmp_path, seed):
    """An empty extension has no security domain yet, so it must not accept the principal's."""
    pool = make_api_pool()
    pool.activate(officers, 2)
    give_every_role(pool)
    principal = Principal(pool, other_officers, officers[:1])
    draw = random.Random(seed)
    with closing(InProcessRegions(pool, tmp_path / "extension")) as regions:
        for _ in ("while the extension is empty", "while it serves"):
            for region in (regions.extension, pool):
                principal.attack(region, draw)
            regions.synchronize()
            regions.extension.await_states(["SERVING"] * 3)
        for name, region in (("first", pool), ("second", regions.extension)):
            assert not principal.opens(manifest_of(region, tmp_path / name))
    pool.down()


@pytest.mark.full
@pytest.mark.pool(count=2)
@pytest.mark.timeout(600)
@pytest.mark.sampled
@pytest.mark.parametrize("method", ["PATCH", "PUT"])
def test_adding_and_removing_a_region_gives_the_principal_nothing(
    make_pool, officers, other_officers, tmp_path, seed, method
):
    """The principal also owns the subscription. A testing pool's clock would let it skip a rescue's wait."""
    pool = make_pool(attended=False, options=("--name=first",))
    pool.activate(officers, 2)
    give_every_role(pool)
    principal, draw = Principal(pool, other_officers, officers[:1]), random.Random(seed)
    regions, owner = ExtendedPool(pool), GatewayClient(pool.directory)
    url = f"{owner.subscription}/resourceGroups/mhsm/providers/Microsoft.KeyVault/managedHSMs/first"

    def set_regions(*names):
        body = owner.call("GET", url).value if method == "PUT" else {"properties": {}}
        body["properties"]["regions"] = [{"name": name} for name in names]
        reply = owner.call(method, url, body)
        assert reply.status in {200, 202}, reply.value

    set_regions(REGION)
    principal.attack(pool, draw)  # while the region is being added
    regions.await_added()
    principal.attack(regions.extension, draw)
    manifests = [manifest_of(pool, tmp_path / "first"), manifest_of(regions.extension, tmp_path / "second")]
    set_regions()
    regions.await_removed()
    principal.attack(pool, draw)
    manifests.append(manifest_of(pool, tmp_path / "afterwards"))
    assert not any(map(principal.opens, manifests))
    principal.keys = officers[:2]
    assert all(map(principal.opens, manifests)), "the control: a quorum opens each backup"
