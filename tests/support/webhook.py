"""A webhook on loopback that completes Event Grid's handshakes and queues the deliveries."""

from __future__ import annotations

import json
import queue
import ssl
import threading
from dataclasses import dataclass
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

SECONDS = 60.0


@dataclass(frozen=True)
class Delivery:
    path: str
    headers: Message
    body: Any

    @property
    def event(self) -> dict[str, Any]:
        """The only event of a delivery in Event Grid's schema."""
        (event,) = self.body
        return event


class Webhook(ThreadingHTTPServer):
    """Responds to deliveries with ``status``, once ``released`` is set."""

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}/hook"
        self.status, self.handshake_status, self.agrees, self.handshakes = 200, 200, True, 0
        self.location = ""
        self.deliveries: queue.Queue[Delivery] = queue.Queue()
        self.released = threading.Event()
        self.released.set()
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.released.set()
        self.shutdown()
        self.server_close()

    def next(self) -> Delivery:
        return self.deliveries.get(timeout=SECONDS)

    def properties(self, query: str = "", **others: Any) -> dict[str, Any]:
        """Return the properties of a subscription to this webhook."""
        destination = {"endpointType": "WebHook", "properties": {"endpointUrl": self.url + query}}
        return {"destination": destination, **others}


class _Handler(BaseHTTPRequestHandler):
    server: Webhook

    def do_OPTIONS(self) -> None:
        self.server.handshakes += 1
        origin = self.headers["WebHook-Request-Origin"] if self.server.agrees else "another"
        self._respond(self.server.handshake_status, {}, **{"WebHook-Allowed-Origin": origin})

    def do_POST(self) -> None:
        body, status = json.loads(self.rfile.read(int(self.headers["Content-Length"]))), self.server.status
        if self.headers["aeg-event-type"] == "SubscriptionValidation":
            self.server.handshakes += 1
            code = body[0]["data"]["validationCode"] if self.server.agrees else "another"
            self._respond(self.server.handshake_status, {"ValidationResponse": code})
        else:
            self.server.deliveries.put(Delivery(self.path, self.headers, body))
            self.server.released.wait(SECONDS)
            self._respond(status, {})

    def _respond(self, status: int, value: object, **headers: str) -> None:
        self.send_response(status)
        for name, text in {**headers, "Location": self.server.location}.items():
            self.send_header(name, text)
        self.end_headers()
        self.wfile.write(json.dumps(value).encode())

    def log_message(self, *_: object) -> None:
        pass
