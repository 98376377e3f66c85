"""Mutants that simulated schedules catch: each fails only under a rare ordering of events."""

from __future__ import annotations

from tests.mutants.mutant import Mutant

_SCHEDULES = ("tests/simulation/test_schedules.py::test_no_schedule_breaks_a_guarantee",)
_VAULT_SCHEDULES = ("tests/simulation/test_schedules.py::test_no_vault_schedule_breaks_a_guarantee",)
_SEALING = "hsm_pool/partition/store/sealing.py"

MUTANTS: tuple[Mutant, ...] = (
    Mutant(
        "a write is acknowledged before every lease holder has applied it",
        "G2",
        "hsm_pool/partition/core/cluster/freshness.py",
        "            if not shown and self._holds_on(hold) and now < hold.until:\n",
        "            if False:\n",
        _SCHEDULES,
    ),
    Mutant(
        "a receipt is sent before its write is applied",
        "G2",
        "hsm_pool/partition/store/follower.py",
        "            if revision is not None and self._replica.apply(revision):\n",
        """\
            for change in revision.changes if revision else ():
                snapshot = self._replica.snapshot
                if change.key == chain.HEAD_KEY and not snapshot.state.pool().next_epoch:
                    head = chain.read_head(snapshot.keys, change.value)
                    self._state.write_head(snapshot.keys, head.sequence, head.digest)
                    early = type(snapshot)(head, snapshot.state, snapshot.keys, snapshot.table)
                    self._confirmations._send_receipt(self._replica.receipts.build(early))
            if revision is not None and self._replica.apply(revision):
""",
        _SCHEDULES,
    ),
    Mutant(
        "a receipt from another history is accepted",
        "G2",
        "hsm_pool/partition/core/cluster/freshness.py",
        "pending.position == receipt.position",
        "pending.sequence == receipt.position.sequence",
        _SCHEDULES,
    ),
    Mutant(
        "a replaced process's receipt counts for its successor",
        "G2",
        "hsm_pool/partition/core/cluster/freshness.py",
        "(hold.index, hold.incarnation) != sender",
        "hold.index != index",
        _SCHEDULES,
    ),
    Mutant(
        "a receipt extends a lease",
        "G2",
        "hsm_pool/partition/store/peers.py",
        "        self._tracker.observe_receipt(index, receipt)\n",
        "        self._tracker.observe_receipt(index, receipt)\n"
        "        if self._lease.remaining():\n"
        "            self._lease._fresh_until = boot_time() + limits.LEASE_SECONDS\n",
        _SCHEDULES,
    ),
    Mutant(
        "the lease is not rechecked before a response is sent",
        "G2",
        "hsm_pool/partition/store/replica.py",
        "        if not self.lease.remaining():\n            return False\n",
        "",
        _SCHEDULES,
    ),
    Mutant(
        "a lease is timed from the renewal's response instead of its request",
        "G2",
        "hsm_pool/partition/store/lease.py",
        "        self._fresh_until = max(self._fresh_until, sent_at + limits.LEASE_SECONDS)\n",
        "        self._fresh_until = max(self._fresh_until, boot_time() + limits.LEASE_SECONDS)\n",
        _SCHEDULES,
    ),
    Mutant(
        "a partition on standby responds without a lease",
        "G2",
        "hsm_pool/partition/store/lease.py",
        "        return max(0.0, self._fresh_until - boot_time())\n",
        "        return max(0.0, self._fresh_until - boot_time(), self.standby_remaining())\n",
        _SCHEDULES,
    ),
    Mutant(
        "a commit with an unknown outcome is retried immediately",
        "G1",
        "hsm_pool/partition/store/committer.py",
        "            ambiguous = True\n",
        "            return False\n",
        _SCHEDULES,
    ),
    Mutant(
        "a read returns a write that not all partitions have applied",
        "G2",
        "hsm_pool/partition/store/replica.py",
        "awaited <= self.peers.stable_sequence and ",
        "",
        _SCHEDULES,
    ),
    Mutant(
        "the active epoch changes while material is sealed",
        "G1",
        _SEALING,
        "        return self if epoch == self._epoch else self._copy(epoch, self._keks, self._backup_private_keys)\n",
        "        self._epoch = epoch\n        return self\n",
        _VAULT_SCHEDULES,
        elsewhere=(
            (
                _SEALING,
                "        return self._copy(self._epoch, other._keks | self._keks, backup_private_keys)\n",
                (
                    "        self._keks = other._keks | self._keks\n"
                    "        self._backup_private_keys = backup_private_keys\n"
                    "        return self\n"
                ),
            ),
            (
                _SEALING,
                "    sealed = SealedMaterial(epoch, nonce",
                "    return SealedMaterial(keys.epoch, nonce, ciphertext)\n    sealed = SealedMaterial(epoch, nonce",
            ),
            ("hsm_pool/partition/store/read_back.py", "open_version(snapshot.keys, record)", "pass"),
            # Without this, the fallback for material that older releases mislabelled would repair the damage.
            (
                _SEALING,
                "        for bound in keys.epochs_before(sealed.epoch)\n",
                "        for bound in ()\n",
            ),
        ),
        fails_with="cannot decrypt a version",
    ),
    Mutant(
        "a cancel is committed without validating what it read",
        "G2",
        "hsm_pool/partition/services/vaults/certificates.py",
        "operation=pending, forget=forget)\n\n        read = partial(_read_operation, certificate)\n",
        "operation=pending, forget=forget)\n\n        read = partial(_read_operation, certificate)\n"
        "        access = call.access_to_object(certificate)\n"
        "        previous = mutations.stored_response(serving, call, access, request)\n"
        "        if previous is not None:\n"
        "            return previous\n"
        "        command = prepare(serving.replica.read(read, call.deadline).value)\n"
        "        return mutations.commit(serving, call, access, command, request)\n",
        _VAULT_SCHEDULES,
        fails_with="the responses for certificate are not linearizable",
    ),
)
