"""Mutants of the test controls."""

from __future__ import annotations

from tests.mutants.mutant import Mutant

_CONTROLS = "tests/integration/testing/test_test_controls.py"

MUTANTS = (
    Mutant(
        "a pool without --testing offers the test controls",
        "G1",
        "hsm_pool/partition/services/pipeline/role_check.py",
        "if call.rule.testing:",
        "if False:",
        (f"{_CONTROLS}::test_a_pool_without_testing_rejects_every_control_for_every_role",),
    ),
    Mutant(
        "editing the settings enables the test controls",
        "G1",
        "hsm_pool/partition/services/pipeline/role_check.py",
        "partition.settings.testing and replica.snapshot.state.pool().testing",
        "partition.settings.testing",
        (f"{_CONTROLS}::test_settings_cannot_enable_the_controls_after_activation",),
    ),
    Mutant(
        "only the last transaction of a reset is audited as the caller's",
        "G7",
        "hsm_pool/partition/services/testing/reset.py",
        "Mutation(command, call.access(), operation, read_set",
        "Mutation(command, call.access(), read_set",
        (
            "tests/integration/testing/test_reset.py::test_an_interrupted_reset_leaves_whole_objects_and_can_continue",
        ),
    ),
)
