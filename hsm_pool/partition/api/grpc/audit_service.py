"""gRPC adapter for :mod:`hsm_pool.partition.services.admin.audit_log`."""

from __future__ import annotations

from hsm_pool.errors import InvalidField
from hsm_pool.partition.api.grpc.contract_errors import contract_errors
from hsm_pool.partition.audit.query import Filter
from hsm_pool.partition.services.admin.audit_log import AuditRecords
from hsm_pool.partition.services.pipeline.call import Call
from mhsm.audit.v1 import audit_pb2


@contract_errors
class AuditService:
    def __init__(self, records: AuditRecords) -> None:
        self._records = records

    def QueryRecords(
        self, request: audit_pb2.QueryRecordsRequest, call: Call
    ) -> audit_pb2.QueryRecordsResponse:
        record_filter = Filter(
            request.from_time,
            request.until_time,
            request.operation_name,
            request.identity,
            request.result_type,
            request.key_name,
        )
        page = self._records.query(record_filter, _start_index(request), request.page_size)
        return audit_pb2.QueryRecordsResponse(
            records=[
                # Invalid UTF-8 becomes invalid JSON. A replacement character would hide the damage.
                audit_pb2.AuditRecord(index=index, json=record.decode(errors="backslashreplace"))
                for index, record in page.records
            ],
            next_page_token=str(page.next_index) if page.more else "",
            next_index=page.next_index,
        )

    def GetCheckpoint(
        self, request: audit_pb2.GetCheckpointRequest, call: Call
    ) -> audit_pb2.GetCheckpointResponse:
        newest = self._records.checkpoint()
        return audit_pb2.GetCheckpointResponse(
            checkpoint=newest.text,
            size=newest.size,
            lost_records=newest.lost_records,
            failure=newest.failure,
            first_index=newest.first_index,
            noted_checkpoints=newest.noted,
            signers=[signer.message() for signer in newest.signers],
        )

    def GetInclusionProof(
        self, request: audit_pb2.GetInclusionProofRequest, call: Call
    ) -> audit_pb2.GetInclusionProofResponse:
        proof = self._records.inclusion_proof(request.index, request.size)
        return audit_pb2.GetInclusionProofResponse(
            leaf_hash=proof.leaf_hash, size=proof.size, root=proof.root, proof=proof.proof
        )

    def GetConsistencyProof(
        self, request: audit_pb2.GetConsistencyProofRequest, call: Call
    ) -> audit_pb2.GetConsistencyProofResponse:
        proof = self._records.consistency_proof(request.old_size, request.size)
        return audit_pb2.GetConsistencyProofResponse(size=proof.size, root=proof.root, proof=proof.proof)

    def ExportRecords(
        self, request: audit_pb2.ExportRecordsRequest, call: Call
    ) -> audit_pb2.ExportRecordsResponse:
        match request.content:
            case audit_pb2.EXPORT_CONTENT_PEERS:
                exported = self._records.export_peers(request.page_token)
            case audit_pb2.EXPORT_CONTENT_LOG:
                exported = self._records.export_log(request.page_token)
            case _:
                raise InvalidField(
                    "'content' must be EXPORT_CONTENT_PEERS or EXPORT_CONTENT_LOG", field="content"
                )
        return audit_pb2.ExportRecordsResponse(
            file_name=exported.file_name,
            content=exported.content,
            next_page_token=exported.next_token,
            bytes_left=exported.bytes_left,
        )


def _start_index(request: audit_pb2.QueryRecordsRequest) -> int:
    if not request.page_token:
        return request.start_index
    if not (request.page_token.isascii() and request.page_token.isdigit() and len(request.page_token) < 20):
        raise InvalidField(
            "page_token must be the next_page_token of a previous response", field="page_token"
        )
    return int(request.page_token)
