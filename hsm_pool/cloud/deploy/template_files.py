"""Reads the files of a deployment: Bicep files, JSON templates and parameter files.

Each function raises UnreadableFile. No message contains the value of a parameter.
"""

from __future__ import annotations

import re
import shutil
import subprocess
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from hsm_pool import limits
from hsm_pool.cloud.templates import lenient_json, values
from hsm_pool.cloud.templates.errors import TemplateError
from security_domain.errors import UnreadableFile

FILE_BYTES_MAX: Final = 4 * limits.TEMPLATE_VALUE_CHARACTERS_MAX
"""Indentation and UTF-16 make a file larger than the request."""
_BICEP_COMMANDS: Final = {".bicep": "build", ".bicepparam": "build-params"}
_BICEP_SECONDS: Final = 300.0
_BICEP_ERRORS_MAX: Final = 10
_NOT_RESTORED: Final = "BCP190"
_INSTALL: Final = (
    "install the Bicep CLI from https://aka.ms/bicep-install; after az bicep install, add ~/.azure/bin to "
    "the PATH\nor compile the file on another machine with bicep build, and use the JSON file"
)
_INTEGER: Final = re.compile(r"[-+]?[0-9]{1,19}")


@dataclass(frozen=True, slots=True)
class TemplateFile:
    """A template, and the parameters that have been given to it so far."""

    template: dict[str, Any] = field(repr=False)
    parameters: dict[str, dict[str, Any]] = field(default_factory=dict, repr=False)
    """The ``value`` or ``reference`` of each parameter, by the name that the template declares."""
    is_azd: bool = False
    """Whether JSON parameter files are read as azd reads them. See :mod:`hsm_pool.cloud.deploy.azd`."""
    from_json: set[str] = field(default_factory=set, compare=False)
    """The parameters whose values come from a JSON parameter file."""
    variables: dict[str, str] | None = field(default=None, repr=False)
    """The environment variables for azd's placeholders, if they are not those of this process."""

    @classmethod
    def load(cls, path: Path, *, is_azd: bool = False) -> TemplateFile:
        """Read a JSON template, a .bicep file, or a .bicepparam file with the template that it uses."""
        content = _object(read_json(path), path)
        if path.suffix.lower() != ".bicepparam":
            loaded = cls(content, is_azd=is_azd)
        elif isinstance(content.get("templateJson"), str):
            loaded = cls(_object(content["templateJson"], path), is_azd=is_azd)
        else:
            raise UnreadableFile(f"{path}: the using statement must name a local template")
        if "deploymentparameters" in loaded._schema:
            raise UnreadableFile(f"{path} is a parameter file, not a template")
        if values.field(loaded.template, "resources") is None:
            raise UnreadableFile(f"{path}: a template must have the field resources")
        if "managementgroup" in loaded._schema or "tenant" in loaded._schema:
            raise UnreadableFile(f"{path}: the target scope must be a resource group or the subscription")
        if path.suffix.lower() == ".bicepparam":
            loaded._add(content, path)
        return loaded

    @property
    def targets_subscription(self) -> bool:
        """Whether the template is deployed at the subscription, not in a resource group."""
        return "subscription" in self._schema

    def add_file(self, path: Path) -> None:
        """Set the parameters that a JSON parameter file or a .bicepparam file has."""
        self._add(_object(read_json(path), path), path)

    def add_text(self, name: str, text: str) -> None:
        """Set a parameter from text, which is converted to the type that the template declares."""
        name = self._declared_name(name, "a parameter")
        self.from_json.discard(name)
        try:
            self.parameters[name] = {"value": _parse_value(text, self.parameter_type(name))}
        except ValueError as error:
            raise UnreadableFile(f"the parameter {name} must be {error}") from None

    @property
    def _schema(self) -> str:
        return str(values.field(self.template, "$schema")).rpartition("/")[2].lower()

    def _section(self, name: str) -> dict[str, Any]:
        section = values.field(self.template, name)
        return section if isinstance(section, dict) else {}

    def _add(self, content: dict[str, Any], path: Path) -> None:
        if isinstance(content.get("parametersJson"), str):
            content = _object(content["parametersJson"], path)
        if isinstance(values.field(content, "resources"), list):
            raise UnreadableFile(f"{path} is a template, not a parameter file")
        given = values.field(content, "parameters", content)  # az also accepts the inner object alone
        if not isinstance(given, dict):
            raise UnreadableFile(f"{path}: parameters must be an object")
        for written, item in given.items():
            if self.is_azd and values.field(self._section("parameters"), written) is None:
                continue
            name = self._declared_name(written, f"{path}: the parameter {written[:100]!r}")
            if not isinstance(item, dict) or not {"value", "reference"} & set(map(str.lower, item)):
                raise UnreadableFile(f"{path}: {name} must be an object with the field value or reference")
            self.parameters[name] = item
            if path.suffix.lower() == ".bicepparam":
                self.from_json.discard(name)
            else:
                self.from_json.add(name)

    def _declared_name(self, name: str, subject: str) -> str:
        declared = self._section("parameters")
        spelling = next((key for key in declared if key.lower() == name.lower()), None)
        if spelling is None:
            raise UnreadableFile(
                f"{subject} is not in the template, which has: {', '.join(declared) or 'none'}"
            )
        return spelling

    def parameter_type(self, name: str) -> str:
        """Return the lowercase type of a declared parameter, or "" if its declaration is invalid."""
        declaration = self._section("parameters")[name]
        for _ in range(limits.TEMPLATE_JSON_DEPTH_MAX):
            if not isinstance(declaration, dict):
                break
            if "$ref" not in declaration:
                return str(values.field(declaration, "type")).lower()
            steps, declaration = str(declaration["$ref"]).split("/")[1:], self.template
            for step in steps:
                declaration = values.field(declaration, step) if isinstance(declaration, dict) else None
        return ""


def read_json(path: Path) -> bytes:
    """Return a file's content, or for a Bicep file the compiler's output.

    A Bicep file that already contains that output is not compiled. This is how templates get into a
    container, which has no compiler.
    """
    try:
        with path.open("rb") as stream:
            content = stream.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        raise UnreadableFile(f"{path}: {error.strerror}") from None
    if path.suffix.lower() in _BICEP_COMMANDS and not content.startswith(b"{"):
        content = _compile(path)
    if len(content) > FILE_BYTES_MAX:
        raise UnreadableFile(f"{path} has more than {FILE_BYTES_MAX} bytes")
    return content


def _compile(path: Path) -> bytes:
    program = shutil.which("bicep")
    if program is None:
        raise UnreadableFile(f"{path} needs the program bicep, which was not found on the PATH", _INSTALL)
    command = [
        program,
        _BICEP_COMMANDS[path.suffix.lower()],
        str(path.absolute()),
        "--stdout",
        "--no-restore",
    ]
    try:
        ended = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, timeout=_BICEP_SECONDS, check=False
        )
    except subprocess.TimeoutExpired:
        raise UnreadableFile(f"{path}: bicep did not finish within {_BICEP_SECONDS:.0f} s") from None
    except OSError as error:
        raise UnreadableFile(f"{program}: {error.strerror}", _INSTALL) from None
    if ended.returncode == 0:
        return ended.stdout.lstrip()
    lines = list(filter(None, ended.stderr.decode(errors="replace").splitlines()))
    errors = [line for line in lines if " : Error " in line] or lines
    remedy = ""
    if any(_NOT_RESTORED in line for line in errors):
        remedy = f"modules are never downloaded; to cache them, run bicep restore {path} with network access"
    failure = UnreadableFile(f"{path}: bicep failed with exit code {ended.returncode}", remedy)
    for line in errors[:_BICEP_ERRORS_MAX]:
        failure.add_note(f"  {_without_values(line)}")
    raise failure


def _without_values(diagnostic: str) -> str:
    """Hide the string literals that bicep quotes from a parameter file."""
    place, separator, message = diagnostic.partition(") : ")
    if ".bicepparam(" not in place.lower() or message.count("'") < 2:
        return diagnostic
    start, end = message.index("'"), message.rindex("'")
    return f"{place}{separator}{message[:start]}...{message[end + 1 :]}"


def _object(content: bytes | str, path: Path) -> dict[str, Any]:
    try:
        value = lenient_json.loads(content)
    except TemplateError as error:
        raise UnreadableFile(f"{path}: {error}") from None
    if not isinstance(value, dict):
        raise UnreadableFile(f"{path} must contain a JSON object")
    return value


def _parse_value(text: str, kind: str) -> Any:
    """Raise ValueError with the requirement if the text is not of this type."""
    word = text.strip().lower()
    if kind == "int":
        if not _INTEGER.fullmatch(word):
            raise ValueError("an integer")
        return int(word)
    if kind == "bool":
        if word not in {"true", "false"}:
            raise ValueError("true or false")
        return word == "true"
    try:
        text.encode()
        return lenient_json.loads(text) if kind in {"array", "object", "secureobject"} else text
    except UnicodeError:
        raise ValueError("valid UTF-8") from None
    except TemplateError as error:
        raise ValueError(f"a JSON {kind.removeprefix('secure')}: {error}") from None
