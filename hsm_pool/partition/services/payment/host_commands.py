"""Runs a Payment HSM host command with the current local master keys (LMKs), and audits it."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Final

from hsm_pool.common.settings import PaymentSettings
from hsm_pool.errors import InvalidField, MHSMError, OperationNotPermitted, PermissionDenied
from hsm_pool.limits import PARTITIONS
from hsm_pool.partition.core.access import roles
from hsm_pool.partition.core.model import PaymentRecord
from hsm_pool.partition.payment.error_codes import Code
from hsm_pool.partition.payment.fraud import FraudDetector
from hsm_pool.partition.payment.handlers import dispatch
from hsm_pool.partition.payment.handlers.session import Device, Session
from hsm_pool.partition.payment.lmks import State
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.runtime.serving import Serving
from hsm_pool.partition.services.payment import stored
from hsm_pool.partition.services.pipeline.call import Call
from hsm_pool.partition.services.pipeline.load_shedding import CallQueues
from hsm_pool.partition.services.pipeline.operations import Load

METHOD: Final = "/mhsm.payment.v1.HostCommands/Run"
"""The entry in the operations table that all payShield host commands share for authorization and audit."""
_INLINE_BYTES_MAX: Final = 2_048
_AUDITED_AS: Final[dict[Code, type[MHSMError]]] = {
    Code.MALFORMED: InvalidField,
    Code.NOT_AUTHORIZED: PermissionDenied,
}


class HostCommands:
    """Runs host commands. Thread-safe."""

    def __init__(self, partition: Partition, queues: CallQueues, settings: PaymentSettings) -> None:
        self._partition, self._queues = partition, queues
        self.fraud = FraudDetector(max(1, settings.pin_failures_max // PARTITIONS))
        serial_number = f"{partition.settings.pool_id[:11].upper()}{partition.settings.index}"
        self._device = Device(serial_number, lambda: partition.serving().real_time_ms(), self.fraud)
        self._loaded: tuple[PaymentRecord | None, State] | None = None
        """A cache of the record that was last used and its decrypted content. Any thread may replace it."""

    def run(self, call: Call, message: str) -> str:
        """Run a payShield host command and return its response.

        Neither ``message`` nor the response includes the payShield message header. If the command is
        rejected, this method still returns a response, and the audit record marks the command as failed.

        Raises:
            MHSMError: The caller has no role, or the partition cannot serve requests.
            WouldBlock: The command is slow, and the call is running on the event loop.
        """
        code = message[:2]
        if code in dispatch.SLOW or len(message) > _INLINE_BYTES_MAX:
            call.deadline.may_block()
        # Only known codes are audited: in a misframed request these two bytes could be any data.
        details = {"command": code if code in dispatch.HANDLERS else "unsupported"}
        call.record.details = details
        serving = self._partition.serving()

        def rsa_slot() -> AbstractContextManager[object]:
            return self._queues.slot(call.caller.uri, Load.RSA_KEY, call.deadline)

        def compute(record: PaymentRecord | None) -> tuple[Session, str, Code | None]:
            session = Session(self._device, self._state(serving, record), {}, rsa_slot)
            return session, *dispatch.run(session, message)

        session, response, rejected = serving.replica.respond(
            roles.permitted(call.access(), stored.record_in),
            compute,
            call.deadline,
            "the LMKs or the caller's roles kept changing during the command",
            (METHOD, call.identity.principals, "record"),
        )
        details["errorCode"] = response[2:4]
        if lmk := session.selected:
            details["lmk"], details["lmkStatus"] = lmk.id, "test" if lmk.test else "live"
        if session.check_values:
            details["keyCheckValues"] = ",".join(session.check_values)
        if rejected:
            error = _AUDITED_AS.get(rejected, OperationNotPermitted)
            call.record.refused(error.code, error.reason)
        return response

    def _state(self, serving: Serving, record: PaymentRecord | None) -> State:
        loaded = self._loaded
        if loaded is None or loaded[0] is not record:
            loaded = self._loaded = record, State.load(*stored.open_record(serving.keyring(), record))
        return loaded[1]
