"""Prints a tree's public API: documented Python names, commands, the gRPC contract and REST routes.

It runs first with the packages of a release, then with the current ones. Standard input holds the package's
``scripts``, and either the release's ``page`` of Python names and its ``other_pages`` (first run) or the
``names`` that were found there (second run).
"""

from __future__ import annotations

import ast
import importlib
import inspect
import json
import pkgutil
import re
import sys
import types
import typing
from contextlib import suppress
from typing import Any
from unittest import mock

import click
from google.protobuf.descriptor_pb2 import DescriptorProto, EnumDescriptorProto, FileDescriptorProto

COMPUTED = "computed"
NAMED_IN_TEXT = (
    *("testing.vaults.KeyVault", "testing.controls.Clock", "testing.controls.Faults", "testing.calls.Calls"),
    *("testing.calls.AuditedCall", "seed.apply", "seed.Applied", "seed.InvalidSeed"),
    *("client.payment.PaymentAdmin", "client.payment.PaymentHost"),
)
"""What the pages of 5530338 on pytest, seeds and payment describe without importing it."""


def documented(page: str, other_pages: str) -> list[str]:
    """Return what the code of all pages imports, what the page's text names, and the pytest plugin."""
    code = "\n".join(re.findall(r"^```python\n(.*?)^```", page + other_pages, re.DOTALL | re.MULTILINE))
    names = {
        f"{node.module}.{alias.name}"
        for node in ast.walk(ast.parse(code))
        if isinstance(node, ast.ImportFrom) and str(node.module).startswith("hsm_pool")
        for alias in node.names
    }
    text = re.sub(r"^```.*?^```", "", page, flags=re.DOTALL | re.MULTILINE)
    words = set(re.findall(r"\w+", text))
    for module in set(re.findall(r"\bhsm_pool(?:\.[a-z_]+)+\b", text)):
        names |= {f"{module}.{name}" for name in words & set(own(importlib.import_module(module)))}
    if "managed_hsm_chaos" in other_pages:
        names |= {
            f"hsm_pool.testing.managed_hsm.{name}" for name in ("ManagedHSM", "Chaos", "PoolNotStarted")
        }
    if "mhsm_faults" in other_pages:
        names |= {f"hsm_pool.{name}" for name in NAMED_IN_TEXT}
    members = {f"{path}.{name}" for path in names for name in own(pkgutil.resolve_name(path))}
    return sorted(names | members)


def section(page: str, heading: str) -> str:
    return page.split(f"\n## {heading}\n")[1].partition("\n## ")[0]


def listed(api_page: str) -> set[str]:
    """Return the Python names on the page "Public API", with "all" expanded."""
    names: set[str] = set()
    for path, cell in re.findall(r"^\| `(.+?)` \| (.+) \|$", section(api_page, "Python names"), re.MULTILINE):
        if not cell.startswith("all"):
            names |= {f"{path}.{name}" for name in re.findall(r"`(\w+)`", cell)}
            continue
        below = pkgutil.iter_modules(getattr(importlib.import_module(path), "__path__", ()), f"{path}.")
        for module in (path, *(entry.name for entry in below)):
            names |= {module, *(f"{module}.{name}" for name in own(importlib.import_module(module)))}
    return names


def unlisted(names: set[str], api_page: str) -> set[str]:
    """Return the names that are not on the page "Public API" and are not members of a name on it."""
    public = listed(api_page)
    modules = {*re.findall(r"(?:hsm_pool|security_domain)[\w.]*\w", api_page)}
    return {name for name in names - public - modules if name.rpartition(".")[0] not in public}


def own(value: Any) -> dict[str, Any]:
    """Return the public functions and classes of a module, or methods and properties of a class."""
    if not isinstance(value, types.ModuleType | type):
        return {}
    made_here = value.__name__ if isinstance(value, types.ModuleType) else "hsm_pool"
    members = {name: getattr(value, name) for name in dir(value) if not name.startswith("_")}
    return {
        name: member
        for name, member in members.items()
        if (callable(member) or isinstance(member, property))
        and str(getattr(getattr(member, "fget", member), "__module__", "")).startswith(made_here)
    }


def python(names: list[str]) -> dict[str, Any]:
    """Describe each name that exists: a function's arguments, or an error's attributes and bases."""
    found: dict[str, Any] = {}
    for name in names:
        try:
            value = pkgutil.resolve_name(name)
        except (ImportError, AttributeError):
            continue
        found[name] = {}
        if inspect.isclass(value) and issubclass(value, Exception):
            found[name]["error"] = [str(getattr(value, fact, "")) for fact in ("reason", "code", "definite")]
            found[name]["bases"] = [base.__name__ for base in value.__mro__]
        elif callable(value):
            found[name]["arguments"] = arguments(value)
    return found


def arguments(function: Any) -> dict[str, Any]:
    """Return how each argument can be given, and its default; typed fields are arguments."""
    found: dict[str, Any] = {}
    try:
        signature = inspect.signature(function)
    except ValueError:
        return found
    target = function.__init__ if inspect.isclass(function) else function
    for position, (name, parameter) in enumerate(signature.parameters.items()):
        if parameter.kind is parameter.VAR_KEYWORD:
            hints = typing.get_type_hints(inspect.unwrap(target), include_extras=True)
            unpacked = typing.get_origin(hints.get(name)) is typing.Unpack
            fields = typing.get_args(hints[name])[0] if unpacked else None
            for field in typing.get_type_hints(fields) if fields else ():
                found[field] = {
                    "position": None,
                    "required": field in fields.__required_keys__,
                    "default": COMPUTED,
                }
            continue
        positional = parameter.kind in (parameter.POSITIONAL_ONLY, parameter.POSITIONAL_OR_KEYWORD)
        required = parameter.default is parameter.empty
        default = COMPUTED if required or callable(parameter.default) else repr(parameter.default)
        found[name] = {"position": position if positional else None, "required": required, "default": default}
    return found


def commands(scripts: dict[str, str]) -> dict[str, Any]:
    """Return the options of every command, by its name as it is typed."""
    found: dict[str, Any] = {}
    for name, script in scripts.items():
        module, _, function = script.partition(":")
        with mock.patch.object(click.Command, "main", _catch):
            try:
                getattr(importlib.import_module(module), function)()
            except _Caught as caught:
                found |= options(name, caught.args[0])
    return found


class _Caught(BaseException):
    """Carries the click command that a script runs."""


def _catch(command: click.Command, *_: object, **__: object) -> None:
    raise _Caught(command)


def options(path: str, command: click.Command) -> dict[str, Any]:
    """Return the options of a command and of all below it."""
    context = click.Context(command)
    found: dict[str, Any] = {path: {}}
    places = [parameter for parameter in command.params if isinstance(parameter, click.Argument)]
    for parameter in command.params:
        names = [*parameter.opts, *parameter.secondary_opts]
        if parameter in places:
            names = [f"argument {places.index(parameter)}"]
        limits = {name: getattr(parameter.type, name, None) for name in ("choices", "min", "max")}
        is_flag = getattr(parameter, "is_flag", False)
        # Click passes an unset default to the command as None, except for a flag. Its info dict shows None.
        default = parameter.default if is_flag else parameter.to_info_dict()["default"]
        facts = {
            "required": parameter.required,
            "multiple": parameter.multiple,
            "nargs": parameter.nargs,
            "default": COMPUTED if callable(default) else repr(default),
            "flag": is_flag,
            **{name: list(value) if name == "choices" and value else value for name, value in limits.items()},
        }
        found[path] |= dict.fromkeys(names, facts)
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            below = command.get_command(context, name)
            if below:
                found |= options(f"{path} {name}", below)
    return found


def protos() -> dict[str, Any]:
    """Return services, messages and enumerations of the contract."""
    import mhsm

    found: dict[str, Any] = {}
    for entry in pkgutil.walk_packages(mhsm.__path__, "mhsm."):
        if not entry.name.endswith("_pb2"):
            continue
        file = FileDescriptorProto.FromString(importlib.import_module(entry.name).DESCRIPTOR.serialized_pb)
        for service in file.service:
            for method in service.method:
                streams = [method.client_streaming, method.server_streaming]
                found[f"{file.package}.{service.name}.{method.name}"] = [
                    method.input_type,
                    method.output_type,
                    *streams,
                ]
        for message in file.message_type:
            found |= fields(file.package, message)
        for enumeration in file.enum_type:
            found |= numbers(file.package, enumeration)
    return found


def fields(package: str, message: DescriptorProto) -> dict[str, Any]:
    """Return a message's fields by their numbers, and what is nested in it."""
    path = f"{package}.{message.name}"
    found: dict[str, Any] = {path: "message"}
    for field in message.field:
        oneof = message.oneof_decl[field.oneof_index].name if field.HasField("oneof_index") else ""
        found[f"{path} {field.number}"] = [field.name, field.type, field.type_name, field.label, oneof]
    for nested in message.nested_type:
        found |= fields(path, nested)
    for enumeration in message.enum_type:
        found |= numbers(path, enumeration)
    return found


def numbers(package: str, enumeration: EnumDescriptorProto) -> dict[str, Any]:
    """Return an enumeration's names by number."""
    return {f"{package}.{enumeration.name} {value.number}": value.name for value in enumeration.value}


def routes() -> list[str]:
    """Return the REST routes of the Managed HSM, vaults and the resource manager, without parameter names."""
    for package in ("hsm_pool.partition.api.rest", "hsm_pool.partition.faces.rest"):  # its name in 961ec03
        with suppress(ModuleNotFoundError):
            server = importlib.import_module(f"{package}.server")
            resource_routes = importlib.import_module(f"{package}.resource_routes")
            break
    else:  # a release without REST
        return []
    services = mock.Mock()
    tables = {
        "HSM": [*server.all_routes(services), *resource_routes.ResourceRoutes(services).routes()],
        "vault": server.all_vault_routes(services),
    }
    for name in ("TestingRoutes", "FindingRoutes"):  # the /_mhsm/ routes, since 5530338
        if hasattr(server, name):
            tables["HSM"] += getattr(server, name)(services).routes()
    return [
        f"{host} {route.method} {re.sub('<[^>]*>', '*', route.path.replace('<scope+>', '**'))}"
        for host, table in tables.items()
        for route in table
    ]


def main() -> None:
    """Print the public API as JSON."""
    given = json.load(sys.stdin)
    names = given.get("names") or documented(given["page"], given["other_pages"])
    offered = {"python": python(names), "commands": commands(given["scripts"]), "protos": protos()}
    json.dump(offered | {"routes": routes()}, sys.stdout)


if __name__ == "__main__":
    main()
