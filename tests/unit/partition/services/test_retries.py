"""G7: a retry that replays the first response is audited with the IDs from that response."""

from __future__ import annotations

import pytest
from google.protobuf.message import Message

from hsm_pool.partition.api.grpc import convert
from hsm_pool.partition.audit.record import Operation, RoleChange
from mhsm.keys.v1 import keys_pb2
from mhsm.roles.v1 import roles_pb2
from tests.support.served import call_of

MADE, NEVER_MADE = "a" * 32, "b" * 32


@pytest.mark.parametrize(
    ("answer", "role", "noted"),
    [
        (keys_pb2.RotateKeyResponse(key=keys_pb2.Key(name=f"keys/k/versions/{MADE}")), None, "keyVersion"),
        (
            roles_pb2.CreateRoleAssignmentResponse(role_assignment=roles_pb2.RoleAssignment(name=MADE)),
            RoleChange("role", NEVER_MADE),
            "roleAssignment",
        ),
        (
            roles_pb2.CreateRoleDefinitionResponse(
                role_definition=roles_pb2.RoleDefinition(role_definition_id=MADE)
            ),
            RoleChange(NEVER_MADE),
            "roleDefinitionId",
        ),
    ],
    ids=["version", "assignment", "definition"],
)
def test_retry_is_audited_with_the_ids_of_the_first_attempt(
    answer: Message, role: RoleChange | None, noted: str
) -> None:
    request = convert.mutation(
        call_of("client/a", "/mhsm.keys.v1.KeyService/RotateKey"),
        keys_pb2.RotateKeyRequest(),
        type(answer),
        lambda _: answer,
    )
    record = Operation("Any", "client/a", key_version="" if role else NEVER_MADE, role=role)
    assert request.replay(record, answer.SerializeToString()) == answer
    assert f'"{noted}":"{MADE}"'.encode() in record.record()
    assert NEVER_MADE.encode() not in record.record()
