"""Decorators that declare a call builder as a method of ``Pool`` and ``AsyncPool``.

``scripts/generate client`` reads the decorators from the source, and copies the builder's name, signature and
docstring to both clients and to the reference page. An argument's description comes from the docstring's
``Args`` section, or else from ``ARGUMENTS`` in the builder's module, or else from ``ARGUMENTS`` here.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

F = TypeVar("F", bound=Callable[..., Any])

ARGUMENTS = {
    "page_size": "The number of results to fetch per request; 0 selects the maximum.",
    "request_id": "The idempotency key, a UUID. By default, the client generates one.",
    "tags": "The version's tags, which replace any existing ones.",
    "vault": "The vault's name.",
}


def client_method(build: F) -> F:
    """Declare a method that sends the call with retries and failover, and returns its result."""
    return build


def client_method_with(_sender: str, /) -> Callable[[F], F]:
    """Declare a method that passes the call to the named method of ``AsyncBaseMethods``."""
    return client_method


def paged_method(_field: str, _item: type, /) -> Callable[[F], F]:
    """Declare a method that yields the items in a field of each page. It supplies ``page_token`` itself."""
    return client_method
