"""The link between real regions cannot read, forge or roll back what it carries (G3, G6)."""

from __future__ import annotations

import contextlib
import random
import secrets
from collections import Counter, defaultdict
from collections.abc import Iterator

import grpc
import pytest

from hsm_pool.cloud.region_controls import Regions
from hsm_pool.cloud.region_link import LinkFailed, RegionLink
from hsm_pool.common.network import inner_channels
from hsm_pool.common.settings import Identity
from hsm_pool.node.process_control.process_facts import process_files
from hsm_pool.node.provisioning.ports import client_endpoints
from hsm_pool.partition.core.access.roles import CRYPTO_USER
from hsm_pool.tools.chaos.checkers.secrets import Scanner, files_under
from mhsm.region.v1 import region_pb2
from mhsm.region.v1.region_pb2_grpc import RegionServiceStub
from tests.blindness.control import control_file, control_process
from tests.blindness.planted import Planted
from tests.support import canaries
from tests.support.extended_pool import REGION, ExtendedPool
from tests.support.process_memory import may_trace, scan_process
from tests.support.running_pool import PoolAccess, until

pytestmark = [pytest.mark.pool(count=2), pytest.mark.slow, pytest.mark.full]

REJECTED = "was changed, or is not from the other region"


class RecordingLink(grpc.UnaryUnaryClientInterceptor):
    """Does the work of the pool's link while that is cut, and records the successful calls by method."""

    def __init__(self, regions: ExtendedPool, monkeypatch: pytest.MonkeyPatch) -> None:
        self.calls = defaultdict(list)
        files = regions.files
        names = ("link.crt", "link.key", "link-trusted.crt")
        self._credentials = inner_channels.credentials(Identity(*(str(files.link / name) for name in names)))
        endpoints = client_endpoints(files.primary), client_endpoints(files.extension)
        open_channel = inner_channels.open_channel
        with monkeypatch.context() as patch:
            patch.setattr(
                inner_channels, "open_channel", lambda *a: grpc.intercept_channel(open_channel(*a), self)
            )
            self._link = RegionLink(*endpoints, self._credentials)

    def intercept_unary_unary(self, continuation, details, request):
        outcome = continuation(details, request)
        if not outcome.exception():
            self.calls[details.method.rpartition("/")[2]].append((request, outcome.result()))
        return outcome

    def close(self) -> None:
        self._link.close()

    def synchronize(self) -> None:
        def step() -> bool:
            with contextlib.suppress(LinkFailed):
                if not any(self._link.step() for _ in range(3)):
                    first, second = self._link.statuses
                    is_filled = not (first.other_is_filling or second.other_is_filling)
                    return is_filled and (first.written, second.written) == (second.received, first.received)
            return False

        until(step, 120, lambda: f"the regions to agree: {self._link.statuses}")

    @contextlib.contextmanager
    def stub(self, region: PoolAccess, index: int = 0) -> Iterator[RegionServiceStub]:
        with inner_channels.open_channel(
            client_endpoints(region.directory)[index], self._credentials
        ) as channel:
            yield RegionServiceStub(channel)

    def exchange(self, region: PoolAccess, message: bytes = b"", index: int = 0):
        with self.stub(region, index) as stub:
            return stub.ExchangeChanges(region_pb2.ExchangeChangesRequest(message=message), timeout=30)


def plant(region: PoolAccess, label: str) -> dict[str, bytes]:
    """Import keys, and write names that cannot occur by chance. Return them all."""
    name, tag, principal = (f"p{secrets.token_hex(15)}" for _ in range(3))
    found = canaries.import_and_use(region)
    with region.client() as client, region.client("administrator") as administrator:
        client.create_key(name, key_type="EC", curve="P-256", tags={"tag": tag})
        administrator.create_role_assignment(f"client/{principal}", CRYPTO_USER.role_definition_id)
    found.update({"key name": name.encode(), "tag": tag.encode(), "principal": principal.encode()})
    return {f"{what} {label}": value for what, value in found.items()}


def scan_link_process(regions: ExtendedPool, scanner: Scanner) -> Counter[str]:
    marker = f"link_process\0--first-pool={regions.files.first_pool}\0".encode()
    commands = process_files("cmdline").items()
    process_id = max(number for number, command in commands if marker in command)
    return scan_process(scanner, process_id)[0]


@pytest.mark.skipif(not may_trace(), reason="only root can read the memory of the link's process")
def test_the_link_sees_no_key_material_and_no_name(make_pool, officers, monkeypatch, tmp_path):
    pool = make_pool(attended=False, options=("--name=first",))
    pool.activate(officers, 2)
    planted = Planted(*canaries.learn_secrets(pool, officers))
    planted.secrets.update(plant(pool, "of the refill"))
    regions = ExtendedPool(pool)
    regions.add()
    assert not scan_link_process(regions, planted.scanner()), "after the handover"
    planted.secrets.update(plant(regions.primary, "of the primary"))
    planted.secrets.update(plant(regions.extension, "of the extension"))
    controls = Regions(pool.directory)
    controls.wait()
    assert not scan_link_process(regions, planted.scanner()), "after changes in both directions"

    controls.cut_link()
    controls.lose(REGION)
    controls.start(REGION)
    with contextlib.closing(RecordingLink(regions, monkeypatch)) as link:
        link.synchronize()
        regions.extension.await_states(["SERVING"] * 3)
        planted.secrets.update(plant(regions.primary, "recorded from the primary"))
        planted.secrets.update(plant(regions.extension, "recorded from the extension"))
        link.synchronize()
    for region in (regions.primary, regions.extension):
        with region.client() as client:
            assert len(list(client.list_key_versions("keys/known-rsa"))) == 5, "every import has crossed"
    assert {"OfferHandover", "RequestHandover", "GrantHandover", "AcceptHandover"} <= link.calls.keys()
    carried = b"".join(
        part.SerializeToString() for calls in link.calls.values() for call in calls for part in call
    )
    files = [path for path in files_under(regions.files.link) if not path.name.startswith(".")]
    logs = list(regions.files.extension.glob("link*.log"))
    assert logs
    stored = b"".join(path.read_bytes() for path in (*files, *logs))
    scanner = planted.scanner()
    assert not scanner.scan(carried)
    assert not scanner.scan(stored)

    # The positive controls: the scanner finds every secret in every form, and each scan finds what is there.
    assert control_process(planted, scanner)
    assert control_file(planted, scanner, tmp_path / "control")
    digest = Scanner({"digest": link.calls["ExchangeChanges"][-1][1].status.security_domain_digest})
    assert digest.scan(carried)
    assert scan_link_process(regions, digest)
    assert Scanner({"the link's own key": (regions.files.link / "link.key").read_bytes()}).scan(stored)
    audit = b"".join(path.read_bytes() for path in files_under(pool.directory / "nodes/0/audit"))
    assert "key name of the primary (raw)" in scanner.scan(audit)


def contents(region: PoolAccess) -> list[object]:
    with region.client() as client, region.client("administrator") as administrator:
        return [*client.list_keys(), *client.list_deleted_keys(), *administrator.list_role_assignments()]


def test_a_forged_or_replayed_message_has_no_effect(extended_pool, monkeypatch, seed):
    both = extended_pool.primary, extended_pool.extension
    controls = Regions(extended_pool.pool.directory)
    controls.cut_link()
    controls.lose(REGION)
    controls.start(REGION)
    with contextlib.closing(RecordingLink(extended_pool, monkeypatch)) as link:
        link.synchronize()
        extended_pool.extension.await_states(["SERVING"] * 3)
        # The primary's first message was for the region that was lost, under that link's key.
        with pytest.raises(grpc.RpcError, match=REJECTED):
            link.exchange(extended_pool.extension, link.calls["ExchangeChanges"][0][1].message)
        link.calls["ExchangeChanges"].clear()
        replays = []
        for source, target in (both, both[::-1]):
            with source.client() as client, source.client("administrator") as administrator:
                client.create_key("purged", key_type="EC", curve="P-256")
                role = administrator.create_role_assignment("client/revoked", CRYPTO_USER.role_definition_id)
                before = contents(target)
                message = link.exchange(source).message
                flipped = bytearray(message)
                flipped[random.Random(seed).randrange(len(message))] ^= 1
                forgeries = [bytes(flipped), message[:-1], message + b"\0", bytes(len(message))]
                for region, forged in [*((target, each) for each in forgeries), (source, message)]:
                    with pytest.raises(grpc.RpcError, match=REJECTED):
                        link.exchange(region, forged)
                assert contents(target) == before
                assert link.exchange(target, message).progressed, "the genuine message does have an effect"
                assert contents(target) == contents(source) != before
                replays.append((target, message))
                client.delete_key("keys/purged")
                client.purge_deleted_key("keys/purged")
                administrator.delete_role_assignment(role.name)
            link.synchronize()
            assert contents(target) == before

        # The tombstones are gone by now, and a restart removes whatever was only in memory.
        controls.stop(REGION)
        controls.start(REGION)
        for _, response in link.calls["ExchangeChanges"]:
            replays.append((both[response.status.is_primary], response.message))
        for number, (target, message) in enumerate(replays):
            assert not link.exchange(target, message, number % 3).progressed
        for region, method in zip(both, ("GrantHandover", "AcceptHandover"), strict=True):
            for index in range(3):
                with link.stub(region, index) as stub, pytest.raises(grpc.RpcError):
                    getattr(stub, method)(link.calls[method][-1][0], timeout=30)
    assert contents(extended_pool.primary) == contents(extended_pool.extension) == before

    with extended_pool.extension.client() as client:
        client.create_key("afterwards", key_type="EC", curve="P-256")
    controls.restore_link()
    assert contents(extended_pool.primary) == contents(extended_pool.extension) != before
