"""The ``extended_region`` field of a seed."""

from contextlib import nullcontext
from unittest.mock import MagicMock, Mock

import pytest

from hsm_pool import seed
from hsm_pool.seed import applying
from tests.support.seed_files import load


@pytest.mark.parametrize("name", ["uksouth", "UK South"])
def test_a_display_name_is_accepted(tmp_path, name):
    assert load(tmp_path, f"extended_region: {name}").extended_region.name == "uksouth"


@pytest.mark.parametrize(
    "value", ["", "[uksouth]", "uk-south", "atlantis", "local", "../x", "{name: uksouth}"]
)
def test_an_invalid_name_is_reported_with_its_line(tmp_path, value):
    with pytest.raises(seed.InvalidSeed, match="line 2"):
        load(tmp_path, f"keys: {{}}\nextended_region: {value}")


@pytest.fixture
def steps(monkeypatch):
    """Replace everything that sends a request, and record the calls in order."""
    recorded = MagicMock()
    recorded.SeededDeployments().converge.side_effect = lambda content: ([], content)
    recorded.Regions().names = ()
    for name in ("Pool", "Regions", "SeededDeployments", "SeededPolicies", "region_pair", "_objects"):
        monkeypatch.setattr(applying, name, getattr(recorded, name))
    monkeypatch.setattr(applying.turns, "turn", lambda *_: nullcontext())
    return recorded


def test_the_region_is_added_after_the_objects(steps):
    seed.apply(Mock(), {"extended_region": "uksouth", "keys": {"a": "EC"}}, baseline="keep")
    names = [name for name, *_ in steps.mock_calls]
    assert names.index("_objects") < names.index("Regions().add")


def test_another_region_is_rejected_before_any_write(steps):
    steps.Regions().names = ("local", "northeurope")
    with pytest.raises(seed.InvalidSeed, match="already extended to northeurope"):
        seed.apply(Mock(), {"extended_region": "uksouth"})
    steps.Pool.assert_not_called()
