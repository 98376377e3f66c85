"""Declares the optional text properties of a secret version, such as its content type.

The gRPC and REST APIs, the OpenAPI document, the CLI, seeds and the console all iterate over
:data:`PROPERTIES`. docs/development/extending.md describes how to add one.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from hsm_pool import limits
from hsm_pool.errors import InvalidField


@dataclass(frozen=True, slots=True)
class Property:
    name: str
    """The name in :class:`SecretProperties`, protobuf messages, the Python client and seeds."""
    rest_name: str
    description: str
    length_max: int

    @property
    def label(self) -> str:
        return self.name.replace("_", " ")

    @property
    def option(self) -> str:
        return "--" + self.name.replace("_", "-")

    def read(self, source: object) -> str:
        """Return this property's value in a :class:`SecretProperties` or a protobuf message."""
        value: str = getattr(source, self.name)
        return value

    def validate(self, value: str) -> str:
        if len(value) > self.length_max:
            raise InvalidField(
                f"a {self.label} must be at most {self.length_max} characters, got {len(value)}",
                field=self.name,
            )
        return value


@dataclass(frozen=True, slots=True)
class SecretProperties:
    """The values of :data:`PROPERTIES`. An empty string means that the property is not set."""

    content_type: str = ""


PROPERTIES: Final = (
    Property(
        "content_type", "contentType", "Type of the value, e.g. text/plain", limits.CONTENT_TYPE_LENGTH_MAX
    ),
)


def property_values(source: object) -> dict[str, Any]:
    """Return the properties of a :class:`SecretProperties` or a protobuf message, as keyword arguments."""
    return {declared.name: declared.read(source) for declared in PROPERTIES}
