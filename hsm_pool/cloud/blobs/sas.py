"""Recognizes the key that signed a container's or an account's shared access signature (SAS).

Azurite verifies a SAS. This module only detects one that is about to be sent to the wrong host.

Source: Azure Storage, "Create a service SAS" and "Create an account SAS", for version 2015-04-05 and later.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
from collections.abc import Mapping
from urllib.parse import parse_qsl


def redact(token: str) -> dict[str, str]:
    """Return the parameters of a SAS, with a digest in place of its secret signature."""
    parameters = dict(parse_qsl(token))
    if "sig" in parameters:
        parameters["sig"] = _digest(parameters["sig"].replace(" ", "+"))  # a plus sign that was not escaped
    return parameters


def is_signed_with(redacted: Mapping[str, str], key: str, account: str, container: str) -> bool:
    text = _string_to_sign(redacted, account, container)
    signature = hmac.digest(base64.b64decode(key), text.encode(), "sha256")
    return redacted.get("sig") == _digest(base64.b64encode(signature).decode())


def _string_to_sign(parameters: Mapping[str, str], account: str, container: str) -> str:
    def values(*names: str) -> list[str]:
        return [parameters.get(name, "") for name in names]

    version = parameters.get("sv", "")
    encryption_scope = []
    if version >= "2020-12-06":
        encryption_scope = values("ses")
    if "srt" in parameters:  # an account SAS
        lines = [account, *values("sp", "ss", "srt", "st", "se", "sip", "spr", "sv"), *encryption_scope, ""]
        return "\n".join(lines)
    lines = [*values("sp", "st", "se"), f"/blob/{account}/{container}", *values("si", "sip", "spr", "sv")]
    if version >= "2018-11-09":
        lines += values("sr", "snapshot")
    return "\n".join([*lines, *encryption_scope, *values("rscc", "rscd", "rsce", "rscl", "rsct")])


def _digest(signature: str) -> str:
    return hashlib.sha256(signature.encode()).hexdigest()
