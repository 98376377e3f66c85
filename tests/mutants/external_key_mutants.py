"""Mutants of external keys."""

from __future__ import annotations

from tests.mutants.mutant import Mutant

_KEYS = "tests/unit/partition/services/test_external_keys.py"
_SERVICE = "hsm_pool/partition/services/keys/external/external_keys.py"
_PROXY = "hsm_pool/partition/services/keys/external/external_key_proxy.py"

MUTANTS = (
    Mutant(
        "a vault uses the external keys of the Managed HSM",
        "G3",
        _SERVICE,
        "        if call.vault:\n",
        "        if False:\n",
        (f"{_KEYS}::test_all_else_is_refused_in_words",),
        fails_with="^PermissionDenied",
    ),
    Mutant(
        "an external key is used over a connection that was deleted meanwhile",
        "G2",
        _SERVICE,
        "        if not serving.replica.unchanged(read_result):\n",
        "        if False:\n",
        (f"{_KEYS}::test_nothing_leaves_that_a_change_meanwhile_forbids",),
    ),
    Mutant(
        "whoever sets up the connection sends partitions anywhere",
        "G8",
        _SERVICE,
        "    if host_names.endpoint(host) != host_names.endpoint(allowed):\n",
        "    if False:\n",
        (f"{_KEYS}::test_only_the_host_that_the_operator_named_is_reached",),
    ),
    Mutant(
        "an external key manager that goes on talking is listened to for ever",
        "G8",
        _PROXY,
        "        if not until.remaining():\n            raise TimeoutError\n        connection.settimeout(until.remaining())\n",
        "        connection.settimeout(5)\n",
        (f"{_KEYS}::test_who_answers_badly_gives_a_typed_error",),
    ),
    Mutant(
        "calls that wait for an external key manager keep everybody else's places",
        "G8",
        _SERVICE,
        "            with call.deadline.idle():\n                yield self._proxy(serving, *read_result.value)\n",
        "            yield self._proxy(serving, *read_result.value)\n",
        (f"{_KEYS}::test_calls_that_wait_for_it_take_nobody_elses_place",),
    ),
)
