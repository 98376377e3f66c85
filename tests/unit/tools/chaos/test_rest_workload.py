"""The REST workload: a run may outlast its access tokens."""

from __future__ import annotations

import io
import itertools
import json
import ssl
from typing import Any

import pytest

from hsm_pool.client.connection import RestConnection
from hsm_pool.tools.chaos.workloads import rest


class Server:
    """Issues a new token each time, and reports which token each other call used."""

    status = 200

    def __init__(self) -> None:
        self._numbers = itertools.count(1)
        self._response: dict[str, Any] = {}

    def request(self, *arguments: Any) -> None:
        _, path, _, headers = arguments
        if path.endswith("/token"):
            self._response = {"access_token": f"t{next(self._numbers)}", "expires_in": 3600}
        else:
            self._response = {"by": headers["Authorization"]}

    def getresponse(self) -> Any:
        response = io.BytesIO(json.dumps(self._response).encode())
        response.status = 200  # type: ignore[attr-defined]
        return response

    def close(self) -> None:
        pass


def test_a_token_is_refreshed_before_it_expires(monkeypatch: pytest.MonkeyPatch) -> None:
    server, now = Server(), [1000.0]
    monkeypatch.setattr(ssl, "create_default_context", lambda **_: None)
    monkeypatch.setattr(rest.time, "monotonic", lambda: now[0])
    monkeypatch.setattr(rest._Caller, "_connect", lambda *_: server)
    caller = rest._Caller(RestConnection("https://hsm", "", "https://issuer", "tenant", "id", "secret"))
    messages = []
    for later in (0, 3000, 400, 3000):
        now[0] += later
        messages.append(caller.call("GET", "/keys/k")[1]["by"])
    assert messages == ["Bearer t1", "Bearer t1", "Bearer t2", "Bearer t2"]
