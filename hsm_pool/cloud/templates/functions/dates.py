"""Date functions, with the format strings of .NET's invariant culture."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable
from datetime import UTC, datetime, timedelta

from hsm_pool.cloud.templates.budget import Budget
from hsm_pool.cloud.templates.signatures import ArgumentError, Function

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_ISO = "yyyy-MM-ddTHH:mm:ssZ"
_STANDARD_FORMATS = {
    "d": "MM/dd/yyyy",
    "D": "dddd, dd MMMM yyyy",
    "f": "dddd, dd MMMM yyyy HH:mm",
    "F": "dddd, dd MMMM yyyy HH:mm:ss",
    "g": "MM/dd/yyyy HH:mm",
    "G": "MM/dd/yyyy HH:mm:ss",
    "s": "yyyy-MM-ddTHH:mm:ss",
    "t": "HH:mm",
    "T": "HH:mm:ss",
    "u": "yyyy-MM-dd HH:mm:ssZ",
    "U": "dddd, dd MMMM yyyy HH:mm:ss",
    **dict.fromkeys("mM", "MMMM dd"),
    **dict.fromkeys("oO", "yyyy-MM-ddTHH:mm:ss.fffffffK"),
    **dict.fromkeys("rR", "ddd, dd MMM yyyy HH:mm:ss 'GMT'"),
    **dict.fromkeys("yY", "yyyy MMMM"),
}
_OTHER_INPUTS = (
    "%m/%d/%Y",
    "%m/%d/%Y %H:%M",
    "%m/%d/%Y %H:%M:%S",
    "%m/%d/%Y %I:%M:%S %p",
    "%a, %d %b %Y %H:%M:%S GMT",
)
_SPECIFIER = re.compile(r"""\.?F+|d+|f+|g+|h+|H+|m+|M+|s+|t+|y+|z+|[K%]|\\.|'[^']*'?|"[^"]*"?""")
_DURATION = re.compile(
    r"(-?)P(?=.)(?:(\d{1,9})Y)?(?:(\d{1,9})M)?(?:(\d{1,9})D)?"
    r"(?:T(?=.)(?:(\d{1,12})H)?(?:(\d{1,12})M)?(?:(\d{1,12}(?:\.\d{1,12})?)S)?)?",
    re.ASCII,
)
"""Azure accepts less than ISO 8601 does: no weeks, no plus sign, and a fraction only in seconds."""
_OUT_OF_RANGE = "the date must be between the years 1 and 9999"


def changing_functions(now: datetime, new_guid: Callable[[], object]) -> dict[str, Function]:
    """Return ``utcNow`` and ``newGuid``, which Azure allows only in the default value of a parameter."""

    def utc_now(budget: Budget, pattern: str = "yyyyMMddTHHmmssZ") -> str:
        return _format(budget, now.astimezone(UTC), pattern, utc="Z")

    return {
        "utcnow": Function(utc_now, "string?", budgeted=True),
        "newguid": Function(lambda: str(new_guid())),
    }


def _parse(budget: Budget, value: str) -> datetime:
    budget.spend(5)
    if len(value) < 100:  # no date is longer
        for pattern in (None, *_OTHER_INPUTS):
            with contextlib.suppress(ValueError):
                time = datetime.strptime(value, pattern) if pattern else datetime.fromisoformat(value)  # noqa: DTZ007
                return time if time.tzinfo else time.replace(tzinfo=UTC)
            budget.spend(10)
    raise ArgumentError("argument 1 must be a date, such as 2030-01-31T12:00:00Z")


def _format(budget: Budget, time: datetime, pattern: str, utc: str = "+00:00") -> str:
    budget.spend(len(pattern))
    if len(pattern) <= 1:
        if (pattern or "G") not in _STANDARD_FORMATS:
            raise ArgumentError("a format of one character must be a standard date format")
        time = time.astimezone(UTC) if pattern in ("r", "R", "u", "U") else time
        pattern = _STANDARD_FORMATS[pattern or "G"]
    return _SPECIFIER.sub(lambda match: _specifier(time, match[0], utc), pattern)


def _specifier(time: datetime, specifier: str, utc: str) -> str:
    letter, count = specifier[0], len(specifier)
    numbers = {"d": time.day, "M": time.month, "H": time.hour, "m": time.minute, "s": time.second}
    numbers["h"] = time.hour % 12 or 12
    if letter in "dM" and count > 2:
        return time.strftime("%A" if letter == "d" else "%B")[: 3 if count == 3 else None]
    if letter in numbers:
        return str(numbers[letter]).zfill(min(count, 2))
    if letter == "y":
        return str(time.year % 100 if count < 3 else time.year).zfill(count)
    if letter in ".fF":
        digits = f"{time.microsecond:06}0"  # .NET has seven digits
        if letter == ".":
            digits = f".{digits}"
        digits = digits[:count]
        return digits if letter == "f" else digits.rstrip("0").rstrip(".")
    if letter in "zK":
        offset = time.strftime("%z")
        if letter == "K" and not time.utcoffset():
            return utc
        short = {"z": f"{offset[0]}{int(offset[1:3])}", "zz": offset[:3]}
        return short.get(specifier, f"{offset[:3]}:{offset[3:5]}")
    words = {"t": ("AM" if time.hour < 12 else "PM")[:count], "g": "A.D.", "\\": specifier[1:]}
    return words.get(letter, specifier[1:].removesuffix(letter))


def _duration(budget: Budget, value: str) -> timedelta:
    """As in Azure, a year has 365 days and a month has 30."""
    budget.spend(5)
    if not (match := _DURATION.fullmatch(value)):
        raise ArgumentError(
            "argument 2 must be an ISO 8601 duration such as P1DT12H, without weeks, "
            "in which only the seconds have a fraction"
        )
    years, months, days, hours, minutes, seconds = map(float, match.groups("0")[1:])
    days += (years + months // 12) * 365 + months % 12 * 30
    change = timedelta(days=days, hours=hours, minutes=minutes, seconds=seconds)
    return -change if match[1] else change


def _add(budget: Budget, base: str, duration: str, pattern: str | None = None) -> str:
    try:
        time = _parse(budget, base) + _duration(budget, duration)
        return _format(budget, time, _ISO if pattern is None else pattern)
    except ArithmeticError:
        raise ArgumentError(_OUT_OF_RANGE) from None


def _from_epoch(budget: Budget, seconds: int) -> str:
    try:
        return _format(budget, _EPOCH + timedelta(seconds=seconds), _ISO)
    except OverflowError:
        raise ArgumentError(_OUT_OF_RANGE) from None


def _to_epoch(budget: Budget, value: str) -> int:
    return (_parse(budget, value) - _EPOCH) // timedelta(seconds=1)


FUNCTIONS = {
    "dateTimeAdd": Function(_add, "string string string?", budgeted=True),
    "dateTimeFromEpoch": Function(_from_epoch, "int", budgeted=True),
    "dateTimeToEpoch": Function(_to_epoch, "string", budgeted=True),
}
