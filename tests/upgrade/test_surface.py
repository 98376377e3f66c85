"""What the last release documented still works the same way: Python, commands, contract, errors."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.upgrade.released import CURRENT, LATEST, RELEASES, ROOT, WITH_POLICY, Program, Release
from tests.upgrade.surface import section, unlisted

pytestmark = pytest.mark.slow

SURFACE = str(Path(__file__).with_name("surface.py"))
REMOVED: set[str] = set()
"""What was removed or changed on purpose since the last release. The changelog has the public ones."""
Surfaces = tuple[dict[str, Any], dict[str, Any]]


@pytest.fixture(scope="module")
def surfaces(program_of: Callable[..., Program]) -> Surfaces:
    """The public API of the last release, and the same names in the current tree."""
    old = read_surface(program_of(LATEST, compiled=False))
    given = {"scripts": CURRENT.scripts, "names": list(old["python"])}
    return old, json.loads(CURRENT.python(SURFACE, given=json.dumps(given)))


def read_surface(released: Program) -> dict[str, Any]:
    page = next(released.tree.glob("docs/**/python.md")).read_text()
    other_pages = "\n".join(file.read_text() for file in sorted(released.tree.glob("docs/**/*.md")))
    given = {"scripts": released.scripts, "page": page, "other_pages": other_pages}
    return json.loads(released.python(SURFACE, given=json.dumps(given)))


def narrower(old: dict[str, Any], new: dict[str, Any]) -> Iterator[str]:
    """Yield each way in which an argument or option accepts less than before, or has changed meaning."""
    if new["required"] and not old["required"]:
        yield "is needed now"
    if old.get("position") not in (None, new.get("position")):
        yield "has another place"
    if "computed" not in (old["default"], new["default"]) and old["default"] != new["default"]:
        yield f"is {new['default']} if it is not given, and was {old['default']}"
    accepts_several = {("multiple", False, True), ("nargs", 1, -1)}
    for name in ("multiple", "nargs", "flag"):
        if old.get(name) != new.get(name) and (name, old.get(name), new.get(name)) not in accepts_several:
            yield f"has another {name}"
    if new.get("choices"):
        yield from (
            f"rejects {lost}" for lost in set(old["choices"] or ["other values"]) - set(new["choices"])
        )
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


def lost_python(old: dict[str, Any], new: dict[str, Any]) -> Iterator[str]:
    """Compare names, arguments with their positions and defaults, and the errors' attributes and bases."""
    assert len(old) > 150
    yield from (f"{path} is gone" for path in old if path not in new)
    for path in old.keys() & new.keys():
        yield from lost_arguments(path, old[path].get("arguments", {}), new[path].get("arguments", {}))
        if old[path].get("error") != new[path].get("error"):
            yield f"{path} says {new[path].get('error')}, and said {old[path].get('error')}"
        bases = set(old[path].get("bases", ())) - set(new[path].get("bases", ()))
        yield from (f"{path} is no {base} any more" for base in bases)


def lost_commands(old: dict[str, Any], new: dict[str, Any]) -> Iterator[str]:
    assert len(old) > 100
    yield from (f"{command} is gone" for command in old if command not in new)
    for command in old.keys() & new.keys():
        yield from lost_arguments(command, old[command], new[command])


def lost_protos(old: dict[str, Any], new: dict[str, Any]) -> Iterator[str]:
    """Compare every RPC, field (number, name and type) and enum value."""
    assert len(old) > 1000
    for name, facts in old.items():
        if new.get(name) != facts:
            yield f"{name} is {new.get(name, 'gone')}"


def test_only_the_listed_names_are_lost(surfaces: Surfaces) -> None:
    old, new = surfaces
    comparisons = {"python": lost_python, "commands": lost_commands, "protos": lost_protos}
    assert {loss for part, lost in comparisons.items() for loss in lost(old[part], new[part])} == REMOVED


def test_the_released_python_api_is_listed_as_public(surfaces: Surfaces) -> None:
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


@pytest.mark.full
@pytest.mark.sampled(count=5)
@pytest.mark.parametrize("writer", [*RELEASES[:-1], WITH_POLICY], ids=lambda release: release.commit)
def test_the_stored_messages_of_earlier_releases_remain(
    surfaces: Surfaces, program_of: Callable[..., Program], writer: Release
) -> None:
    """Stored messages embed those of other packages, so this compares all but those named as not stored."""
    not_stored = ("mhsm.ceremony.", "mhsm.security_domain.v1.RotateSharesRequest ")
    old = read_surface(program_of(writer, compiled=False))["protos"]
    lost = lost_protos(old, surfaces[1]["protos"])
    assert [loss for loss in lost if not loss.startswith(not_stored)] == []


def test_rest_routes_remain(surfaces: Surfaces) -> None:
    """Paths match in any letter case, and ``**`` matches several segments."""
    old, new = (set(map(str.lower, surface["routes"])) for surface in surfaces)
    assert len(old) > 150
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
