"""What the ``mhsm_regions`` fixture returns."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

from hsm_pool.client.region_pair import LostChanges
from hsm_pool.cloud.region_controls import Regions


class FixtureRegions(Regions):
    """``collect_findings`` is called before a region goes down, because its findings are in memory."""

    def __init__(self, directory: Path, collect_findings: Callable[[], None]) -> None:
        super().__init__(directory)
        self._collect_findings = collect_findings
        self._initial_extension = self.names[1:]

    @property
    def url(self) -> str:
        """The Managed HSM's production URL, for a client that has :meth:`sdk_options`."""
        return self._cloud().gateway.hsm_url

    def sdk_options(self, name: str) -> dict[str, Any]:
        """Return the keyword arguments that make an Azure SDK client a caller in the region ``name``."""
        return {
            "proxies": {"https": self.proxy_url(name)},
            "connection_verify": self._cloud().gateway.ca_file,
        }

    def remove(self) -> LostChanges | None:
        """Deliver the extension's changes, and remove it. Its findings stay in the test's report."""
        self._collect_findings()
        return super().remove()

    def _prepare_outage(self, name: str) -> bool:
        self._collect_findings()
        return super()._prepare_outage(name)

    def undo(self) -> None:
        """Return to the extension that the test started with, which a reset does not do."""
        self.heal()
        if self.names[1:] != self._initial_extension:
            self.remove()
            for name in self._initial_extension:
                self.add(name)
