"""Command-line parsing of the attributes and tags of keys, secrets and certificates."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Final

import click

from hsm_pool.cli.common.options import Decorator, collect, combine

_TIME: Final = click.DateTime(
    ["%Y-%m-%dT%H:%M:%SZ", "%Y-%m-%d", "%Y-%m-%dT%H:%M:%S", "%Y-%m-%dT%H:%M:%S%z", "%Y-%m-%dT%H:%M:%S.%f%z"]
)
"""Accepts plain dates and the ISO 8601 formats of date(1), Python and Azure's tools."""


def _parse_tags(_context: click.Context, _: click.Parameter, values: tuple[str, ...]) -> dict[str, str]:
    parsed: dict[str, str] = {}
    for value in values:
        name, separator, text = value.partition("=")
        if not separator:
            raise click.BadParameter("a tag must be NAME=VALUE")
        parsed[name] = text
    return parsed


tag_option = click.option(
    "--tag", "tags", multiple=True, callback=_parse_tags, help="Tag as NAME=VALUE; repeatable."
)


@dataclass(frozen=True, slots=True)
class Attributes:
    """The attributes that keys and secrets share. The client treats a time without a zone as UTC."""

    expires: datetime | None
    not_before: datetime | None
    tags: dict[str, str]


def attribute_options(*, expires_help: str, not_before_help: str) -> Decorator:
    return combine(
        click.option("--expires", type=_TIME, metavar="TIME", help=expires_help),
        click.option("--not-before", type=_TIME, metavar="TIME", help=not_before_help),
        tag_option,
        collect("attributes", Attributes),
    )
