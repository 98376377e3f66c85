"""Read-set validation and the retry loop of ``transact``."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from hsm_pool.errors import KeyChanged
from hsm_pool.partition.core import read_sets
from hsm_pool.partition.core.commands import CreateVault, UpdateVault
from hsm_pool.partition.core.model import VaultRecord, vault_name
from hsm_pool.partition.core.objects import vaults
from hsm_pool.partition.core.state import Overlay, State
from hsm_pool.partition.deadline import Deadline
from hsm_pool.partition.store import transactions
from hsm_pool.partition.store.committer import Mutation
from tests.support.served import Served

VAULT, NAME = VaultRecord("kv1", 1), vault_name("kv1")


@pytest.fixture
def served() -> Served:
    served = Served()
    served.do(CreateVault(VAULT))
    served.do(CreateVault(VaultRecord("kv2", 1)))
    return served


def append(
    served: Served, text: str, interleave: Callable[[], object], seconds: float = 60, **more: Any
) -> bytes:
    """Append to a field of kv1, and run ``interleave`` between each read and its commit."""

    def prepare(vault: VaultRecord) -> Mutation:
        interleave()
        command = UpdateVault("kv1", resource=vault.resource + text)
        return Mutation(command, encode_reply=lambda reply: reply.vault.resource.encode())

    deadline = Deadline.after(seconds)
    return transactions.transact(
        served.replica, served, lambda view: vaults.vault(view, "kv1"), prepare, deadline, **more
    )


def test_records_are_compared_by_value() -> None:
    read_sets.validate(State([(NAME, replace(VAULT))]), {NAME: VAULT, vault_name("kv2"): None})


@pytest.mark.parametrize(
    ("read", "now"), [(None, VAULT), (VAULT, None), (VAULT, replace(VAULT, contacts="[]"))]
)
def test_a_record_created_deleted_or_changed_in_the_same_batch_conflicts(read: Any, now: Any) -> None:
    batch = Overlay(State([(NAME, read)] if read else []))
    batch.put({NAME: now})
    with pytest.raises(KeyChanged):
        read_sets.validate(batch, {NAME: read})


def test_a_conflict_is_retried_on_the_new_record(served: Served) -> None:
    rivals = ["b"]
    assert append(served, "a", lambda: rivals and append(served, rivals.pop(), list)) == b"ba"


@pytest.mark.parametrize(("seconds", "attempts"), [(60, transactions.ATTEMPTS_MAX), (0, 1)])
def test_retries_end_at_the_limit_or_the_deadline(served: Served, seconds: float, attempts: int) -> None:
    with pytest.raises(KeyChanged):
        append(served, "a", lambda: append(served, "b", list), seconds)
    assert append(served, "", list) == b"b" * attempts


def test_the_precheck_is_outside_the_read_set(served: Served) -> None:
    counter = iter(range(1))  # a second attempt would exhaust it

    def precheck(view: Any) -> None:
        view.get(vault_name("kv2"))

    def change() -> None:
        served.do(UpdateVault("kv2", resource=str(next(counter))))

    assert append(served, "a", change, precheck=precheck) == b"a"


def test_a_stored_reply_ends_the_transaction_even_if_it_is_empty(served: Served) -> None:
    assert append(served, "a", list, precheck=lambda _: b"") == b""
    assert append(served, "b", list) == b"b"
