"""The GUID format that Azure uses for principals, roles, tenants and subscriptions."""

from __future__ import annotations

import re
from typing import Final

GUID: Final = re.compile(r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}")
