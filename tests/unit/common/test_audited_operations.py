"""Every operation that can reach the audit log is declared once, and agrees with the operations table."""

import ast
import typing
from collections import Counter
from pathlib import Path

import pytest

from hsm_pool import partition
from hsm_pool.common.audit.audit_record import AuditRecord
from hsm_pool.common.audit.audited_operations import DECLARATIONS, TRAITS, Effect
from hsm_pool.partition.audit.record import own_record
from hsm_pool.partition.core.objects import vaults
from hsm_pool.partition.core.objects.ids import ObjectKind
from hsm_pool.partition.services.pipeline.operations import OPERATIONS, Load

NAMING_CALLS = {"Operation", "own_record", "note", "internal_operation", "_mutation"}


def called_name(call):
    return getattr(call.func, "attr", getattr(call.func, "id", ""))


def own_operations():
    """Yield the names under which a partition records its own actions."""
    for path in Path(partition.__file__).parent.rglob("*.py"):
        if path.parent.name == "self_test":
            continue  # its writes reach no audit log
        for call in ast.walk(ast.parse(path.read_text())):
            if not isinstance(call, ast.Call):
                continue
            if called_name(call) in NAMING_CALLS:
                constants = (argument.value for argument in call.args if isinstance(argument, ast.Constant))
                yield from (value for value in constants if isinstance(value, str))
            # A mutation without a record is audited under the name of its command.
            has_record = len(call.args) != 1 or any(keyword.arg == "operation" for keyword in call.keywords)
            if called_name(call) == "Mutation" and not has_record and isinstance(call.args[0], ast.Call):
                yield called_name(call.args[0])
    # These names are computed.
    (commands,) = typing.get_args(typing.get_type_hints(vaults.due)["return"])
    yield from (command.__name__ for command in typing.get_args(commands))
    yield "DrawFault"
    for kind in ObjectKind:
        yield from (f"{kind.noun.title()}{event}EventGridNotification" for event in ("Expired", "NearExpiry"))


@pytest.mark.slow
def test_every_operation_is_declared_exactly_once():
    audited = {rule.audit_name for rule in OPERATIONS.values()} | set(own_operations())
    declared = Counter(name for _, names in DECLARATIONS for name in names.split())
    assert declared == Counter(audited)


def test_the_traits_agree_with_the_operations_table():
    restored = {"keys", "crypto", "secrets", "certificates", "vaults", "roles", "batch", "settings"}
    data_plane = restored - {"vaults"} | {"backup", "security_domain", "external_keys"}
    for method, rule in OPERATIONS.items():
        package = method.split(".")[1]
        assert rule.traits.data_plane == (package in data_plane), method
        if rule.load is Load.MUTATION:
            assert rule.traits.effect is not Effect.NONE, method
        if package in restored:
            assert rule.traits.effect is not Effect.LASTING, method
        if rule.traits.in_vault_log:
            assert rule.traits.lists == ("/List" in method), method
            assert rule.traits.on_deleted == ("Deleted" in method), method


def test_an_operation_of_another_version_is_lasting_and_in_no_diagnostic_log():
    record = AuditRecord.parse(own_record("KeyFrobnicate", "spiffe://pool/partition/1", 1))
    assert record.operation not in TRAITS
    assert (record.traits.effect, record.traits.in_hsm_log) == (Effect.LASTING, False)
    assert (record.caller, record.principal, record.status) == ("partition/1", "", 200)
