"""G7: a retry that replays the first response is audited with the IDs from that response."""

from __future__ import annotations

import pytest
from google.protobuf.message import Message

from hsm_pool.partition.api.grpc import convert
from hsm_pool.partition.audit.record import Operation, RoleChange
from mhsm.keys.v1 import keys_pb2
from mhsm.roles.v1 import roles_pb2
from tests.support.served import call_of

CREATED, NEVER_CREATED = "a" * 32, "b" * 32


@pytest.mark.parametrize(
    ("response", "role", "noted"),
    [
        (keys_pb2.RotateKeyResponse(key=keys_pb2.Key(name=f"keys/k/versions/{CREATED}")), None, "keyVersion"),
        (
            roles_pb2.CreateRoleAssignmentResponse(role_assignment=roles_pb2.RoleAssignment(name=CREATED)),
            RoleChange("role", NEVER_CREATED),
            "roleAssignment",
        ),
        (
            roles_pb2.CreateRoleDefinitionResponse(
                role_definition=roles_pb2.RoleDefinition(role_definition_id=CREATED)
            ),
            RoleChange(NEVER_CREATED),
            "roleDefinitionId",
        ),
    ],
    ids=["version", "assignment", "definition"],
)
def test_retry_is_audited_with_the_ids_of_the_first_attempt(
    response: Message, role: RoleChange | None, noted: str
) -> None:
    request = convert.mutation(
        call_of("client/a", "/mhsm.keys.v1.KeyService/RotateKey"),
        keys_pb2.RotateKeyRequest(),
        type(response),
        lambda _: response,
    )
    record = Operation("Any", "client/a", key_version="" if role else NEVER_CREATED, role=role)
    assert request.replay(record, response.SerializeToString()) == response
    assert f'"{noted}":"{CREATED}"'.encode() in record.record()
    assert NEVER_CREATED.encode() not in record.record()
