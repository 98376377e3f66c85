"""Mutants that a run of `mhsm chaos` has to see: from outside, by what clients are answered.

Some are those of other modules, which tests of one part catch as well.
"""

from __future__ import annotations

from dataclasses import replace

from tests.mutants import guarantee_mutants, name_mutants
from tests.mutants.mutant import Mutant

_RUN = "tests/chaos/test_runs.py::test_the_pool_keeps_its_promises"
_KILLS, _PAUSES, _OPERATORS = f"{_RUN}[kills]", f"{_RUN}[pauses]", f"{_RUN}[operators]"
_ELSEWHERE = {
    mutant.name: mutant for module in (guarantee_mutants, name_mutants) for mutant in module.MUTANTS
}


def _seen_by_chaos(name: str, run: str) -> Mutant:
    return replace(_ELSEWHERE[name], name=f"chaos sees that {name}", tests=(run,), fails_with="")


MUTANTS: tuple[Mutant, ...] = (
    _seen_by_chaos("a mutation is acknowledged before it is committed", _KILLS),
    _seen_by_chaos("an ambiguous commit is taken for committed", _KILLS),
    _seen_by_chaos("a mutation does not carry its record", _KILLS),
    _seen_by_chaos("a key asked for in another case is another key", _KILLS),
    _seen_by_chaos("a decision is used again although the key has changed", _KILLS),
    _seen_by_chaos("acknowledged before it is applied everywhere", _PAUSES),
    _seen_by_chaos("no freshness check", _PAUSES),
    Mutant(
        "chaos sees that a repeated request is carried out again",
        "G1",
        "hsm_pool/partition/core/idempotency.py",
        '        raise RequestIdReused("request_id was already used for a different request")\n    return record\n',
        '        raise RequestIdReused("request_id was already used for a different request")\n    return None\n',
        (_KILLS,),
    ),
    Mutant(
        "chaos sees that a change was acknowledged and not made",
        "G1",
        "hsm_pool/partition/core/objects/lifecycle.py",
        "        tags=old.tags if command.tags is None else dict(command.tags),\n",
        "        tags=old.tags,\n",
        (_KILLS,),
    ),
    Mutant(
        "chaos sees that imported octets are in a log",
        "G3",
        "hsm_pool/partition/services/keys/key_creation.py",
        "            return import_symmetric(SecretBytes(data))\n",
        "            print(data.hex(), flush=True)\n            return import_symmetric(SecretBytes(data))\n",
        (_KILLS,),
    ),
    Mutant(
        "chaos sees that the pool's URL is dead after a roll-out",
        "G1",
        "hsm_pool/partition/api/http/shared_listener.py",
        "        if self._listener.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):\n            with",
        "        if self._listener:\n            with",
        (_OPERATORS,),
    ),
    Mutant(
        "chaos sees that a disabled key is used",
        "G2",
        "hsm_pool/partition/core/keys/key_use.py",
        "    if not version.enabled:\n",
        "    if not version.object_id:\n",
        (_PAUSES,),
    ),
)
