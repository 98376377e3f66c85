"""The form fields for an object's tags, dates and properties, filled in from an existing version.

An input cannot show every stored value exactly: a date input has no time of day, and a tag may contain a
line break. A value that the user leaves unchanged is therefore mapped back to the stored one.
"""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any, Final

from hsm_pool.cli.common.terminal import escape
from hsm_pool.common.azure.secret_properties import PROPERTIES
from hsm_pool.console.forms import Field, Values, lines
from hsm_pool.console.objects import Item
from hsm_pool.errors import InvalidField

_DATES: Final = {"not_before": ("Valid from", "--not-before"), "expires": ("Expires", "--expires")}


def tags_field(item: Item | None = None, when_empty: str = "") -> Field:
    """Build the field for tags. ``when_empty`` is the command's argument if there are none."""
    stored = {_line(*tag): "=".join(tag) for tag in item.tags.items()} if item else {}
    hint = "One NAME=VALUE on each line."
    default = "\n".join(stored)
    return Field(
        "tags", "Tags", "--tag", "lines", default=default, help=hint, aliases=stored, when_empty=when_empty
    )


def parse_tags(values: Values, item: Item | None = None) -> dict[str, str]:
    stored = item.tags.items() if item else ()
    tags: dict[str, str] = {}
    for line in lines(values["tags"]):
        name, separator, value = line.partition("=")
        if not separator:
            raise InvalidField("each tag must be NAME=VALUE", field="tags")
        tags.update([tag for tag in stored if _line(*tag) == line] or [(name, value)])
    return tags


def _line(name: str, value: str) -> str:
    return escape(f"{name}={value}").strip()


def date_field(name: str, item: Item | None = None, when_empty: str = "", *, removable: bool = True) -> Field:
    """Build the field for the date ``name``, which is "not_before" or "expires"."""
    label, option = _DATES[name]
    stored: datetime | None = getattr(item, name) if item else None
    if stored is None:
        return Field(name, label, option, "date", help="At 00:00 UTC.")
    day, time = stored.date().isoformat(), f"{stored:%H:%M:%S}"
    hint = "At 00:00 UTC." if time == "00:00:00" else f"At {time} UTC, or at 00:00 if you change the date."
    return Field(
        name,
        label,
        option,
        "date",
        required=not removable,
        default=day,
        help=hint if removable else f"{hint} Only a new version can remove it.",
        aliases={day: f"{day}T{time}Z"},
        when_empty=when_empty,
    )


def parse_date(values: Values, name: str) -> datetime | None:
    """Return the time that was submitted in ``date_field(name)``, or None if the field is empty."""
    text = values[name]
    try:
        pattern = "%Y-%m-%dT%H:%M:%SZ" if "T" in text else "%Y-%m-%d"
        return datetime.strptime(text, pattern).replace(tzinfo=UTC) if text else None
    except ValueError:
        raise InvalidField(f"{_DATES[name][0]} must be a date in the form YYYY-MM-DD", field=name) from None


def property_fields(item: Item | None = None, *, clearable: bool = False) -> list[Field]:
    """Build the fields for a secret's properties. With ``clearable``, an emptied field removes the value."""
    fields = []
    for declared in PROPERTIES:
        stored = item.properties[declared.name] if item else ""
        shown = escape(stored).strip()
        fields.append(
            Field(
                declared.name,
                declared.label.capitalize(),
                declared.option,
                default=shown,
                aliases={shown: stored} if shown else {},
                when_empty=f"{declared.option} ''" if clearable and stored else "",
            )
        )
    return fields


def parse_properties(values: Values) -> dict[str, Any]:
    """Return the values that were submitted in ``property_fields()``, as keyword arguments."""
    return {declared.name: values[declared.name] for declared in PROPERTIES}
