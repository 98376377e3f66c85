"""The types of the options that take a time."""

from __future__ import annotations

from datetime import datetime

import click

from hsm_pool.common import timestamps


class _Time(click.ParamType[datetime]):
    name = "time"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> datetime:
        try:
            return timestamps.parse(value)
        except ValueError:
            self.fail("must be an ISO 8601 day or time, such as 2026-01-31T12:00:00Z", param, ctx)


TIME = _Time()


def audit_time(moment: datetime | None) -> str:
    """Return an option's value in the format of audit records, or "" if the option was not given."""
    return timestamps.from_datetime(moment, "milliseconds") if moment else ""
