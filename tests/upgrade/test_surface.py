"""Everything that a release documented still works the same way: Python, commands, contract, errors."""

from __future__ import annotations

import functools
import json
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.selection import default_cases
from tests.upgrade.released import CURRENT, FIRST, LATEST, RELEASES, ROOT, WITH_POLICY, Program, Release
from tests.upgrade.surface import section, unlisted

pytestmark = pytest.mark.slow

SURFACE = str(Path(__file__).with_name("surface.py"))
PACKAGES = ("hsm_pool", "security_domain", "fabric_controller")
CORRECTED = {
    # Updating a contact cleared the fields that the command left out; they now keep their values.
    "--name of mhsm certificate contact add is None if it is not given, and was ''",
    "--phone of mhsm certificate contact add is None if it is not given, and was ''",
    # key_type was always required, but **fields hid that from the signature.
    "key_type of hsm_pool.client.pool.Pool.create_key is needed now",
    "key_type of hsm_pool.client.aio.AsyncPool.create_key is needed now",
    # The default is still N, except under the variant LMK, where the command used to fail.
    "--exportability of mhsm payment load-key is None if it is not given, and was 'N'",
    # The default is still partition 0, except while it is out of service, when these used to fail.
    "partition of hsm_pool.client.backups.take is None if it is not given, and was 0",
    "--partition of mhsm backup create is None if it is not given, and was 0",
    *(
        f"--partition of mhsm security-domain {command} is None if it is not given, and was 0"
        for command in (
            "download",
            "init-recovery",
            "verify",
            "rotate-shares",
            "new-generation",
            "rotate-kek",
            "fetch-file",
        )
    ),
}
"""Intended differences: each corrects a wrong result, and all old invocations are still accepted."""
IMPORTING = """
import importlib, json, sys, warnings
found = {}
for name in json.load(sys.stdin):
    package, _, last = name.rpartition(".")
    with warnings.catch_warnings(record=True) as said:
        warnings.simplefilter("always")
        try:
            module = importlib.import_module(name)
        except ImportError as error:
            found[name] = str(error)
            continue
    warned = any(w.category is DeprecationWarning and str(w.message).startswith(f"{name} is ") for w in said)
    same = sys.modules[module.__name__] is module is getattr(importlib.import_module(package), last)
    found[name] = "" if same and warned == (module.__name__ != name) else f"{module}, warned: {warned}"
print(json.dumps(found))
"""


@pytest.fixture(
    params=default_cases((*RELEASES, WITH_POLICY), LATEST),
    ids=lambda release: release.commit,
)
def release(request: pytest.FixtureRequest) -> Release:
    return request.param


@pytest.fixture
def surfaces(release: Release, program_of: Callable[..., Program]) -> tuple[dict[str, Any], dict[str, Any]]:
    return read_surfaces(release, program_of)


@functools.cache
def read_surfaces(
    release: Release, program_of: Callable[..., Program]
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the public API of the release, and the same names in the current tree."""
    released = program_of(release, compiled=False)
    page = next(released.tree.glob("docs/**/python.md")).read_text()
    other_pages = "\n".join(file.read_text() for file in sorted(released.tree.glob("docs/**/*.md")))
    given = {"scripts": released.scripts, "page": page, "other_pages": other_pages}
    old = json.loads(released.python(SURFACE, given=json.dumps(given)))
    names = list(old["python"])
    new = json.loads(CURRENT.python(SURFACE, given=json.dumps({"scripts": CURRENT.scripts, "names": names})))
    return old, new


def narrower(old: dict[str, Any], new: dict[str, Any]) -> Iterator[str]:
    """Yield each way in which an argument or option accepts less than before, or has changed meaning."""
    if new["required"] and not old["required"]:
        yield "is needed now"
    if old.get("position") not in (None, new.get("position")):
        yield "has another place"
    if "computed" not in (old["default"], new["default"]) and old["default"] != new["default"]:
        yield f"is {new['default']} if it is not given, and was {old['default']}"
    for name in ("multiple", "nargs", "flag"):
        if old.get(name) != new.get(name):
            yield f"has another {name}"
    if new.get("choices") and not set(old["choices"] or ["anything"]) <= set(new["choices"]):
        yield f"takes {new['choices']} only"
    for name, sign in (("min", 1), ("max", -1)):
        bound = new.get(name)
        if bound is not None and (old[name] is None or sign * bound > sign * old[name]):
            yield f"is bound to {bound}"


def lost_arguments(what: str, old: dict[str, Any], new: dict[str, Any]) -> Iterator[str]:
    """Yield the arguments or options that were removed, narrowed, or added as required."""
    for name, facts in old.items():
        if name not in new:
            yield f"{what} has no {name} any more"
        else:
            yield from (f"{name} of {what} {way}" for way in narrower(facts, new[name]))
    yield from (f"{what} needs {name} now" for name in new.keys() - old.keys() if new[name]["required"])


def test_the_documented_python_api_is_backward_compatible(
    surfaces: tuple[dict[str, Any], dict[str, Any]],
) -> None:
    """Compares names, arguments with their positions and defaults, and the errors' attributes and bases."""
    old, new = (surface["python"] for surface in surfaces)
    assert len(old) > 150
    lost = [f"{path} is gone" for path in old if path not in new]
    for path in old.keys() & new.keys():
        lost += lost_arguments(path, old[path].get("arguments", {}), new[path].get("arguments", {}))
        if old[path].get("error") != new[path].get("error"):
            lost.append(f"{path} says {new[path].get('error')}, and said {old[path].get('error')}")
        bases = set(old[path].get("bases", ())) - set(new[path].get("bases", ()))
        lost += [f"{path} is no {base} any more" for base in bases]
    assert set(lost) - CORRECTED == set()


def test_the_released_python_api_is_listed_as_public(surfaces: tuple[dict[str, Any], dict[str, Any]]) -> None:
    page = next(ROOT.glob("docs/**/public-api.md")).read_text()
    assert unlisted(set(surfaces[0]["python"]), page) == set()


def test_the_released_pytest_options_are_listed_as_public(program_of: Callable[..., Program]) -> None:
    """test_public_api.py compares the current list with the plugin."""
    old, new = (
        set(re.findall("`(.+?)`", section(next(tree.glob("docs/**/public-api.md")).read_text(), "pytest")))
        for tree in (program_of(LATEST, compiled=False).tree, ROOT)
    )
    assert "--mhsm-reuse" in old
    assert old <= new


def test_modules_can_be_imported_by_their_former_names(program_of: Callable[..., Program]) -> None:
    """Each is an alias of the current module, so classes are identical; a renamed one gives a warning."""
    released = program_of(FIRST, compiled=False)
    files = [file for name in PACKAGES for file in released.tree.glob(f"{name}/**/[!_]*.py")]
    names = [".".join(file.relative_to(released.tree).with_suffix("").parts) for file in sorted(files)]
    found = json.loads(CURRENT.python("-c", IMPORTING, given=json.dumps(names)))
    assert len(found) > 200
    assert {name: why for name, why in found.items() if why} == {}


def test_commands_and_options_are_backward_compatible(
    surfaces: tuple[dict[str, Any], dict[str, Any]],
) -> None:
    old, new = (surface["commands"] for surface in surfaces)
    assert len(old) > 100
    lost = [f"{command} is gone" for command in old if command not in new]
    for command in old.keys() & new.keys():
        lost += lost_arguments(command, old[command], new[command])
    assert set(lost) - CORRECTED == set()


def test_the_contract_only_grows(surfaces: tuple[dict[str, Any], dict[str, Any]]) -> None:
    """Every RPC, field (number, name and type) and enum value remains, including in stored messages."""
    old, new = (surface["protos"] for surface in surfaces)
    assert len(old) > 1000
    assert {name: (facts, new.get(name)) for name, facts in old.items() if new.get(name) != facts} == {}


def test_rest_routes_remain(surfaces: tuple[dict[str, Any], dict[str, Any]], release: Release) -> None:
    """Paths match in any letter case, and ``**`` matches several segments."""
    old, new = (set(map(str.lower, surface["routes"])) for surface in surfaces)
    assert len(old) > 150 or not release.has_vaults
    wide = [route.split("**") for route in new if "**" in route]
    missing = old - new
    assert {
        one for one in missing if not any(one.startswith(a) and one.endswith(b) for a, b in wide)
    } == set()


def test_pytest_finds_the_released_fixtures(tmp_path: Path) -> None:
    """The classes behind them are part of the documented Python. Unknown options are errors."""
    per_test = ["managed_hsm_chaos", "key_vault", "clean_managed_hsm"]
    per_test += ["mhsm_seed", "mhsm_clock", "mhsm_faults", "mhsm_calls", "key_vault_events"]
    (tmp_path / "test_suite.py").write_text(f"def test(managed_hsm, {', '.join(per_test)}): pass")
    settings = (
        "[pytest]\nmhsm_strict = true\nmhsm_strict_except = vault-key-types\nmhsm_seed_files = seed.yaml\n"
    )
    (tmp_path / "pytest.ini").write_text(settings)
    options = ("--strict-config", "--mhsm-strict", "--mhsm-strict-except=vault-key-types")
    plan = CURRENT.python(
        "-m",
        "pytest",
        "--setup-plan",
        "--assert=plain",
        "-p",
        "no:cacheprovider",
        *options,
        directory=tmp_path,
    )
    assert "SETUP    S managed_hsm " in plan
    assert [name for name in per_test if f"SETUP    F {name} " not in plan] == []
