"""Types and helpers shared by the Resource Manager handlers: calls, routes and common fields."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import quote

from hsm_pool import limits
from hsm_pool.cloud.messages import Request, Response
from hsm_pool.common import request_schema
from hsm_pool.common.json_fields import JsonFields

SUBSCRIPTION: Final = "/subscriptions/<subscription>"
GROUP: Final = f"{SUBSCRIPTION}/resourceGroups/<group>"
DEFAULT_LOCATION: Final = "local"
_LOCATION: Final = re.compile(r"[a-z0-9]{1,64}")


@dataclass(frozen=True, slots=True)
class Call:
    """An authenticated and authorized request."""

    request: Request
    names: Mapping[str, str]
    """The values of the route's named segments."""

    @property
    def subscription(self) -> str:
        """The resource id of the subscription in the request path.

        Any subscription id is accepted, and all of them refer to the same resources.
        """
        return f"/subscriptions/{quote(self.names['subscription'], safe='')}"

    def body(self, schema: request_schema.Schema) -> JsonFields:
        """Return the request's JSON object.

        Raises:
            InvalidField: The body is malformed, or sets an access restriction that the simulator would not
                enforce.
        """
        return JsonFields(request_schema.checked(self.request.json(), schema))


@dataclass(frozen=True, slots=True)
class Route:
    """Maps an HTTP method and a path to a handler. The path may have placeholders such as ``<name>``."""

    method: str
    path: str
    handle: Callable[[Call], Response]
    owners_only: bool = False


def page(items: Iterable[Mapping[str, Any]]) -> Response:
    """Return a Resource Manager list response that contains all of ``items``, without pagination."""
    return Response(200, {"value": list(items)})


def location_of(body: JsonFields) -> str:
    """Return the body's ``location`` field, normalized as in Azure: "West Europe" becomes "westeurope".

    Raises:
        InvalidField: It is missing or malformed.
    """
    location = body.string("location").replace(" ", "").lower()
    if not _LOCATION.fullmatch(location):
        raise body.field_error("must be the name of a region", "location")
    return location


def tags_of(body: JsonFields, default: Mapping[str, str]) -> Mapping[str, str]:
    """Return the ``tags`` field, or the default if it is absent.

    Raises:
        InvalidField: The tags exceed Azure's limits.
    """
    tags = body.string_map("tags")
    if tags is None:
        return default
    most, name_length, value_length = limits.RESOURCE_TAGS_MAX
    if len(tags) > most or any(len(k) > name_length or len(v) > value_length for k, v in tags.items()):
        sizes = f"names of at most {name_length} and values of at most {value_length} characters"
        raise body.field_error(f"must have at most {most} entries, with {sizes}", "tags")
    return tags
