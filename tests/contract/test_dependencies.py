"""The declared dependencies, extras and dependency groups agree with the imports and the pinned versions."""

from __future__ import annotations

import importlib.metadata
import re
import sys
import tomllib

import pytest
from hatchling.builders.wheel import WheelBuilder
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

from tests.support.running_pool import ROOT
from tests.support.source_imports import imported_names

PACKAGES = ("hsm_pool", "fabric_controller", "security_domain")
NOT_INSTALLED_WITH_THE_PRODUCT = ("azure.identity", "azure.keyvault", "pkcs11", "pytest", "testcontainers")
"""Declared by the extras "pkcs11", "testing" and "testcontainers"."""
GROUPS = tomllib.loads((ROOT / "pyproject.toml").read_text())["dependency-groups"]
EXTRAS = {"pkcs11": "python-pkcs11", "testcontainers": "testcontainers", "testing": "azure-identity"}
"""The published extras, each with one of its packages."""


def imports():
    for path in (path for package in PACKAGES for path in (ROOT / package).rglob("*.py")):
        yield from imported_names(path)


def dependencies(directory="."):
    return tomllib.loads((ROOT / directory / "pyproject.toml").read_text())["project"]["dependencies"]


def declared_modules():
    """Return the dotted names of the modules that the declared distributions install."""
    return {
        ".".join(file.with_suffix("").parts).removesuffix(".__init__")
        for requirement in dependencies()
        for file in importlib.metadata.files(re.match(r"[\w-]+", requirement)[0])
        if file.suffix == ".py"
    }


@pytest.mark.slow
def test_every_import_is_declared():
    declared = declared_modules()
    undeclared = {
        name
        for name in imports()
        if name.partition(".")[0] not in {*sys.stdlib_module_names, *PACKAGES, "mhsm"}
        and not name.startswith(NOT_INSTALLED_WITH_THE_PRODUCT)
        and declared.isdisjoint({name, name.rpartition(".")[0]})
    }
    assert undeclared == set()


def test_the_controller_has_the_same_floors():
    """The tests install only the main package's lowest versions."""
    assert set(dependencies("fabric_controller")) <= set(dependencies())


def floor(package: str) -> Version:
    (requirement,) = (r for r in map(Requirement, dependencies()) if r.name == package)
    (lowest,) = (bound.version for bound in requirement.specifier if bound.operator == ">=")
    return Version(lowest)


def test_the_floors_are_not_older_than_the_generated_code():
    generated = "\n".join(path.read_text() for path in (ROOT / "proto/gen").rglob("*.py"))
    (protobuf,) = set(re.findall(r"Protobuf Python Version: (.+)", generated))
    (grpcio,) = re.findall(r"grpcio-tools==(\S+)", (ROOT / "requirements/protoc.txt").read_text())
    assert floor("protobuf") >= Version(protobuf)
    assert floor("grpcio") >= Version(grpcio)


def test_the_package_offers_exactly_the_extras_for_users():
    extras = WheelBuilder(str(ROOT)).metadata.core.optional_dependencies
    assert extras.keys() == EXTRAS.keys()
    for extra, package in EXTRAS.items():
        assert package in {Requirement(line).name for line in extras[extra]}


@pytest.mark.parametrize("group", GROUPS)
def test_the_pinned_versions_satisfy_the_group(group):
    file = ROOT / f"requirements/{group}.txt"
    if not file.exists():
        file = ROOT / "requirements/test.txt"
    pins = dict(re.findall(r"(?m)^([\w-]+)==(\S+)", file.read_text()))
    for requirement in map(Requirement, GROUPS[group]):
        assert pins[canonicalize_name(requirement.name)] in requirement.specifier, requirement
