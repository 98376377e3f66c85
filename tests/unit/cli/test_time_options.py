"""Every option that takes a time accepts the same texts."""

from datetime import UTC, datetime
from itertools import product

import click
import pytest

from hsm_pool.cli.main import mhsm

OPTIONS = [
    ("key create", "--expires"),
    ("secret set", "--not-before"),
    *product(("audit query", "access report"), ("--from", "--until")),
]
MIDNIGHT = [
    "2030-01-31",
    *map("".join, product(["2030-01-31T", "2030-01-31 "], ["00:00", "00:00:00.000000"], ["", "Z", "+0000"])),
    "2030-01-30T22:30:00-01:30",
]


def convert(command, option, text):
    found = mhsm
    for word in command.split():
        found = found.get_command(click.Context(found), word)
    (parameter,) = (each for each in found.params if option in each.opts)
    return parameter.type_cast_value(click.Context(found), text)


@pytest.mark.parametrize(("command", "option"), OPTIONS)
def test_iso_8601_is_accepted_and_anything_else_is_a_usage_error(command, option):
    assert {convert(command, option, text) for text in MIDNIGHT} == {datetime(2030, 1, 31, tzinfo=UTC)}
    for text in ("", "yesterday", "2030-02-30", "9999-12-31T23:59:59-01:00"):
        with pytest.raises(click.BadParameter, match="ISO 8601"):
            convert(command, option, text)
