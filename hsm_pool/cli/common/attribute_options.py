"""Command-line parsing of the attributes and tags of keys, secrets and certificates."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Final

import click

TIME: Final = click.DateTime(
    ["%Y-%m-%dT%H:%M:%SZ", "%Y-%m-%d", "%Y-%m-%dT%H:%M:%S", "%Y-%m-%dT%H:%M:%S%z", "%Y-%m-%dT%H:%M:%S.%f%z"]
)
"""Accepts plain dates and the ISO 8601 formats of date(1), Python and Azure's tools."""


def tags_of(context: click.Context, parameter: click.Parameter, values: tuple[str, ...]) -> dict[str, str]:  # noqa: ARG001
    """Option callback that parses NAME=VALUE tags."""
    parsed: dict[str, str] = {}
    for value in values:
        name, separator, text = value.partition("=")
        if not separator:
            raise click.BadParameter("a tag must be NAME=VALUE")
        parsed[name] = text
    return parsed


def utc(value: datetime | None) -> datetime | None:
    """Return a timezone-aware time, assuming UTC if no zone was given."""
    if value is None or value.tzinfo is not None:
        return value
    return value.replace(tzinfo=UTC)
