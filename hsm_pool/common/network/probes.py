"""Finds the step at which a connection fails: the name lookup, TCP or TLS.

gRPC reports all of these as UNAVAILABLE, with a text that differs between its versions.
"""

from __future__ import annotations

import socket
import ssl
import threading
import time
from collections.abc import Iterable
from enum import Enum
from typing import Final


class ConnectionFault(Enum):
    """The names appear in responses and JSON. The values are descriptions."""

    LOOKUP_FAILED = "the name lookup fails or times out"
    NO_IPV4_ADDRESS = "the name has no IPv4 address, and the pool does not listen on IPv6"
    REFUSED = "the connection is refused"
    NO_ROUTE = "the connection times out or has no route"
    WRONG_NAME = "the TLS certificate is not valid for this name or address"
    EXPIRED = "the TLS certificate is expired or not valid yet"
    UNTRUSTED = "the TLS certificate is not from this pool's CA"
    TLS_FAILED = "the server rejects the TLS handshake or the client's certificate"
    SLOW = "the port is open, but the process is slow or paused"


_VERIFY_CODES: Final = {
    9: ConnectionFault.EXPIRED,  # X509_V_ERR_CERT_NOT_YET_VALID
    10: ConnectionFault.EXPIRED,  # X509_V_ERR_CERT_HAS_EXPIRED
    62: ConnectionFault.WRONG_NAME,  # X509_V_ERR_HOSTNAME_MISMATCH
    64: ConnectionFault.WRONG_NAME,  # X509_V_ERR_IP_ADDRESS_MISMATCH
}


def tls_context(ca_file: str, certificate_file: str, key_file: str) -> ssl.SSLContext:
    """Return the context for probing a gRPC or HTTPS port. Raise OSError if a file is unusable."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(ca_file)
    context.load_cert_chain(certificate_file, key_file, password="")  # never prompt
    context.set_alpn_protocols(["h2", "http/1.1"])
    return context


def find_faults(
    endpoints: Iterable[str], seconds: float, tls: ssl.SSLContext | None = None
) -> dict[str, ConnectionFault]:
    """Connect to each host:port at the same time, and return the faults of those that fail."""
    probes = {endpoint: _Probe(endpoint, seconds, tls) for endpoint in endpoints}
    for probe in probes.values():
        probe.start()
    deadline = time.monotonic() + seconds
    for probe in probes.values():
        probe.join(max(0.0, deadline - time.monotonic()))
    return {endpoint: fault for endpoint, probe in probes.items() if (fault := probe.fault)}


class _Probe(threading.Thread):
    """A daemon thread, because a name lookup has no timeout and cannot be cancelled."""

    def __init__(self, endpoint: str, seconds: float, tls: ssl.SSLContext | None) -> None:
        super().__init__(name="probe", daemon=True)
        self._host, _, self._port = endpoint.rpartition(":")
        self._seconds = seconds
        self._tls = tls
        self.fault: ConnectionFault | None = ConnectionFault.LOOKUP_FAILED
        """The result. Until the thread ends, it is the fault that a timeout of the current step means."""

    def run(self) -> None:
        try:
            found = socket.getaddrinfo(self._host, self._port, type=socket.SOCK_STREAM)
        except (OSError, ValueError):
            return
        addresses = [address for family, *_, address in found if family == socket.AF_INET]
        if not addresses:
            self.fault = ConnectionFault.NO_IPV4_ADDRESS
        for address in addresses:
            self.fault = ConnectionFault.NO_ROUTE
            try:
                with socket.socket() as connection:
                    connection.settimeout(self._seconds / len(addresses))
                    connection.connect(address)
                    self.fault = self._handshake(connection)
                    return
            except ConnectionRefusedError:
                self.fault = ConnectionFault.REFUSED
            except OSError:
                continue

    def _handshake(self, connection: socket.socket) -> ConnectionFault | None:
        if self._tls is None:
            return None
        self.fault = ConnectionFault.SLOW
        try:
            with self._tls.wrap_socket(connection, server_hostname=self._host) as secured:
                # TLS 1.3 rejects a client's certificate after the handshake. An HTTP/2 server sends first.
                if secured.selected_alpn_protocol() == "h2" and not secured.recv(1):
                    return ConnectionFault.TLS_FAILED
        except ssl.SSLCertVerificationError as error:
            return _VERIFY_CODES.get(error.verify_code, ConnectionFault.UNTRUSTED)
        except TimeoutError:
            return ConnectionFault.SLOW
        except OSError:
            return ConnectionFault.TLS_FAILED
        return None
