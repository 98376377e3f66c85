"""The tables in docs/reference/built-in-roles.md match the code."""

from __future__ import annotations

import re

from hsm_pool.partition.core.access.roles import BUILT_IN_ROLES, DataAction
from hsm_pool.partition.core.access.vault_access import VAULT_ROLES
from tests.support.operation_tables import DATA_ACTIONS
from tests.support.running_pool import ROOT

SHORT = ("A", "CO", "CU", "PA", "CA", "SE", "SR", "BU", "RU", "EA")
"""What the page calls the built-in roles, in their order."""


def methods(action: DataAction) -> str:
    """Return the methods that need an action, with a star if it is needed at pool scope."""
    return ", ".join(
        method.rpartition("/")[2] + ("" if rule.scoped else "*")
        for method, rule in DATA_ACTIONS.items()
        if action in rule.actions
    )


def tables() -> dict[str, list[str]]:
    """Return the rows that the page must have, by the name of their table."""
    roles = list(zip(SHORT, BUILT_IN_ROLES.values(), strict=True))
    holders = {
        action: " ".join(short for short, role in roles if action in role.data_actions)
        for action in DataAction
    }
    return {
        "roles": [f"| {short} | {role.role_name} | {role.role_definition_id} |" for short, role in roles],
        "actions": [
            f"| {action.value} | {holders[action]} | {methods(action)} |".replace("|  |", "| |")
            for action in DataAction
        ],
    }


def test_documented_vault_roles_match_the_code() -> None:
    rows = ["| role | GUID | allows |", "|---|---|---|"]
    rows += [
        f"| {role.role_name} | {role.role_definition_id} | {allows[0].lower()}{allows[1:-1]} |"
        for role in VAULT_ROLES.values()
        # The stored descriptions cannot change, so the page rewords one of them.
        if (allows := role.description.replace("what is said of", "the metadata of"))
    ]
    page = (ROOT / "docs/reference/built-in-roles.md").read_text()
    found = re.search("<!-- vault-roles -->\n(.*?)<!-- /vault-roles -->", page, re.DOTALL)
    assert found
    assert found[1].splitlines() == rows, "it should be:\n" + "\n".join(rows)


def test_documented_role_tables_match_the_code() -> None:
    page = (ROOT / "docs/reference/built-in-roles.md").read_text()
    for name, rows in tables().items():
        found = re.search(f"<!-- {name} -->\n(.*?)<!-- /{name} -->", page, re.DOTALL)
        assert found
        assert found[1].splitlines()[2:] == rows, f"{name} should be:\n" + "\n".join(rows)
