"""The summary of compatibility findings."""

from types import SimpleNamespace

import pytest

from hsm_pool.client.azure.compat_summary import summary_lines
from hsm_pool.common.azure.compat_rules import AZURE_POLICY, VERSION_ORDER


@pytest.mark.parametrize(("rule", "shown"), [(AZURE_POLICY, 7), (VERSION_ORDER, 5)])
def test_only_policy_violations_are_listed_in_full(rule, shown):
    finding = SimpleNamespace(rule=rule.name, vault="kv1", message="wrote", azure="", remedy="", count=1)
    assert summary_lines([finding] * 7).count("  1x kv1: wrote") == shown


def test_a_wrong_audience_is_not_attributed_to_the_managed_hsm():
    """Resource Manager records it too, without a vault."""
    finding = SimpleNamespace(rule="token-audience", vault="", message="sent", azure="", remedy="", count=1)
    assert "  1x Access control: sent" in summary_lines([finding])
