"""Mutants that `mhsm chaos` must detect from outside the pool, mostly from the responses to clients.

Some are reused from other modules, where narrower tests also catch them.
"""

from __future__ import annotations

from dataclasses import replace

from tests.mutants import guarantee_mutants, name_mutants
from tests.mutants.mutant import Mutant

_RUN = "tests/chaos/test_runs.py::test_the_pool_keeps_its_promises"
_KILLS, _PAUSES, _OPERATORS = f"{_RUN}[kills]", f"{_RUN}[pauses]", f"{_RUN}[operators]"
_OVERLAP = "tests/chaos/test_overlap.py::test_the_guarantees_hold"
_REUSED = {mutant.name: mutant for module in (guarantee_mutants, name_mutants) for mutant in module.MUTANTS}


def _seen_by_chaos(name: str, run: str) -> Mutant:
    return replace(_REUSED[name], name=f"chaos detects that {name}", tests=(run,), fails_with="")


MUTANTS: tuple[Mutant, ...] = (
    _seen_by_chaos("a mutation is acknowledged before it is committed", _KILLS),
    _seen_by_chaos("an ambiguous commit is treated as committed", _KILLS),
    _seen_by_chaos("a mutation is committed without its audit record", _KILLS),
    _seen_by_chaos("key name lookup is case-sensitive", _KILLS),
    _seen_by_chaos("a cached decision is reused after its key has changed", _KILLS),
    _seen_by_chaos("a write is acknowledged before all partitions have applied it", _PAUSES),
    _seen_by_chaos("a partition's lease never expires", f"{_RUN}[long-pauses]"),
    Mutant(
        "chaos detects that a retried request is executed twice",
        "G1",
        "hsm_pool/partition/core/idempotency.py",
        '        raise RequestIdReused("request_id was already used for a different request")\n    return record\n',
        '        raise RequestIdReused("request_id was already used for a different request")\n    return None\n',
        (_KILLS,),
    ),
    Mutant(
        "chaos detects that an update is acknowledged but not applied",
        "G1",
        "hsm_pool/partition/core/objects/lifecycle.py",
        "        tags=old.tags if given.tags is None else dict(given.tags),\n",
        "        tags=old.tags,\n",
        (_KILLS,),
    ),
    Mutant(
        "chaos detects that a new version replaces the earlier ones",
        "G1",
        "hsm_pool/partition/core/objects/lifecycle.py",
        "version_ids=(*record.version_ids, version.version_id))\n",
        "version_ids=(version.version_id,))\n",
        (
            "tests/unit/tools/chaos/test_lost_writes.py::test_the_program_sees_nothing_of_the_checker_and_nothing_remains",
        ),
    ),
    Mutant(
        "chaos detects that imported key bytes are logged",
        "G3",
        "hsm_pool/partition/services/keys/key_creation.py",
        "            return import_symmetric(SecretBytes(data))\n",
        "            print(data.hex(), flush=True)\n            return import_symmetric(SecretBytes(data))\n",
        (_KILLS,),
    ),
    Mutant(
        "chaos detects that the pool's URL is unreachable after a rollout",
        "G1",
        "hsm_pool/partition/api/http/shared_listener.py",
        "        if self._listener.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):\n            with",
        "        if self._listener:\n            with",
        (_OPERATORS,),
    ),
    Mutant(
        "chaos detects that a disabled key is used",
        "G2",
        "hsm_pool/partition/core/keys/key_use.py",
        "    if not version.enabled:\n",
        "    if not version.object_id:\n",
        (_PAUSES,),
    ),
    Mutant(
        "chaos detects that one clock sets the pool time after a gap in the renewals",
        "G2",
        "hsm_pool/partition/store/clock.py",
        "        self._reports[index] = (offset, now)\n",
        "        self._reports[index] = (offset, now)\n"
        "        if self.agreed_time_ms() is None:\n"
        "            self.pool_time_ms = max(self.pool_time_ms, wall_time_ms)\n",
        (f"{_OVERLAP}[clocks]",),
        fails_with=r"wrong answer: partition \d (used|denied) chaos-dated",
    ),
    Mutant(
        "chaos detects that a restored machine's empty etcd member votes",
        "G1",
        "hsm_pool/node/etcd/store_disk.py",
        "            return self._disk.may_start\n",
        "            return True\n",
        (f"{_OVERLAP}[disks]",),
        elsewhere=(("hsm_pool/node/etcd/store_disk.py", "store_member.has_own_machine(settings)", "False"),),
        fails_with="stale operation|lost write|unexpected refusal: Write",
    ),
)
