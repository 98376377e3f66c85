"""Validates the ``deployments`` section of a seed, and reads or compiles its templates."""

from __future__ import annotations

import re
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path, PureWindowsPath
from typing import Final

from hsm_pool import limits
from hsm_pool.cloud.deploy import azd, deploying, template_files
from hsm_pool.cloud.deploy.template_files import TemplateFile
from hsm_pool.seed import document
from hsm_pool.seed.document import Node
from hsm_pool.seed.model import InvalidSeed, Template
from hsm_pool.seed.object_schema import FOREIGN_READER, Files
from security_domain.errors import UnreadableFile

_FILE_FIELDS: Final = ("template", "parameters_file")
_FIELDS: Final = (*_FILE_FIELDS, "parameters", "azd", "resource_group", "location", "name")


def templates(section: Node, files: Files) -> tuple[Template, ...]:
    found: dict[str, Template] = {}
    for node in _entries(section):
        deployment = _deployment(node, files)
        if deployment.name.lower() in found:
            raise node.error("an earlier deployment has the same name; set the field name")
        found[deployment.name.lower()] = Template(node.where, deployment)
    return tuple(found.values())


def compiled_files(seed_file: Path) -> dict[str, bytes]:
    """Return the JSON of each template and parameter file of a seed, by its path as the seed writes it.

    If the seed's syntax is invalid, the result is empty, and loading the seed reports the error.
    """
    try:
        sections = document.parse_file(seed_file.read_bytes(), str(seed_file)).entries()
        entries = _entries(sections["deployments"]) if "deployments" in sections else []
        paths = [node for entry in entries for name, node in _fields(entry).items() if name in _FILE_FIELDS]
    except InvalidSeed:
        return {}
    found = {}
    for node in paths:
        with _file(node, Files(seed_file.parent)) as path:
            found[node.text()] = template_files.read_json(path)
    return found


def _entries(section: Node) -> list[Node]:
    if len(section.items()) > limits.SEED_DEPLOYMENTS_MAX:
        raise section.error(f"a seed must have at most {limits.SEED_DEPLOYMENTS_MAX} deployments")
    return section.items()


def _fields(node: Node) -> dict[str, Node]:
    return node.fields(_FIELDS) if node.is_mapping else {"template": node}


def _deployment(node: Node, files: Files) -> deploying.Deployment:
    fields = _fields(node)
    if "template" not in fields:
        raise node.error("a deployment must have template")
    is_azd = "azd" in fields and fields["azd"].flag()
    if is_azd and "parameters_file" not in fields:
        raise fields["azd"].error("needs the field parameters_file")
    with _file(fields["template"], files) as path:
        file, name = TemplateFile.load(path, is_azd=is_azd), deploying.default_name(path)
    if "parameters_file" in fields:
        with _file(fields["parameters_file"], files) as path:
            file.add_file(path)
    if "parameters" in fields:
        for parameter, value in fields["parameters"].entries().items():
            if value.is_list or value.is_mapping:  # the types of its scalars would be lost
                raise value.error("write an array or object as JSON in single quotes, or use parameters_file")
            text = value.secret_text()
            try:
                file.add_text(parameter, text)
            except UnreadableFile as error:
                raise value.name_error(str(error)) from None
    if FOREIGN_READER.get():
        file = replace(file, variables=files.foreign_variables)
    if warning := azd.warning(file, "azd: true"):
        node.warnings.append(f"{node.where}: {warning}")
    group = "" if file.targets_subscription else deploying.DEFAULT_GROUP
    if "resource_group" in fields:
        if file.targets_subscription:
            raise fields["resource_group"].error(
                "cannot be used, because the template targets the subscription"
            )
        group = _name(fields["resource_group"], deploying.GROUP_NAME, 90)
    name = _name(fields["name"], deploying.NAME, 64) if "name" in fields else name
    location = fields["location"].text() if "location" in fields else deploying.DEFAULT_LOCATION
    return deploying.Deployment(file, name, group, location)


def _name(node: Node, pattern: re.Pattern[str], length_max: int) -> str:
    if not pattern.fullmatch(node.text()):
        raise node.error(f"must have 1 to {length_max} {deploying.NAME_RULE}")
    return node.text()


@contextmanager
def _file(node: Node, files: Files) -> Iterator[Path]:
    """Yield the path of a regular file, and add the seed's line to the errors about its content."""
    content = files.read(node, template_files.FILE_BYTES_MAX, is_template=True)
    path = files.directory / node.text()
    try:
        if FOREIGN_READER.get():
            with tempfile.TemporaryDirectory() as directory:
                copy = Path(directory, PureWindowsPath(path).name)  # accepts both separators
                copy.write_bytes(content)
                yield copy
        else:
            yield path
    except UnreadableFile as error:
        located = node.error(str(error), error.remedy)
        for note in getattr(error, "__notes__", ()):
            located.add_note(note)
        raise located from None
