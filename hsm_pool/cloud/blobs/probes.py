"""Serves the service properties that Terraform reads for every storage account, without Azurite.

The properties of the queue service are recorded. Queues, files, tables and Data Lake paths are not simulated.
"""

from __future__ import annotations

import threading
from pathlib import Path
from typing import Final
from xml.etree import ElementTree as ET

from hsm_pool.cloud.messages import ApiError, Request
from hsm_pool.common.files.atomic_write import write_atomically

BODY_BYTES_MAX: Final = 64 * 1024
_RETENTION: Final = "<RetentionPolicy><Enabled>false</Enabled></RetentionPolicy>"
_METRICS: Final = f"<Version>1.0</Version><Enabled>false</Enabled>{_RETENTION}"
_COMMON: Final = (
    f"<Logging><Version>1.0</Version><Read>false</Read><Write>false</Write><Delete>false</Delete>{_RETENTION}"
    f"</Logging><HourMetrics>{_METRICS}</HourMetrics><MinuteMetrics>{_METRICS}</MinuteMetrics><Cors/>"
)
_ROOT: Final = "StorageServiceProperties"
_QUEUE_DEFAULTS: Final = f"<{_ROOT}>{_COMMON}</{_ROOT}>".encode()
BLOB_DEFAULTS: Final = (
    f"<{_ROOT}>{_COMMON}<StaticWebsite><Enabled>false</Enabled></StaticWebsite></{_ROOT}>".encode()
)
_FILE: Final = "queue-properties.xml"


def is_probe(request: Request) -> bool:
    operation = request.query.get("restype"), request.query.get("comp")
    return request.method in {"GET", "PUT"} and not request.parts and operation == ("service", "properties")


class QueueProperties:
    """Stores the properties beside an account's blobs, so that both are deleted together. Thread-safe."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._lock = threading.Lock()

    def read(self, data_id: str) -> bytes:
        try:
            return (self._directory / data_id / _FILE).read_bytes()
        except FileNotFoundError:
            return _QUEUE_DEFAULTS

    def update(self, data_id: str, body: bytes) -> None:
        """Replace the sections that the body contains."""
        changes = {section.tag: section for section in _parse(body)}
        with self._lock:
            root = _parse(self.read(data_id))
            root[:] = [changes.get(section.tag, section) for section in root]
            self._directory.mkdir(mode=0o700, exist_ok=True)
            (self._directory / data_id).mkdir(exist_ok=True)
            write_atomically(self._directory / data_id / _FILE, ET.tostring(root))


def _parse(body: bytes) -> ET.Element:
    try:
        text = body.decode("utf-8-sig")
        if "<!DOCTYPE" not in text and "\0" not in text:
            root = ET.fromstring(text)  # noqa: S314 - without a DTD there are no entities
            if root.tag == _ROOT and root.find("*/*/*/*") is None:
                return root
    except (ET.ParseError, ValueError):
        pass
    raise ApiError(400, "InvalidXmlDocument", f"The body must be a {_ROOT} element in UTF-8, without a DTD.")
