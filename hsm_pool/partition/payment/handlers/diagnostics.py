"""Handlers for the payShield host commands that return status, echo data, random bytes or hashes."""

from __future__ import annotations

import hashlib
import os
from datetime import UTC, datetime
from typing import Final

from hsm_pool.partition.payment import limits
from hsm_pool.partition.payment.crypto.mdc2 import mdc2
from hsm_pool.partition.payment.handlers.session import Session, text

FIRMWARE: Final = "MHSM-0001"
_HASHES: Final = {"01": "sha1", "02": "md5", "05": "sha224", "06": "sha256", "07": "sha384", "08": "sha512"}


def diagnostics(session: Session) -> str:
    """Handle the NC command: return the local master key's check value and the firmware number."""
    return session.lmk.check_value + FIRMWARE


def status(session: Session) -> str:
    """Handle the NO command: return the HSM's status.

    Mode 00 returns the limits of the host interface. Mode 01 reports that the device is not PCI HSM
    compliant.
    """
    return f"31{limits.CONNECTIONS_MAX:04}{FIRMWARE}00000" if session.values["mode"] == "00" else "0" * 11


def echo(session: Session) -> str:
    """Handle the B2 command: echo the request's data back to the host."""
    return session.values["data"]


def health(session: Session) -> str:
    """Handle the JK command: report the health of the partition and its local master keys (LMKs)."""
    device, state = session.device, session.state
    now_ms, lmks = device.now_ms(), state.current.values()
    entries = []
    for lmk in lmks:
        activities = len(state.activities(lmk, now_ms))
        kind = "K2" if lmk.schemes == "S" else "V0"
        label = "TTest LMK" if lmk.test else "LLive LMK"
        entries.append(f"{lmk.id}{int(activities > 0)}{activities:02}{kind}{label}\x14")
    return (
        f"{device.serial_number}{datetime.fromtimestamp(now_ms / 1000, UTC):%y%m%d%H%M%S}2213001"
        f"{len(lmks):02}{sum(lmk.test for lmk in lmks):02}{len(state.old):02}{''.join(entries)}"
        f"\x15{int(device.fraud.is_detected(state.fraud_reset))}0"
    )


def random_bytes(session: Session) -> str:
    """Handle the N0 command: return random bytes."""
    return text(os.urandom(int(session.values["length"])))


def hash_data(session: Session) -> str:
    """Handle the GM command: hash the request's data and return the digest."""
    name, data = _HASHES.get(session.values["hash"]), session.raw("data")
    return text(hashlib.new(name, data).digest() if name else mdc2(data))
