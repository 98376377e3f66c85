"""The console's pages and actions over HTTP, against an in-process pool."""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterator
from contextlib import closing

import click
import pytest
import requests

from fabric_controller.cli import cli as mhsm_fabric
from hsm_pool.cli.main import mhsm
from hsm_pool.client.errors import PoolClosed
from hsm_pool.console import monitor, objects
from hsm_pool.console.clients import Clients
from hsm_pool.errors import PermissionDenied
from hsm_pool.partition.services.compat import compatibility
from security_domain import container
from security_domain.officers import save_private_key
from tests.console import sample_data, served
from tests.console.sample_data import READER, VAULT
from tests.console.served import Visitor, commands_in, text_of
from tests.support.rest_client import RestClient, token_of
from tests.support.running_pool import SECONDS_MIN, until
from tests.support.vault_client import VaultClient

pytestmark = pytest.mark.usefixtures("no_hedging")

MARKUP = "<img src=x onerror=alert(1)>"
IN_VAULT = f"vault={VAULT}"


@pytest.fixture(scope="module", autouse=True)
def _wait_for_slow_partitions():
    """Keep the overview and the findings from leaving out a partition that responds a second late."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(monitor, "_CALL_SECONDS", SECONDS_MIN)
        patch.setattr(compatibility, "_REPORT_SECONDS", SECONDS_MIN)
        yield


@pytest.fixture(scope="module")
def pool(make_api_pool, officers):
    pool = make_api_pool(testing=True)
    pool.activate(officers, 2)
    sample_data.fill(pool)
    return pool


@pytest.fixture(scope="module")
def console(pool) -> Iterator[Visitor]:
    with served.in_thread(Clients(pool.directory)) as link:
        yield Visitor(link)


@pytest.fixture(scope="module")
def reader(pool) -> Iterator[Visitor]:
    with served.in_thread(Clients(pool.directory, READER)) as link:
        yield Visitor(link)


def parsed(line: str) -> dict:
    """Parse a command that a page shows with the real CLI, without running it, and return its parameters."""
    program, *words = shlex.split(line)
    command = {"mhsm": mhsm, "mhsm-fabric": mhsm_fabric}[program]
    while isinstance(command, click.Group):
        command = command.get_command(click.Context(command), words.pop(0))
    return command.make_context(program, words).params


def act(console: Visitor, path: str, **fields: str) -> requests.Response:
    """Run an action, and check that its equivalent command is a valid one."""
    response = console.act(path, **fields)
    for line in commands_in(response)[0].split(" && "):
        parsed(line)
    return response


def names(response: requests.Response) -> list[str]:
    return re.findall(r'<th scope="row"[^>]*>(?:<a [^>]*>)?([^<]+)', response.text)


def newest_version(console: Visitor, path: str) -> str:
    return names(console.get(path))[0]


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("/", "Partitions serving 3 of 3"),
        ("/keys", "legacy EC P-384 Disabled"),
        ("/keys?deleted=1", "retired"),
        ("/keys/storage-kek", "Expires soon"),
        ("/vaults", VAULT),
        (f"/vaults/{VAULT}", "db-password text/plain Enabled"),
        (f"/vaults/{VAULT}/secrets/web", "changes only through its certificate"),
        (f"/vaults/{VAULT}/keys/web", "EC P-256"),
        (f"/vaults/{VAULT}/certificates/web", "Alternative names pay.example.com"),
        (f"/vaults/{VAULT}/certificates?deleted=1", "No deleted certificates"),
        ("/roles?search=reader", "client/reader Managed HSM Crypto Auditor at /"),
        (f"/vaults/{VAULT}/roles", f"client/reader Key Vault Reader at /vaults/{VAULT}"),
        ("/requests?operation=KeyDelete&key=retired", "retired client/application OK"),
        ("/ceremonies", "The pool is active and unlocked"),
    ],
)
def test_a_page_shows_the_pool_and_valid_commands(console, path, expected):
    response = console.get(path)
    assert response.status_code == 200
    assert expected in text_of(response)
    for line in commands_in(response):
        parsed(line)


@pytest.mark.parametrize(
    ("path", "status"),
    [
        ("/nothing", 404),
        ("/keys/missing", 404),
        ("/keys/legacy?version=0", 404),
        ("/keys/a%20b", 400),
        ("/keys?page=%FF", 400),
        ("/requests?result=x", 400),
        ("/requests?caller=%C3%A9", 400),
        ("/requests/3/0", 400),
        ("/requests/0/999999999", 404),
        ("/actions/kill?partition=-1", 400),
        ("/actions/secret/delete?name=x", 400),
        ("/actions/ceremony/cancel?partition=0&attempt=z", 400),
    ],
)
def test_a_bad_address_gives_an_error_page(console, path, status):
    response = console.get(path)
    assert (response.status_code, "<nav" in response.text) == (status, True)


@pytest.mark.parametrize(
    ("noun", "vault", "fields", "rotation"),
    [
        ("key", "", {"type": "EC P-384"}, {"interval": "P90D"}),
        ("key", VAULT, {"type": "EC P-256"}, {"interval": "P90D"}),
        ("secret", VAULT, {"value": "first"}, {"value": "second"}),
        ("certificate", VAULT, {"dns_names": "a.example", "key_type": "P-256", "months": "3"}, {}),
    ],
)
def test_the_life_of_an_object(console, noun, vault, fields, rotation):
    name, listed = f"new-{noun}", objects.KINDS[noun].path(vault)
    path, target = f"{listed}/{name}", f"vault={vault}&name={name}"
    created = act(console, f"{noun}/create?vault={vault}", name=name, tags="a=b c\r\nd=", **fields)
    assert "Tags a=b c d=" in text_of(created)
    assert parsed(commands_in(created)[0])["tags"] == {"a": "b c", "d": ""}
    first = newest_version(console, path)
    assert names(act(console, f"{noun}/rotate?{target}", **rotation))[1:] == [first]

    disabled = act(console, f"{noun}/disable?{target}&version={first}", confirm="yes")
    assert "Older version Disabled" in text_of(disabled)
    assert "Current version Enabled" in console.text(path)
    assert "Older version Enabled" in text_of(act(console, f"{noun}/enable?{target}&version={first}"))

    assert console.post(f"/actions/{noun}/delete?{target}").status_code == 400
    assert name not in names(act(console, f"{noun}/delete?{target}", confirm="yes"))
    assert len(names(act(console, f"{noun}/recover?{target}"))) == 2
    act(console, f"{noun}/delete?{target}", confirm="yes")
    assert console.post(f"/actions/{noun}/purge?{target}", confirm="yes").status_code == 400
    assert name in names(console.get(f"{listed}?deleted=1"))
    assert name not in names(act(console, f"{noun}/purge?{target}", confirm=name))


def test_the_shown_command_has_the_same_effect_as_the_action(console, pool, tmp_path):
    fields = {"type": "AES 192", "expires": "2099-01-31", "tags": "it's=$(x)"}
    command = commands_in(console.act("key/create", name="by-console", **fields))[0]
    sample_data.run_shown(command.replace("by-console", "by-command"), pool, tmp_path)
    with pool.client() as client:
        first, second = (client.get_key(f"keys/{name}") for name in ("by-console", "by-command"))
    assert (
        (first.size_bits, dict(first.tags))
        == (second.size_bits, dict(second.tags))
        == (192, {"it's": "$(x)"})
    )
    assert first.attributes.expires == second.attributes.expires


@pytest.mark.parametrize(
    ("noun", "fields"),
    [
        ("key", {"type": "EC P-256", "interval": "P90D"}),
        ("secret", {"value": "x"}),
        ("certificate", {"subject": "CN=a", "key_type": "P-256", "months": "3"}),
    ],
)
def test_a_name_that_starts_with_a_hyphen_is_not_shown_as_an_option(console, noun, fields):
    name = f"--{noun}"
    shown = commands_in(console.act(f"{noun}/create?{IN_VAULT}", name=name, **fields))
    target = f"{IN_VAULT}&name={name}&version={newest_version(console, f'/vaults/{VAULT}/{noun}s/{name}')}"
    for verb in ("rotate", "disable", "enable", "delete", "recover", "delete", "purge"):
        shown.append(commands_in(console.act(f"{noun}/{verb}?{target}", confirm=name, **fields))[0])
    for line in " && ".join(shown).split(" && "):
        assert any(str(value).startswith(name) for value in parsed(line).values()), line


def test_a_validity_of_zero_months_is_rejected(console):
    fields = {"name": "zero", "subject": "CN=a", "key_type": "P-256", "months": "0"}
    response = console.post(f"/actions/certificate/create?{IN_VAULT}", **fields)
    assert "Validity must be a whole number from 1 to" in text_of(response)


def test_rotation_keeps_an_existing_policy(console, pool):
    with pool.client() as client:
        client.update_key_rotation_policy("keys/release-signing", time_after_create="P1Y")
    rotated = console.act("key/rotate?name=release-signing", interval="P30D")
    assert commands_in(rotated)[0] == "mhsm key rotate release-signing"
    assert "Rotation policy P1Y after creation" in text_of(rotated)


def test_a_rejected_form_keeps_its_input_except_the_secret(console):
    response = console.post(
        f"/actions/secret/create?{IN_VAULT}", name="kept", value="s3cr3t", tags="no-value"
    )
    assert (response.status_code, "Each tag must be NAME=VALUE." in text_of(response)) == (400, True)
    assert 'value="kept"' in response.text
    assert "s3cr3t" not in response.text


def test_search_and_paging_cover_all_pages(console, pool, monkeypatch):
    monkeypatch.setattr(objects, "PAGE_SIZE_MAX", 1)
    with pool.client() as client:
        expected = [key.name.split("/")[1] for key in client.list_keys()]
    found, path = [], "/keys"
    while path:
        response = console.get(path)
        found += names(response)
        path = "".join(re.findall(r'rel="next" href="(.*?)"', response.text))
    assert found == expected
    assert names(console.get("/keys?search=TEAM%3Dbuild")) == ["release-signing"]
    monkeypatch.setattr(objects, "SEARCH_PAGES_MAX", 1)
    assert "Keep searching" in console.text("/keys?search=storage")


def test_a_value_is_read_only_when_it_is_revealed(console):
    path = f"/vaults/{VAULT}/secrets/db-password"
    reads = f"/requests?operation=SecretGet&caller=client/application&key={VAULT}/secrets/db-password"
    older = names(console.get(path))[1]
    assert "hunter" not in console.get(path).text
    assert console.get(f"{path}/value?version={older}").status_code == 404
    assert names(console.get(reads)) == []
    assert "hunter1" in text_of(console.post(f"{path}/value?version={older}"))
    assert names(console.get(reads)) == ["SecretGet"]
    assert "hunter" not in console.get(path).text


def test_markup_stays_text(console):
    secret = console.act(
        f"secret/create?{IN_VAULT}",
        name="markup",
        value=MARKUP,
        content_type=MARKUP,
        tags=f"{MARKUP}={MARKUP}",
    )
    subject = {"subject": f'CN="{MARKUP}"', "key_type": "P-256", "months": "1"}
    for response in (
        secret,
        console.post(f"/vaults/{VAULT}/secrets/markup/value?version={names(secret)[0]}"),
        console.act(f"certificate/create?{IN_VAULT}", name="markup-subject", **subject),
        console.get(f"/vaults/{VAULT}/secrets"),
        console.get(f"/keys?search={MARKUP}"),
        console.get(f"/requests?key={MARKUP}"),
        console.get(f"/actions/role/assign?assignee={MARKUP}"),
    ):
        assert "<img src=x" not in response.text
        assert "&lt;img src" in response.text


@pytest.mark.parametrize(
    ("request_of", "operation", "action", "role", "scope"),
    [
        (
            lambda client: client.get_secret(f"vaults/{VAULT}/secrets/api-token"),
            "SecretGet",
            "vaults/secrets/getSecret/action",
            "Key Vault Secrets User",
            "/",
        ),
        (
            lambda client: client.sign("keys/release-signing", "ES256", bytes(32)),
            "KeySign",
            "managedHsm/keys/sign/action",
            "Managed HSM Crypto User",
            "/",
        ),
    ],
)
def test_the_suggested_assignment_allows_a_denied_request(
    console, pool, request_of, operation, action, role, scope
):
    with pool.client(READER) as client:
        with pytest.raises(PermissionDenied):
            request_of(client)
        listed = console.get(f"/requests?result=Denied&caller=client/{READER}&operation={operation}")
        assert f"needs {action.partition('/')[2]}" in text_of(listed)
        denial = console.get(re.search(r'href="(/requests/\d+/\d+)"', listed.text)[1])
        assert f"Missing permission Microsoft.KeyVault/{action}" in text_of(denial)
        suggested = {name: parsed(commands_in(denial)[0])[name] for name in ("role", "assignee", "scope")}
        assert suggested == {"role": role, "assignee": f"client/{READER}", "scope": scope}
        act(console, f"role/assign?role={role}", **suggested)
        request_of(client)
        roles = console.get(f"/vaults/{VAULT}/roles" if "Vault" in role else "/roles")
        remove = re.search(
            f'href="/actions/([^"]*)" aria-label="Remove {role} from client/{READER}', roles.text
        )
        act(console, remove[1].replace("&amp;", "&"), confirm="yes")
        with pytest.raises(PermissionDenied):
            request_of(client)


def test_alternative_explanations_say_where_each_applies(console, pool):
    with pool.client(READER) as client, pytest.raises(PermissionDenied):
        client.create_key("denied", key_type="EC")
    listed = console.get(f"/requests?operation=KeyCreate&caller=client/{READER}&result=Denied")
    text = console.text(re.search(r'href="(/requests/\d+/\d+)"', listed.text)[1])
    assert "for the Managed HSM: Missing permission Microsoft.KeyVault/managedHsm/keys/create" in text
    assert "for a vault: Missing permission Microsoft.KeyVault/vaults/keys/create" in text


def test_a_denied_rest_request_is_explained_at_its_vault(console, pool):
    caller = RestClient(pool, name="stranger")
    assert VaultClient(caller, VAULT)("GET", "/secrets/api-token").status == 403
    listed = console.get(f"/requests?result=Denied&caller=token/{caller.principal}")
    denial = console.get(re.search(r'href="(/requests/\d+/\d+)"', listed.text)[1])
    suggested = parsed(commands_in(denial)[0])
    assert (suggested["assignee"], suggested["scope"]) == (caller.principal, f"/vaults/{VAULT}")


def test_a_denial_by_an_access_policy_suggests_a_policy(console, pool):
    with pool.client("administrator") as administrator, pool.client() as client:
        administrator.create_vault("policies", uses_access_policies=True)
        administrator.update_vault("policies", access_policies={"client/application": ["secrets/list"]})
        with pytest.raises(PermissionDenied):
            client.get_secret("vaults/policies/secrets/s")
    listed = console.get("/requests?result=Denied&key=policies/secrets/s")
    denial = console.get(re.search(r'href="(/requests/\d+/\d+)"', listed.text)[1])
    assert parsed(commands_in(denial)[0])["permissions"] == ("secrets/list", "secrets/get")
    assert "client/application secrets/list" in console.text("/vaults/policies/roles")


def test_the_log_shows_a_change_once_and_is_not_filled_by_the_console(console, pool):
    act(console, "vault/create", name="logged")
    assert names(console.get("/requests")).count("SecretList") >= 1
    assert names(console.get("/requests?operation=KeyCreate&key=legacy")) == ["KeyCreate"]

    def idle_refresh_writes_nothing() -> bool:
        before = pool.status(0).audit_records
        assert "QueryRecords" not in names(console.get("/requests"))
        return pool.status(0).audit_records == before

    until(idle_refresh_writes_nothing, 10, "a refresh without an audit record")


def test_the_logs_can_be_verified(console):
    assert "Verification Not run" in console.text("/requests")
    act(console, "audit/verify")
    until(lambda: "Running" not in console.text("/requests"), 60, "the verification")
    assert "Verification Intact" in console.text("/requests")


def test_a_read_only_identity_can_change_nothing(reader, pool):
    assert "release-signing" in names(reader.get("/keys"))
    assert commands_in(reader.get("/keys")) == [f"mhsm key list --as {READER}"]
    assert "/actions/" not in reader.get("/").text
    secret, before = f"/vaults/{VAULT}/secrets/db-password", pool.records()
    version = newest_version(reader, secret)
    with pool.client("administrator") as administrator:
        assignment = next(administrator.list_role_assignments("/"))
    fields = {
        "name": "web",
        "type": "EC P-256",
        "value": "v",
        "interval": "P90D",
        "subject": "CN=x",
        "key_type": "P-256",
        "months": "1",
        "role": "Managed HSM Crypto User",
        "assignee": "client/reader",
        "scope": "/",
        "confirm": "web",
        "duration": "1d",
        "effect": "Status 429",
    }
    verbs = ("create", "rotate", "enable", "disable", "delete", "recover", "purge")
    for path in (
        *(f"{noun}/{verb}?{IN_VAULT}&name=web&version={version}" for noun in objects.KINDS for verb in verbs),
        *(f"key/{verb}?name=web&version={version}" for verb in verbs if verb != "rotate"),
        *(f"{verb}?partition=0" for verb in ("kill", "pause", "resume", "undrain")),
        *("key/rotate?name=legacy", "fail-over", "restart", "patch", "continue-work", "abandon-work"),
        *("vault/create", "role/assign", f"role/remove?name={assignment.name}&scope=/", "audit/verify"),
        *("ceremony/verify", "clock/advance", "fault/add", "fault/remove?id=1", "compat/clear"),
    ):
        assert reader.post(f"/actions/{path}", **fields).status_code == 403, path
    assert pool.records() == before
    revealed = reader.post(f"{secret}/value?version={version}")
    assert (revealed.status_code, "hunter" in revealed.text) == (403, False)
    assert "The role Key Vault Secrets User allows this" in text_of(revealed)


def test_a_forbidden_page_names_the_role_that_allows_it(reader):
    response = reader.get("/requests")
    assert response.status_code == 403
    assert commands_in(response) == [
        "mhsm role assignment create --role 'Managed HSM Administrator' --assignee client/reader --scope /"
    ]
    assert "open it by name" in reader.text("/vaults")
    assert "db-password" in names(reader.get(f"/vaults?{IN_VAULT}"))


def test_a_token_is_the_only_identity_and_is_read_again_when_it_changes(pool, tmp_path):
    file = tmp_path / "token"
    file.write_text(token_of(pool, "stranger")["access_token"])
    with served.in_thread(Clients(pool.directory, token_file=file)) as link:
        visitor = Visitor(link)
        assert {visitor.get(path).status_code for path in ("/keys", "/roles", "/actions/restart")} == {403}
        file.write_text(token_of(pool, "development")["access_token"])
        assert commands_in(visitor.get("/keys")) == [f"mhsm key list --token-file {file}"]


def test_a_ceremony_shows_who_is_missing_and_no_share(console, pool):
    assert console.post("/actions/ceremony/unlock").status_code == 400
    assert "0 of 2 shares" in text_of(act(console, "ceremony/verify"))
    with pool.client("administrator") as administrator:
        begun = administrator.get_ceremony(0)
        administrator.submit_share(0, begun.attempt_id, pool.submission(pool.officers[1], begun))
    page = console.get("/ceremonies")
    assert re.findall(r"(officer-\d) \S+ (Missing|Submitted)", text_of(page)) == [
        ("officer-1", "Missing"),
        ("officer-2", "Submitted"),
        ("officer-3", "Missing"),
    ]
    assert [line.split()[-1] for line in commands_in(page)[1:]] == ["officer-1.key", "officer-3.key"]
    assert not any(entry.share_jwe[-40:] in page.text for entry in container.parse(pool.file).officers)
    assert "is in progress" in text_of(console.post("/actions/ceremony/verify"))
    canceled = act(console, f"ceremony/cancel?partition=0&attempt={begun.attempt_id.hex()}", confirm="yes")
    assert "No ceremony is in progress" in text_of(canceled)


@pytest.mark.full
def test_an_activation_is_followed_to_its_end(make_api_pool, officers, tmp_path):
    pool, pem = make_api_pool(), sample_data.certificates_pem(officers)
    sample_data.write_keys(officers, tmp_path)
    with served.in_thread(Clients(pool.directory)) as link:
        console = Visitor(link)
        assert "The pool is not activated" in console.text("/keys")
        for text in (pem + save_private_key(officers[0].key).decode(), pem[:-200], pem * 2, "text"):
            rejected = console.post("/actions/ceremony/activate", certificates=text, required="2")
            assert (rejected.status_code, "BEGIN" in rejected.text) == (400, False)
        begun = console.act("ceremony/activate", certificates=pem.replace("\n", "\r\n"), required="2")
        for command in commands_in(begun)[1:]:
            sample_data.run_shown(command, pool, tmp_path)
        pool.await_states(["SERVING"] * 3)
        assert "The pool is active and unlocked" in console.text("/ceremonies")


def test_findings_are_shown_with_their_remedy_and_can_be_cleared(console, pool):
    with pool.client("administrator") as administrator:
        finding, *_ = administrator.compat_findings()
    page = console.text("/compatibility").lower()
    assert all(text.lower() in page for text in (finding.message, finding.azure, finding.remedy))
    assert "No findings" in text_of(act(console, "compat/clear", confirm="yes"))


def test_an_injected_fault_fails_a_request_and_shows_in_the_log(console, pool):
    added = act(console, "fault/add", effect="Status 500", count="1", operations="SecretGet", vault=VAULT)
    assert f"status 500 SecretGet {VAULT} 1 0 of 1" in text_of(added)
    path = f"/vaults/{VAULT}/secrets/api-token"
    console.post(f"{path}/value?version={newest_version(console, path)}")
    assert "1 of 1" in console.text("/controls")
    assert "Injected fault" in console.text("/requests?operation=SecretGet&result=Failed")
    with pool.client("administrator") as administrator:
        (fault,) = administrator.list_faults()
    assert "No faults" in text_of(act(console, f"fault/remove?id={fault.id}"))
    assert f"There is no fault {fault.id}." in text_of(act(console, f"fault/remove?id={fault.id}"))


def test_a_new_token_does_not_close_a_client_that_is_in_use(pool, tmp_path):
    file = tmp_path / "token"
    file.write_text(token_of(pool, "administrator")["access_token"])
    with closing(Clients(pool.directory, token_file=file)) as clients:
        in_use = clients.pool("application")
        os.utime(file, ns=(0, 0))
        assert clients.pool("application") is not in_use
        assert in_use.partition_status(0).incarnation == 1
    with pytest.raises(PoolClosed):
        in_use.partition_status(0)


def test_objects_expire_by_the_pools_clock(console):
    assert "Offset from real time 13d" in text_of(
        act(console, "clock/advance", duration="13d", confirm="yes")
    )
    assert "Current version Expired" in console.text("/keys/storage-kek")
