"""An HTTPS webhook that prints its URL, and then the id of each key version that Event Grid reports."""

import json
import ssl
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer


class Webhook(BaseHTTPRequestHandler):
    """Receives one event in each request."""

    def do_POST(self):
        """Complete the handshake, or print the event's key version."""
        (event,) = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        body = b""
        if event["eventType"] == "Microsoft.EventGrid.SubscriptionValidationEvent":
            body = json.dumps({"validationResponse": event["data"]["validationCode"]}).encode()
        else:
            print(event["data"]["Id"], flush=True)
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
tls.load_cert_chain(certfile=sys.argv[1], keyfile=sys.argv[2])
server = HTTPServer(("127.0.0.1", 0), Webhook)
server.socket = tls.wrap_socket(server.socket, server_side=True)
print(f"https://127.0.0.1:{server.server_port}/events", flush=True)
server.serve_forever()
