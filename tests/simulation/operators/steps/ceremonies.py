"""Ceremonies, and rotations of the key-encryption key."""

from __future__ import annotations

from functools import partial
from random import Random
from typing import Any

from cryptography.hazmat.primitives.asymmetric import rsa

from hsm_pool.client import calls
from hsm_pool.common.rpc_errors import from_rpc
from hsm_pool.errors import MHSMError
from hsm_pool.partition.ceremony.ceremony_attempts import Purpose
from security_domain import container, officers, submission
from tests.simulation.operators import network
from tests.simulation.operators.history import Step
from tests.simulation.operators.node import Node
from tests.simulation.operators.world import World

_KEYS = [rsa.generate_private_key(65537, 2048) for _ in range(5)]
_OFFICERS = {officers.certificate_der(officers.self_signed_certificate("officer", key)): key for key in _KEYS}
_QUORUM = 2
_SHARES = {"activation": 3, "recovery": 2, "verification": 2, "share-rotation": 4, "new-generation": 3}


def procedure(draw: Random, region: str, purpose: str = "") -> list[Step]:
    at = partial(Step, region=region, partition=draw.randrange(3))
    purpose = purpose or draw.choice(["verification", "share-rotation", "kek", *["new-generation"] * 3])
    if purpose == "kek":
        return [at("rotate-kek")]
    if purpose == "azure":
        return [at("azure-download"), at("azure-poll")]
    steps = [at("begin", argument=purpose), *[at("submit")] * _SHARES[purpose]]
    if draw.random() < 0.15:
        steps.insert(draw.randrange(1, len(steps)), at("cancel"))
    return steps


def _new_officers(node: Node) -> list[bytes]:
    return list(_OFFICERS)[node.index : node.index + 3]


def _purpose(ceremony: Any) -> str:
    return Purpose(ceremony.purpose).name.lower().replace("_", "-")


def begin(world: World, node: Node, purpose: str, file: bytes = b"") -> str:
    call = {
        "activation": calls.download_security_domain(_new_officers(node), _QUORUM),
        "recovery": calls.init_recovery(file),
        "verification": calls.verify_security_domain(),
        "share-rotation": calls.rotate_shares(_new_officers(node), _QUORUM),
        "new-generation": calls.new_generation(_new_officers(node), _QUORUM),
    }[purpose]
    ceremony = node.call(call)
    if ceremony.complete:
        return "download again"
    world.procedures["ceremony", node] = ceremony
    return f"begin {purpose}"


def submit(world: World, node: Node, _: str = "") -> str:
    ceremony = world.procedure("ceremony", node)
    file = ceremony.security_domain_file
    entries = container.parse(file).officers
    officer = next(each for each in entries if each.thumbprint not in ceremony.accepted_officers)
    detail = b""
    if ceremony.new_officers:
        detail = submission.officers_digest(ceremony.new_officers, ceremony.new_required)
    share = submission.make_submission(
        file,
        _OFFICERS[officer.certificate_der],
        ceremony.attempt_id,
        ceremony.exchange_public_key,
        Purpose(ceremony.purpose).name.lower(),
        detail,
    )
    del world.procedures["ceremony", node]
    try:
        ceremony = node.call(calls.submit_share(ceremony.attempt_id, share))
    except MHSMError as error:
        if error.definite:
            world.procedures.setdefault(("ceremony", node), ceremony)
        else:
            world.undecided_files.append(file)
        raise
    if not ceremony.complete:
        world.procedures["ceremony", node] = ceremony
        return "submit"
    if ceremony.new_file:
        world.acknowledged_files.append(file)
    return f"complete {_purpose(ceremony)}"


def cancel(world: World, node: Node, _: str) -> str:
    ceremony = world.procedure("ceremony", node)
    node.call(calls.cancel_ceremony(ceremony.attempt_id))
    return f"cancel {_purpose(ceremony)}"


def rotate_kek(_world: World, node: Node, _: str) -> None:
    epoch = node.call(calls.rotate_key_encryption_key())
    epochs = [header.sealed_epoch.epoch for header in node.pool.store.headers]
    assert epoch in epochs, f"an acknowledged rotation is not in the store: epoch {epoch}"


def _call_without_rpc(node: Node, name: str, *arguments: object) -> Any:
    """Call a service method that only the REST API exposes."""
    try:
        return network.PendingCall(
            node,
            node.pool.certificates["administrator"],
            "/mhsm.security_domain.v1.SecurityDomainService/DownloadSecurityDomain",
            lambda call: getattr(node.services.security_domain, name)(call, *arguments),
            60,
        ).result()
    except network.CallFailed as error:
        raise from_rpc(error) from None


def azure_download(world: World, node: Node, _: str) -> None:
    downloaded = _call_without_rpc(node, "download_in_one_step", _new_officers(node), _QUORUM)
    world.procedures["download", node] = downloaded


def azure_poll(world: World, node: Node, _: str) -> None:
    downloaded = world.procedure("download", node)
    confirm_download(node, downloaded.generation)
    files = [each.azure_security_domain_file for each in node.pool.store.headers if not each.unconfirmed]
    assert downloaded.azure_file in files, "a download succeeded with a file that was never in force"


def confirm_download(node: Node, generation: int | None = None) -> None:
    _call_without_rpc(node, "confirm_download", generation)


def perform(world: World, node: Node, purpose: str, file: bytes = b"") -> None:
    """Run a whole ceremony, in place of any that is in progress at the partition."""
    if current := node.call(calls.get_ceremony()):
        node.call(calls.cancel_ceremony(current.attempt_id))
    begin(world, node, purpose, file)
    for _ in range(_SHARES[purpose]):
        submit(world, node)


def check(world: World) -> None:
    """Exactly the completed ceremonies took effect, and the officers can unlock each region."""
    headers = world.primary.store.headers
    files = [header.security_domain_file for header in headers]
    downloaded = [header.security_domain_file for header in headers if header.unconfirmed]
    possible = {*world.acknowledged_files, *world.undecided_files, *downloaded}
    assert set(world.acknowledged_files) <= set(files), "a completed ceremony took no effect"
    assert set(files) <= possible, "a ceremony took effect without completing"
    assert files == sorted(files, key=files.index), "a replaced security domain returned"
    for pool in world.regions.values():
        for node in pool.nodes:
            file = node.partition.status.header.security_domain_file
            assert file == files[-1], f"a partition has another security domain: {node}"
        perform(world, pool.nodes[0], "verification")


STEPS = {
    "begin": begin,
    "submit": submit,
    "cancel": cancel,
    "rotate-kek": rotate_kek,
    "azure-download": azure_download,
    "azure-poll": azure_poll,
}
