"""Verifies servers under the operator's CAs in the same way on every supported version of Python."""

from __future__ import annotations

import ssl


def client_context(ca_file: str = "") -> ssl.SSLContext:
    """Return a context that trusts the certificates in ``ca_file``, or else the system's.

    Python 3.13 changed two defaults. Its strict mode rejects a CA without a key usage extension, which is
    what ``openssl req -x509`` creates. It also lets an intermediate CA be the trust anchor.
    """
    context = ssl.create_default_context(cafile=ca_file)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return context
