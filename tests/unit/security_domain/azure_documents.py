"""Test documents in Azure's security-domain format."""

from __future__ import annotations

import os

from security_domain.azure import document
from security_domain.azure.items import Item
from security_domain.secret import Secret
from tests.support.running_pool import TestOfficer

CONTENT = {"hsm_backup": os.urandom(4000), "base_enclave_backup": b"", "partition_enclave_backup": b"0" * 17}


def content() -> list[Item]:
    """Three items, as Azure's own documents have."""
    return [Item(tag, Secret(plaintext)) for tag, plaintext in CONTENT.items()]


def plaintexts_of(opened: list[Item]) -> dict[str, bytes]:
    """Return tags and plaintexts, in order."""
    return {item.tag: item.plaintext.reveal() for item in opened}


def create_document(officers: list[TestOfficer], required: int) -> bytes:
    """Create a document for these officers."""
    return document.make(content(), [officer.certificate_der for officer in officers], required)
