"""Calls each client method in many ways, and prints the requests that it sends and the error that it raises.

This script runs with a release's packages, and then with the current ones. Its input is the methods'
parameters as JSON, or ``null`` to read them from the client, so that both runs make the release's calls.
"""

from __future__ import annotations

import asyncio
import inspect
import json
import sys
import typing
import uuid
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any

from google.protobuf import message_factory

from hsm_pool.client import calls
from hsm_pool.client.async_methods import AsyncMethods
from hsm_pool.client.methods import Methods
from mhsm.certificates.v1 import certificates_pb2
from mhsm.crypto.v1 import crypto_pb2

BY_NAME: dict[str, Any] = {
    "name": "keys/k",
    "key_type": "EC",
    "curve": "P-256",
    "key_operations": ["sign"],
    "duration": "5s",
    "latency": "1s",
    "connection_reset": "after",
    "on_progress": abs,
    "access_policies": {"client/a": ["keys/get"]},
    "call": calls.get_key("keys/k"),
}
BY_TYPE: dict[str, Any] = {
    "KeyAttributes": calls.attributes(enabled=False),
    "KeyReleasePolicy": calls.release_policy(b"{}"),
    "Ciphertext": crypto_pb2.Ciphertext(ciphertext=b"c"),
    "Contact": certificates_pb2.Contact(email="a@example.com"),
    "IssuerAdministrator": certificates_pb2.IssuerAdministrator(email="a@example.com"),
    "Mapping": {"a": "b"},
    "tuple": (b"first", b"second"),
    "datetime": datetime(2030, 1, 31, tzinfo=UTC),
    "bool": True,
    "float": 0.5,
}
UNUSUAL: tuple[Any, ...] = (None, "", "not valid", b"bytes", -1, [], [2.5])


def parameters_of(method: Any) -> list[dict[str, Any]]:
    found = []
    hints = typing.get_type_hints(method)
    for name, item in list(inspect.signature(method).parameters.items())[1:]:
        if item.kind is item.VAR_KEYWORD:
            (fields,) = typing.get_args(hints[name])
            for field, hint in typing.get_type_hints(fields, include_extras=True).items():
                required = typing.get_origin(hint) is typing.Required
                found.append({"name": field, "type": str(hint), "positional": False, "required": required})
        else:
            positional = item.kind is not item.KEYWORD_ONLY
            required = item.default is item.empty
            found.append(
                {"name": name, "type": str(hints[name]), "positional": positional, "required": required}
            )
    return found


def sample(name: str, hint: str) -> Any:
    """Return a valid value. Strings and numbers depend on the name, which reveals swapped arguments."""
    if name in BY_NAME:
        return BY_NAME[name]
    values = BY_TYPE | {"str": name, "bytes": name.encode(), "int": len(name)}
    value = next(value for kind, value in values.items() if kind in hint)
    return [value] if "Sequence" in hint else value


def forms(parameters: list[dict[str, Any]]) -> Iterator[tuple[str, list[Any], dict[str, Any]]]:
    values = {item["name"]: sample(item["name"], item["type"]) for item in parameters}
    required = {item["name"]: values[item["name"]] for item in parameters if item["required"]}
    positional = [item["name"] for item in parameters if item["positional"]]
    yield "required", [], required
    yield "unknown keyword", [], {**required, "page_token": ""}
    yield "extra positional", [*(values[name] for name in positional), ""], {}
    for count in range(len(positional) + 1):
        rest = {name: value for name, value in values.items() if name not in positional[:count]}
        yield f"{count} positional", [values[name] for name in positional[:count]], rest
    for name, valid in values.items():
        for value in (valid, *UNUSUAL):
            label = "valid" if value is valid else repr(value)
            yield f"{name} is {label}", [], {**required, name: value}
    for name in required:
        others = {other: value for other, value in required.items() if other != name}
        yield f"{name} is missing", [], others
        yield f"{name} is misspelled", [], {**others, "misspelled": ""}


def response_to(request: Any) -> Any:
    """Return a response with a value in each field. A listing has two pages."""
    name = request.DESCRIPTOR.name.replace("Request", "Response")
    response = message_factory.GetMessageClass(request.DESCRIPTOR.file.message_types_by_name[name])()
    for field in response.DESCRIPTOR.fields:
        values = {
            field.TYPE_STRING: "{}",
            field.TYPE_BYTES: b"x",
            field.TYPE_BOOL: True,
            field.TYPE_MESSAGE: {},
        }
        value = values.get(field.type, 0)
        with suppress(TypeError, ValueError, AttributeError):  # a map stays empty
            response.MergeFrom(type(response)(**{field.name: [value] if field.is_repeated else value}))
    if getattr(request, "page_token", ""):
        response.ClearField("next_page_token")
    return response


async def outcome(kind: type, method: str, arguments: list[Any], keywords: dict[str, Any]) -> list[str]:
    events = []

    def send(call: Any, *target: Any) -> Any:
        if callable(call):
            events.append(call.__name__)
            return None
        events.append(f"{call.method} {call.kind} {target} {call.request}")
        return call.parse(response_to(call.request))

    async def send_async(call: Any, *target: Any) -> Any:
        return send(call, *target)

    client = kind()
    client.connection = SimpleNamespace(partitions=[SimpleNamespace(index=1, store_disk_lost=False)])
    client._pinned = None
    for name in ("_run", "_at", "_once", "_control_regions"):
        setattr(client, name, send if kind is Methods else send_async)
    try:
        result = getattr(client, method)(*arguments, **keywords)
        if inspect.iscoroutine(result):
            events.append("coroutine")
            result = await result
        if isinstance(result, AsyncIterator):
            result = ["async", *[item async for item in result]]
        elif isinstance(result, Iterator):
            result = ["iterator", *result]
    except TypeError:  # Python words these, and names the function that it was calling
        return ["TypeError"]
    except Exception as error:  # noqa: BLE001 - it is compared
        return [*events, f"raises {type(error).__name__} {error} {getattr(error, 'metadata', '')}"]
    return [*events, f"returns {shown(result)}"]


def shown(result: Any) -> str:
    if isinstance(result, list):
        return str([shown(item) for item in result])
    if hasattr(result, "DESCRIPTOR"):  # later releases may add fields
        return type(result).__name__
    return f"{result!r} {getattr(result, 'key_name', '')}"


async def main() -> None:
    uuid.uuid4 = lambda: uuid.UUID(int=0)
    methods = json.load(sys.stdin)
    if methods is None:
        members = inspect.getmembers(Methods, inspect.isfunction)
        methods = {name: parameters_of(method) for name, method in members if not name.startswith("_")}
    outcomes = {}
    for kind in (Methods, AsyncMethods):
        for name, parameters in methods.items():
            for label, arguments, keywords in forms(parameters):
                outcomes[f"{kind.__name__}.{name}: {label}"] = await outcome(kind, name, arguments, keywords)
    print(json.dumps({"methods": methods, "outcomes": outcomes, "source": calls.__file__}))


if __name__ == "__main__":
    asyncio.run(main())
