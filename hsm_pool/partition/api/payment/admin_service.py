"""gRPC adapter for :mod:`hsm_pool.partition.services.payment.administration`."""

from __future__ import annotations

from hsm_pool.partition.services.payment.administration import PaymentAdministration
from hsm_pool.partition.services.pipeline.call import Call
from mhsm.payment.v1 import payment_pb2


class PaymentService:
    def __init__(self, administration: PaymentAdministration) -> None:
        self._administration = administration

    def GetPaymentStatus(
        self, _request: payment_pb2.GetPaymentStatusRequest, call: Call
    ) -> payment_pb2.GetPaymentStatusResponse:
        return self._administration.status(call)

    def BeginPaymentCeremony(
        self, request: payment_pb2.BeginPaymentCeremonyRequest, call: Call
    ) -> payment_pb2.BeginPaymentCeremonyResponse:
        ceremony = self._administration.begin(call, request.request_id, request.proposal)
        return payment_pb2.BeginPaymentCeremonyResponse(ceremony=ceremony)

    def ApprovePaymentCeremony(
        self, request: payment_pb2.ApprovePaymentCeremonyRequest, call: Call
    ) -> payment_pb2.ApprovePaymentCeremonyResponse:
        ceremony = self._administration.approve(
            call, request.ceremony_id, request.signature, request.component
        )
        return payment_pb2.ApprovePaymentCeremonyResponse(ceremony=ceremony)

    def CancelPaymentCeremony(
        self, request: payment_pb2.CancelPaymentCeremonyRequest, call: Call
    ) -> payment_pb2.CancelPaymentCeremonyResponse:
        ceremony = self._administration.cancel(call, request.ceremony_id)
        return payment_pb2.CancelPaymentCeremonyResponse(ceremony=ceremony)
