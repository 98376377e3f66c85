"""Publishes the extras for users, and the dependency groups that earlier releases offered as extras."""

import tomllib
from pathlib import Path
from typing import Any

from hatchling.metadata.plugin.interface import MetadataHookInterface


class Extras(MetadataHookInterface):
    def update(self, metadata: dict[str, Any]) -> None:
        with Path(self.root, "pyproject.toml").open("rb") as file:
            groups = tomllib.load(file)["dependency-groups"]
        aliases = {name: groups[name] for name in self.config["groups-as-extras"]}
        metadata["optional-dependencies"] = self.config["extras"] | aliases
