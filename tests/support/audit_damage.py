"""Ways to damage one line of an audit log. Each takes and returns the line with its newline."""

from __future__ import annotations

DAMAGE = {
    "invalid JSON": lambda line: line.replace(b'"operationName":"K', b'"operationName":"\0'),
    "invalid UTF-8": lambda line: line.replace(b"spiffe", b"sp\xffffe"),
    "missing field": lambda line: line.replace(b"resultSignature", b"resultSignaturf"),
    "mistyped field": lambda line: line.replace(b'"httpStatusCode":', b'"properties":7,"x":').replace(
        b'"properties":{', b'"y":{'
    ),
    "mistyped property": lambda line: line.replace(b'"partition":', b'"items":"many","partition":'),
    "invalid time": lambda line: line[:-17] + b"T99" + line[-14:],
    "no object": lambda _: b"[]\n",
    "overlong": lambda line: line[:40] + bytes(20_000) + line[40:],
    "overwritten separator": lambda line: line[:-1] + b"x",
    "inserted separator": lambda line: line.replace(b"spiffe", b"spi\nffe"),
}
