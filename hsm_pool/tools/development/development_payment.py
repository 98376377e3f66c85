"""Prepares the Payment HSM for development.

It creates test local master keys (LMKs), and assigns a role to the built-in payment host clients.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

from hsm_pool.client.errors import PoolUnreachable
from hsm_pool.client.payment import PaymentAdmin, PaymentHost
from hsm_pool.client.pool import Pool
from hsm_pool.client.waiting import attempts
from hsm_pool.common.settings import PAYMENT_HOST, PLAIN_PAYMENT_HOST
from hsm_pool.errors import KeyExists, RoleAssignmentExists
from hsm_pool.partition.core.access import host_access
from mhsm.payment.v1.payment_pb2 import CreateLmk, Proposal

_READY_SECONDS: Final = 30.0


def prepare(data_directory: Path) -> None:
    """Create test local master keys (LMKs) if the pool has none, and authorize the built-in payment clients.

    The test LMKs have the IDs 00 (a key block LMK) and 01 (a variant LMK). If the pool has live LMKs, nothing
    is changed, so these clients never get access to live keys.

    Raises:
        MHSMError: The pool rejected a change, or does not accept connections from payment hosts.
    """
    with Pool.connect(data_directory, "administrator") as pool:
        admin = PaymentAdmin(pool)
        lmks = admin.status().lmks
        if lmks and not lmks[0].test:
            return
        if not lmks:
            for lmk_id in (0, 1):
                with suppress(KeyExists):  # a concurrent command was first
                    admin.begin(Proposal(lmk_id=lmk_id, create_lmk=CreateLmk(test=True, variant=lmk_id == 1)))
        has_plain = admin.connection.plain_endpoint
        for name in (PAYMENT_HOST, PLAIN_PAYMENT_HOST) if has_plain else (PAYMENT_HOST,):
            with suppress(RoleAssignmentExists):
                pool.create_role_assignment(f"client/{name}", host_access.PAYMENT_HOST.role_definition_id)
    _await_listener(data_directory)


def _await_listener(data_directory: Path) -> None:
    """Wait until the Payment HSM responds to a host command.

    A partition starts listening on the payment port shortly after it starts serving.
    """
    for _ in attempts(_READY_SECONDS):
        try:
            with PaymentHost.connect(data_directory) as host:
                if host.command(b"NO00").startswith(b"NP00"):
                    return
        except OSError as error:
            if isinstance(error, PoolUnreachable):  # the certificate has expired
                raise
    raise PoolUnreachable(f"the Payment HSM did not respond within {_READY_SECONDS:.0f} s")
