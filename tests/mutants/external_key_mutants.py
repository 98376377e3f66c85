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
        (f"{_KEYS}::test_unsupported_operations_fail_with_a_clear_error",),
        fails_with="^PermissionDenied",
    ),
    Mutant(
        "an external key operation succeeds although its connection was deleted concurrently",
        "G2",
        _SERVICE,
        "        if not serving.replica.unchanged(read_result):\n",
        "        if False:\n",
        (f"{_KEYS}::test_result_is_withheld_if_a_concurrent_change_forbids_it",),
    ),
    Mutant(
        "an external key manager's host is not checked against the allowed host",
        "G8",
        _SERVICE,
        "    if host_names.endpoint(host) != host_names.endpoint(allowed):\n",
        "    if False:\n",
        (f"{_KEYS}::test_only_the_host_that_the_operator_named_is_reached",),
    ),
    Mutant(
        "reading an external key manager's response has no overall deadline",
        "G8",
        _PROXY,
        "        _set_timeout(connection, until)\n",
        "        connection.settimeout(5)\n",
        (f"{_KEYS}::test_misbehaving_key_manager_causes_a_typed_error",),
    ),
    Mutant(
        "calls waiting for an external key manager do not release their slots",
        "G8",
        _SERVICE,
        "            with call.deadline.idle():\n                yield self._proxy(serving, *read_result.value)\n",
        "            yield self._proxy(serving, *read_result.value)\n",
        (f"{_KEYS}::test_calls_waiting_for_the_key_manager_release_their_slots",),
    ),
)
