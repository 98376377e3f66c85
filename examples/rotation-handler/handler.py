"""A webhook that gives a secret a new version when Event Grid reports that it is about to expire."""

import json
import secrets
import sys
from datetime import datetime, timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer

from azure.identity import DefaultAzureCredential
from azure.keyvault.secrets import SecretClient


def handle(event):
    """Return the response to an event."""
    data = event["data"]
    if event["eventType"] == "Microsoft.EventGrid.SubscriptionValidationEvent":
        return {"validationResponse": data["validationCode"]}
    client = SecretClient(f"https://{data['VaultName']}.vault.azure.net", DefaultAzureCredential())
    # An event can arrive twice, so rotate only if its version is still the current one.
    if client.get_secret(data["ObjectName"]).properties.version == data["Version"]:
        expires = datetime.fromisoformat(event["eventTime"]) + timedelta(days=60)
        rotated = client.set_secret(data["ObjectName"], secrets.token_urlsafe(), expires_on=expires)
        print(rotated.id, flush=True)
    return {}


class Webhook(BaseHTTPRequestHandler):
    """Receives one event in each request."""

    def do_POST(self):
        """Handle the event. If this raises, Event Grid sends it again."""
        (event,) = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        print(f"received {event['eventType']}", file=sys.stderr)
        body = json.dumps(handle(event)).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


server = HTTPServer(("127.0.0.1", 0), Webhook)
print(f"http://127.0.0.1:{server.server_port}/events", flush=True)
server.serve_forever()
