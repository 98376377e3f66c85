"""The URI and User-Agent in an audit record are bounded and hold no credentials."""

import pytest

from hsm_pool.common.audit import run_tags
from hsm_pool.partition.api.rest.audit_fields import http_fields
from hsm_pool.partition.audit.record import CheckedAccess, Operation, RoleChange


@pytest.mark.parametrize(
    ("target", "recorded"),
    [
        ("/secrets/db/?api-version=7.4", "/secrets/db/?api-version=7.4"),
        ("/keys?sig=hunter2&API-Version=7.4&$skiptoken=hunter2", "/keys?api-version=7.4"),
        ("/keys?api-version=hunter2", "/keys"),
        ("/secrets/password%3Dhunter2", "/secrets/*"),
        ("/secrets/AccountKey=hunter/2", "/secrets/*"),
        ("/secrets/" + "a" * 128, "/secrets/*"),
    ],
)
def test_uri(target, recorded):
    assert http_fields("kv1.vault.azure.net", target, "").uri == "https://kv1.vault.azure.net" + recorded


def test_an_invalid_host_and_control_characters_are_omitted():
    assert http_fields("user:hunter2@host", "/", "app/1 \x1b\xe9") == ("https://*/", "app/1 **")


@pytest.mark.parametrize(
    "credential",
    [
        *("sv=1&sig=hunter2", "sig%3Dhunter2", "(AccountName=a;AccountKey=hunter2)", "client_secret=hunter2"),
        *("Password=hunter2 hunter2", "Bearer hunter2", "basic hunter2", "x-api-key: hunter2"),
        *(
            '{"secret" : "hunter2"}',
            "https://user:hunter2@host",
            "eyJhunter2.b.c",
            "abc8Q~hunter2",
            "hunter2" * 5,
        ),
    ],
)
def test_credentials_in_the_user_agent_are_omitted_but_run_tags_are_not(credential):
    tag = "mhsm-run/0123456789ab"
    assert http_fields("h", "/", f"app/1 {credential} {tag}").user_agent == f"app/1 * {tag}"


@pytest.mark.parametrize(
    "user_agent",
    [
        "azsdk-python-keyvault-administration/4.6.0 (Linux-5.15.1-microsoft-standard-WSL2-x86_64)",
        "Terraform/1.9.0 (+https://www.terraform.io) pid-222c6c49-1b0a-5959-a213-6608f9eb8820",
        "azsdk-net-Security.KeyVault.Keys/4.7.0 (.NET 8.0.1; Linux #22~20.04.1 Jan 9 10:11:12 UTC 2023)",
    ],
)
def test_ordinary_user_agents_are_unchanged(user_agent):
    assert http_fields("h", "/", user_agent).user_agent == user_agent


def test_scopes_and_actions_from_a_resource_id_hold_no_parameters():
    scope = "/subscriptions/s/resourceGroups/g/providers/a/sig=hunter2/b"
    operation = Operation("CreateRoleAssignment", "token/a", role=RoleChange(scope=scope))
    operation.management_action = "a/AccountKey=hunter2/delete"
    operation.checked = CheckedAccess(("action",), (scope,))
    assert b"hunter2" not in operation.record()


def test_long_values_keep_their_ends():
    fields = http_fields("h", "/a" * 4000 + "?api-version=7.4", "a " * 4000 + " mhsm-run/0123456789ab")
    assert list(map(len, fields)) == [512, 512]
    assert fields.uri.endswith("?api-version=7.4")
    assert run_tags.parse(fields.user_agent) == "0123456789ab"
