"""A company's network on loopback: tinyproxy with a password, and services with a private CA.

::

    with company_network(tmp_path) as company:
        command = ["mhsm", "run", f"--allow-host={OUTSIDE_HOST}", "curl", company.outside_url]
        subprocess.run(command, env=company.environment())  # prints "proxied"

A service responds with "proxied" or "direct". The proxy connects to no host but OUTSIDE_HOST.
"""

from __future__ import annotations

import os
import re
import secrets
import shutil
import socket
import ssl
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from socketserver import TCPServer

OUTSIDE_HOST = "127.0.0.21"
"""Stands for a host on the internet. It responds with 403 unless the request came through the proxy."""
INTERNAL_HOST = "127.0.0.22"
"""Stands for a host in ``no_proxy``."""
_PROXY_SOURCE = "127.0.0.23"
_NETWORK_VARIABLE = re.compile(r"(?i:\w+_proxy)|SSL_CERT_\w+|\w+_CA_(BUNDLE|CERTS)|\w*JAVA_\w*OPTIONS")
_START_SECONDS = 30


@dataclass(frozen=True)
class Company:
    proxy_url: str
    """It includes the user name and the password."""
    password: str
    ca_file: Path
    log_file: Path
    outside_url: str
    outside_http_url: str
    internal_url: str
    internal_http_url: str

    @property
    def variables(self) -> dict[str, str]:
        """The variables of a developer's shell in this company."""
        bundles = ("REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "NODE_EXTRA_CA_CERTS")
        return {
            **dict.fromkeys(("http_proxy", "https_proxy", "HTTP_PROXY", "HTTPS_PROXY"), self.proxy_url),
            **dict.fromkeys(("no_proxy", "NO_PROXY"), INTERNAL_HOST),
            **dict.fromkeys(bundles, str(self.ca_file)),
        }

    def environment(self) -> dict[str, str]:
        """Return this process's variables, with the company's network settings in place of its own."""
        return without_network_settings() | self.variables

    def requested_hosts(self) -> set[str]:
        """Return the hosts of all requests that the proxy has received, including those that it denied."""
        return set(re.findall(r"Request \(.*?\): \w+ (?:\w+://)?([^:/ ]+)", self.log_file.read_text()))


def without_network_settings() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if not _NETWORK_VARIABLE.fullmatch(name)}


@contextmanager
def company_network(directory: Path) -> Iterator[Company]:
    """Run the proxy and the services. Their files are created in the existing ``directory``."""
    assert shutil.which("tinyproxy"), "run scripts/setup proxy"
    tls = _create_certificates(directory)
    password = secrets.token_hex(12)
    with ExitStack() as stack:
        port = stack.enter_context(_tinyproxy(directory, password))
        yield Company(
            proxy_url=f"http://developer:{password}@127.0.0.1:{port}",
            password=password,
            ca_file=directory / "company-ca.crt",
            log_file=directory / "tinyproxy.log",
            outside_url=stack.enter_context(_Service(OUTSIDE_HOST, tls)).url,
            outside_http_url=stack.enter_context(_Service(OUTSIDE_HOST)).url,
            internal_url=stack.enter_context(_Service(INTERNAL_HOST, tls)).url,
            internal_http_url=stack.enter_context(_Service(INTERNAL_HOST)).url,
        )


def _create_certificates(directory: Path) -> ssl.SSLContext:
    def create(name: str, options: str) -> None:
        command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
        command += f" -subj /CN={name} -keyout {name}.key -out {name}.crt {options}"
        subprocess.run(command.split(), cwd=directory, check=True, capture_output=True)

    create("company-ca", "-addext keyUsage=critical,keyCertSign")
    create(
        "service",
        "-CA company-ca.crt -CAkey company-ca.key -addext basicConstraints=CA:FALSE "
        f"-addext subjectAltName=IP:{OUTSIDE_HOST},IP:{INTERNAL_HOST}",
    )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "service.crt", directory / "service.key")
    return context


@contextmanager
def _tinyproxy(directory: Path, password: str) -> Iterator[int]:
    # The bound socket reserves the port. It does not listen, so tinyproxy can bind the port too.
    with socket.socket() as reserved, (directory / "tinyproxy.log").open("w") as log:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        port = reserved.getsockname()[1]
        (directory / "tinyproxy.hosts").write_text(f"^{re.escape(OUTSIDE_HOST)}$\n")
        (directory / "tinyproxy.conf").write_text(
            f"Listen 127.0.0.1\nPort {port}\nBind {_PROXY_SOURCE}\nBasicAuth developer {password}\n"
            'Filter "tinyproxy.hosts"\nFilterDefaultDeny Yes\nLogLevel Connect\nTimeout 60\n'
        )
        command = ["setpriv", "--pdeathsig=KILL", "tinyproxy", "-d", "-c", "tinyproxy.conf"]
        with subprocess.Popen(command, cwd=directory, stdout=log, stderr=log) as process:
            try:
                deadline = time.monotonic() + _START_SECONDS
                while not _is_listening(port):
                    assert process.poll() is None and time.monotonic() < deadline, f"see {log.name}"
                    time.sleep(0.01)
                yield port
            finally:
                process.kill()


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class _Service(ThreadingHTTPServer):
    server_bind = TCPServer.server_bind  # HTTPServer would look up the address in DNS

    def __init__(self, host: str, tls: ssl.SSLContext | None = None) -> None:
        super().__init__((host, 0), _Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://{host}:{self.server_address[1]}/"
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        is_proxied = self.client_address[0] == _PROXY_SOURCE
        body = b"proxied" if is_proxied else b"direct"
        self.send_response(200 if is_proxied or self.server.server_address[0] == INTERNAL_HOST else 403)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass
