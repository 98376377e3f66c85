"""Command-line parsing of the attributes and tags of keys, secrets and certificates."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

import click

from hsm_pool.cli.common.options import Decorator, collect, combine
from hsm_pool.cli.common.time_options import TIME


def _parse_tags(_context: click.Context, _: click.Parameter, values: tuple[str, ...]) -> dict[str, str]:
    parsed: dict[str, str] = {}
    for value in values:
        name, separator, text = value.partition("=")
        if not separator:
            raise click.BadParameter("a tag must be NAME=VALUE")
        parsed[name] = text
    return parsed


tag_option = click.option(
    "--tag",
    "tags",
    multiple=True,
    callback=_parse_tags,
    help="Tag as NAME=VALUE; repeatable. An update replaces all tags.",
)


@dataclass(frozen=True, slots=True)
class Attributes:
    """The attributes that keys and secrets share."""

    expires: datetime | None
    not_before: datetime | None
    tags: dict[str, str]


def attribute_options(*, expires_help: str, not_before_help: str) -> Decorator:
    return combine(
        click.option("--expires", type=TIME, help=expires_help),
        click.option("--not-before", type=TIME, help=not_before_help),
        tag_option,
        collect("attributes", Attributes),
    )
