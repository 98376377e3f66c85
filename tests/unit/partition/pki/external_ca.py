"""An external CA for tests of pending certificates."""

from __future__ import annotations

import base64

from cryptography import x509

from hsm_pool.partition.core.certificates import certificate_policy
from hsm_pool.partition.pki import certificates
from tests.unit.partition.pki.sample_keys import NOW_MS, key


def sign_csr(csr_base64: str) -> str:
    """Return a certificate for the key of a CSR, in base64."""
    public_key = x509.load_der_x509_csr(base64.b64decode(csr_base64)).public_key()
    policy = certificate_policy.parse_document({"x509_props": {"subject": "CN=merged"}})
    ca = certificates.create_ca("CN=External CA", key("EC", 1), NOW_MS)
    return base64.b64encode(certificates.issue(policy, public_key, ca, key("EC", 1), NOW_MS)).decode()
