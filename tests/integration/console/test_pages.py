"""The console's pages and actions over HTTP, against an in-process pool."""

from __future__ import annotations

import html
import json
import os
import re
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime
from unittest.mock import Mock

import pytest
import requests
from click.testing import CliRunner
from cryptography.hazmat.primitives.serialization import load_der_public_key, load_pem_public_key

from hsm_pool import seed
from hsm_pool.cli.main import mhsm
from hsm_pool.client.connection import NoConnection, PoolStarting
from hsm_pool.client.errors import PoolClosed
from hsm_pool.client.pool import Pool
from hsm_pool.console import monitor, objects
from hsm_pool.console.clients import Clients
from hsm_pool.console.pages import ceremonies
from hsm_pool.console.visit import Visit
from hsm_pool.errors import InternalError, KeyNotFound, Overloaded, PermissionDenied
from hsm_pool.partition.services.compat import compatibility
from mhsm.compat.v1.compat_pb2 import ListFindingsResponse
from security_domain import container
from security_domain.fingerprints import words
from security_domain.officers import certificate_pem, save_private_key
from tests.integration.console import sample_data, served
from tests.integration.console.sample_data import NOBODY, READER, VAULT
from tests.integration.console.served import Visitor, commands_in, inputs_of, parsed, text_of
from tests.support.rest_client import RestClient, token_of
from tests.support.running_pool import SECONDS_MIN, make_officers, until
from tests.support.vault_client import VaultClient, body_of

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_hedging")]

MARKUP = "<img src=x onerror=alert(1)>"
OVERRIDE = "a\u202egnp.exe"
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


@pytest.fixture
def own_pool(make_api_pool, officers):
    """A pool for a test that moves the clock or resets."""
    pool = make_api_pool(testing=True)
    pool.activate(officers, 2)
    sample_data.fill(pool)
    yield pool
    pool.down()


@pytest.fixture(scope="module")
def reader(pool) -> Iterator[Visitor]:
    with served.in_thread(Clients(pool.directory, READER)) as link:
        yield Visitor(link)


def act(console: Visitor, path: str, **fields: str) -> requests.Response:
    """Run an action, and check that its equivalent command is a valid one."""
    response = console.act(path, **fields)
    for line in commands_in(response)[0].split(" && "):
        parsed(line)
    return response


def links(response: requests.Response, prefix: str) -> list[str]:
    return [
        html.unescape(link) for link in re.findall(f'href="({prefix}[^"]*)"', response.text) if "=" in link
    ]


def newest_request(console: Visitor, query: str) -> requests.Response:
    return console.get(re.search(r'href="(/requests/\d+/\d+)"', console.get(f"/requests?{query}").text)[1])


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
        (f"/vaults/{VAULT}/keys/web", "This key changes only through its certificate"),
        (f"/vaults/{VAULT}/certificates/web", "Alternative names pay.example.com"),
        (f"/vaults/{VAULT}/certificates?deleted=1", "No deleted certificates"),
        ("/roles?search=reader", "client/reader Managed HSM Crypto Auditor at /"),
        (f"/vaults/{VAULT}/roles", f"client/reader Key Vault Reader at /vaults/{VAULT}"),
        ("/requests?operation=KeyDelete&key=retired", "retired client/application client certificate OK"),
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
    sample_data.run_shown(command.replace("by-console", "by-command"), tmp_path)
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
    assert commands_in(rotated)[0] == f"mhsm key rotate release-signing --data-dir {pool.directory}"
    assert "Rotation policy P1Y after creation" in text_of(rotated)


@pytest.mark.parametrize(
    ("path", "fields"),
    [
        (
            f"secret/create?{IN_VAULT}",
            {
                "name": "a_b",
                "value": f"\n s3cr3t\u202e</textarea>{MARKUP}\n",
                "content_type": 'a"b',
                "not_before": "2030-01-01",
                "expires": "2040-01-31",
                "tags": "a=b\nc=d",
            },
        ),
        ("key/create", {"name": "kept", "type": "AES 192", "expires": "", "tags": "no-value"}),
        ("key/purge?name=retired", {"confirm": "retire"}),
        ("vault/create", {"name": "a"}),
        ("role/assign", {"role": "Managed HSM Crypto User", "assignee": "nobody", "scope": "/keys/a"}),
        ("clock/advance", {"duration": "soon", "confirm": "yes"}),
    ],
)
def test_a_rejected_form_keeps_its_input(console, path, fields):
    response = console.post(f"/actions/{path}", **fields)
    assert (response.status_code, response.history, inputs_of(response)) == (400, [], fields)
    assert response.headers["Cache-Control"] == "no-store"
    assert response.text.count("s3cr3t") == ("value" in fields)
    assert "s3cr3t" not in console.get(f"/actions/{path}").text


def test_a_form_keeps_its_input_when_the_pool_stops(console, monkeypatch):
    """This form cannot be built without the pool."""

    def stopped(_):
        raise NoConnection("the pool is not running")

    path = f"/actions/secret/rotate?{IN_VAULT}&name=api-token"
    assert console.csrf_token
    fields = {**inputs_of(console.get(path)), "value": "typed"}
    monkeypatch.setattr("hsm_pool.console.clients.load_running", stopped)
    response = console.post(path, **fields)
    assert (response.status_code, inputs_of(response)) == (503, fields)


def test_a_rejected_activation_keeps_the_certificates_but_no_private_key(console, officers):
    pem, key = sample_data.certificates_pem(officers), save_private_key(officers[0].key).decode()
    response = console.post("/actions/ceremony/activate", certificates=key + pem, required="3")
    assert inputs_of(response) == {"certificates": pem.strip(), "required": "3"}
    assert key.splitlines()[5] not in response.text


def test_a_rejected_filter_or_vault_name_is_kept(console, reader):
    assert inputs_of(console.get("/requests?caller=é&key=k")).items() >= {("caller", "é"), ("key", "k")}
    assert inputs_of(reader.get("/vaults?vault=a_b")) == {"vault": "a_b"}


def test_control_characters_are_shown_as_escapes(console, pool):
    with pool.client() as client:
        name = f"vaults/{VAULT}/secrets/override"
        stored = client.set_secret(name, OVERRIDE, content_type=OVERRIDE, tags={OVERRIDE: OVERRIDE})
    target = f"{IN_VAULT}&name=override&version={stored.name.rpartition('/')[2]}"
    for response in (
        console.get(f"/{name}"),
        console.get(f"/vaults/{VAULT}/secrets"),
        console.get(f"/actions/secret/edit?{target}"),
        console.get(f"/actions/secret/rotate?{target}"),
        console.get(f"/keys?search={OVERRIDE}"),
        console.get(f"/requests?key={OVERRIDE}"),
        console.get(f"/actions/role/assign?assignee={OVERRIDE}"),
    ):
        assert ("\u202e" in response.text, r"a\u202egnp.exe" in response.text) == (False, True), response.url
    assert r"Value Hide value a\u202egnp.exe" in text_of(console.post(f"/{name}/value?{target}"))


@pytest.mark.parametrize("verb", ["rotate", "edit"])
def test_an_unchanged_form_keeps_a_secrets_attributes_exactly(console, pool, verb):
    name, tags = f"vaults/{VAULT}/secrets/exact-{verb}", {"file": OVERRIDE, "a=b": "two\nlines ", "c": r"\n"}
    dates = {
        "not_before": datetime(2020, 1, 1, tzinfo=UTC),
        "expires": datetime(2040, 1, 31, 12, 30, tzinfo=UTC),
    }
    with pool.client() as client:
        first = client.set_secret(name, "x", content_type=OVERRIDE, tags=tags, **dates)
        path = f"secret/{verb}?{IN_VAULT}&name=exact-{verb}&version={first.name.rpartition('/')[2]}"
        console.act(path, **{**inputs_of(console.get(f"/actions/{path}")), "value": "y"})
        newest = client.get_secret(name).secret
    assert (newest.name == first.name, newest.content_type) == (verb == "edit", OVERRIDE)
    assert dict(newest.tags) == tags
    assert {each: objects.time_of(newest.attributes, each) for each in dates} == dates


def test_a_renewed_certificate_keeps_its_tags(console):
    fields = {"name": "tagged", "subject": "CN=a", "key_type": "P-256", "months": "1", "tags": "a=b"}
    console.act(f"certificate/create?{IN_VAULT}", **fields)
    path = f"certificate/rotate?{IN_VAULT}&name=tagged"
    renewed = act(console, path, **inputs_of(console.get(f"/actions/{path}")))
    assert (len(names(renewed)), "Tags a=b" in text_of(renewed)) == (2, True)


@pytest.mark.parametrize(
    ("noun", "fields", "edited", "cleared"),
    [
        (
            "key",
            {"not_before": "2020-02-03", "expires": "2041-04-05"},
            "Valid from 2020-02-03 00:00 UTC Expires 2041-04-05 00:00 UTC Tags",
            "UTC Expires Never Tags None",
        ),
        (
            "secret",
            {"content_type": "a/b", "expires": "2041-04-05"},
            "a/b .* Expires 2041-04-05",
            "type None",
        ),
        ("certificate", {}, "", ""),
    ],
)
def test_attributes_are_edited_and_removed(console, pool, noun, fields, edited, cleared):
    name, page = f"edited-{noun}", f"/vaults/{VAULT}/{noun}s/edited-{noun}"
    created = {"type": "EC P-256", "value": "v", "subject": "CN=a", "key_type": "P-256", "months": "1"}
    version = names(console.act(f"{noun}/create?{IN_VAULT}", name=name, tags="old=1", **created))[0]
    path = f"{noun}/edit?{IN_VAULT}&name={name}&version={version}"
    assert re.search(f"{edited}.* new=2 Identifiers", text_of(act(console, path, tags="new=2", **fields)))
    kept = {}
    if noun == "secret":  # its dates cannot be removed
        assert "Expires is required" in text_of(console.post(f"/actions/{path}"))
        kept = {"expires": "2041-04-05"}
    response = act(console, path, **kept)
    assert (cleared in text_of(response), "Tags None" in text_of(response)) == (True, True)

    console.act(path, tags="new=2", **fields)
    arguments = shlex.split(commands_in(response)[0])[1:]
    assert CliRunner().invoke(mhsm, arguments).exit_code == 0
    assert (cleared in console.text(page), "Tags None" in console.text(page)) == (True, True)


def test_public_keys_and_certificates_can_be_downloaded(console, pool):
    def downloads(path: str) -> list[requests.Response]:
        links = re.findall(r'href="([^"]*/download[^"]*)"', console.get(path).text)
        return [console.get(html.unescape(link)) for link in links]

    with pool.client() as client:
        key = client.get_key("keys/legacy").public_key_der
        der = client.get_certificate(f"vaults/{VAULT}/certificates/web").certificate_der
    (public,) = downloads("/keys/legacy")
    assert load_pem_public_key(public.content) == load_der_public_key(key)
    assert public.headers["Content-Disposition"] == 'attachment; filename="legacy.pub.pem"'
    contents = [each.content for each in downloads(f"/vaults/{VAULT}/certificates/web")]
    assert contents == [certificate_pem(der), der]
    assert downloads("/keys/storage-kek") == downloads(f"/vaults/{VAULT}/secrets/web") == []
    for path in ("/keys/storage-kek/download", f"/vaults/{VAULT}/certificates/web/download?format=pfx"):
        assert console.get(path).status_code == 400


def test_the_identifier_is_the_one_that_the_rest_api_returns(console, pool):
    found = body_of(VaultClient(RestClient(pool, name="development"), VAULT)("GET", "/secrets/api-token"))
    assert f"Identifier for mhsm env {found['id']} Copy" in console.text(f"/vaults/{VAULT}/secrets/api-token")
    for path in ("/vaults", f"/vaults/{VAULT}/keys"):
        assert f" {found['id'].partition('/secrets')[0]} Copy" in console.text(path)


def test_principals_are_shown_and_accepted_by_name(console, pool, tmp_path):
    declared, file = "11111111-2222-3333-4444-555555555555", tmp_path / "seed.yaml"
    file.write_text(f"principals: {{app: {{}}, ops: {{id: {declared}}}}}")
    ids = seed.apply(pool.connection, seed.load(file), baseline="keep").principals
    path, fields = f"role/assign?{IN_VAULT}", {"role": "Key Vault Reader", "scope": f"/vaults/{VAULT}"}
    assert inputs_of(console.get(f"/actions/{path}"))["role"] == ""
    assert "Role is required" in text_of(console.post(f"/actions/{path}", assignee="app", scope="/"))
    assert "No principal is named ap:" in text_of(console.post(f"/actions/{path}", assignee="ap", **fields))
    for name in ("app", "ops"):
        assigned = console.act(path, assignee=name, **fields)
        assert parsed(commands_in(assigned)[0])["assignee"] == ids[name]
        assert f"{name} {ids[name]} Copy Key Vault Reader" in text_of(assigned)
    assert names(console.get(f"/vaults/{VAULT}/roles?search=ops")) == ["ops"]
    assert VaultClient(RestClient(pool, name="app"), VAULT)("GET", "/secrets").status == 200
    assert " app bearer token OK" in console.text("/requests?caller=app")


def test_the_consoles_reads_are_hidden_but_not_those_of_a_program_with_its_identity(console, pool):
    name = f"vaults/{VAULT}/secrets/watched"
    with pool.client() as client:
        version = client.set_secret(name, "v").name.rpartition("/")[2]
        console.post(f"/{name}/value?version={version}")
        console.get("/vaults")
        list(client.list_secret_versions(name))
    listed = f"/requests?key={VAULT}/secrets/watched"
    assert sorted(names(console.get(listed))) == ["SecretGet", "SecretListVersions", "SecretSet"]
    assert len(names(console.get(f"{listed}&operation=SecretListVersions"))) == 2


def test_search_and_paging_cover_all_pages(console, pool, monkeypatch):
    monkeypatch.setattr(objects, "PAGE_SIZE_MAX", 1)
    monkeypatch.setattr(objects, "ITEMS_SHOWN", 2)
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
    assert "Older version" in console.text(f"{path}/value?version={older}")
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
    ("request_of", "scope"),
    [
        (
            lambda client: client.get_secret(f"vaults/{VAULT}/secrets/api-token"),
            f"/vaults/{VAULT}/secrets/api-token",
        ),
        (
            lambda client: client.set_secret(f"vaults/{VAULT}/secrets/own", "v"),
            f"/vaults/{VAULT}/secrets/own",
        ),
        (lambda client: client.get_key(f"vaults/{VAULT}/keys/web"), f"/vaults/{VAULT}/keys/web"),
        (
            lambda client: client.get_certificate(f"vaults/{VAULT}/certificates/web"),
            f"/vaults/{VAULT}/certificates/web",
        ),
        (lambda client: list(client.list_secrets(VAULT)), f"/vaults/{VAULT}"),
        (lambda client: list(client.list_keys(vault=VAULT)), f"/vaults/{VAULT}"),
        (lambda client: client.sign("keys/release-signing", "ES256", bytes(32)), "/keys/release-signing"),
        (lambda client: client.create_key("own", key_type="EC", curve="P-256"), "/keys/own"),
        (lambda client: list(client.list_keys()), "/"),
    ],
)
def test_the_suggested_role_is_granted_only_where_it_was_needed(console, pool, request_of, scope):
    with pool.client(NOBODY) as client:
        with pytest.raises(PermissionDenied):
            request_of(client)
        denial = newest_request(console, f"result=Denied&caller={NOBODY}")
        (link,) = links(denial, "/actions/role/assign")
        fields = inputs_of(console.get(link))
        assert (fields["assignee"], fields["scope"]) == (f"client/{NOBODY}", scope)
        assert parsed(commands_in(denial)[0]).items() >= fields.items()
        (remove,) = links(act(console, link.removeprefix("/actions/"), **fields), "/actions/role/remove")
        request_of(client)
        act(console, remove.removeprefix("/actions/"), confirm="yes")
        with pytest.raises(PermissionDenied):
            request_of(client)


def test_a_denial_without_a_target_asks_for_the_scope(console, pool):
    with pool.client(NOBODY) as client, pytest.raises(PermissionDenied):
        client.get_key("not a name")
    denial = newest_request(console, f"result=Denied&caller={NOBODY}")
    assert "for the Managed HSM: Missing permission Microsoft.KeyVault/managedHsm/keys/read" in text_of(
        denial
    )
    assert "for a vault: Missing permission Microsoft.KeyVault/vaults/keys/read" in text_of(denial)
    assert [inputs_of(console.get(link))["scope"] for link in links(denial, "/actions/role/assign")] == [
        "",
        "",
    ]
    assert denial.text.count("<var>SCOPE</var>") == 2


@pytest.mark.parametrize("scope", ["/", f"/vaults/{VAULT}"])
def test_the_pools_page_lists_every_assignment(console, scope):
    fields = {"role": "Key Vault Secrets User", "assignee": "client/listed", "scope": scope}
    assigned = act(console, f"role/assign?role={fields['role']}", **fields)
    assert ("every vault" in text_of(assigned)) == (scope == "/")
    (remove,) = links(console.get("/roles?search=client/listed"), "/actions/role/remove")
    act(console, remove.removeprefix("/actions/"), confirm="yes")


def test_a_name_in_the_filter_matches_the_token_and_the_certificate(console, pool):
    with pool.client("administrator") as administrator:
        administrator.get_vault(VAULT)
    RestClient(pool, name="administrator").call("GET", "/keys/legacy")
    page = console.text("/requests?caller=administrator")
    assert (" administrator bearer token" in page, "client/administrator client certificate" in page) == (
        True,
        True,
    )


def test_a_denied_rest_request_is_explained_at_its_object(console, pool):
    caller = RestClient(pool, name="stranger")
    assert VaultClient(caller, VAULT)("GET", "/secrets/api-token").status == 403
    listed = console.get(f"/requests?result=Denied&caller=token/{caller.principal}")
    denial = console.get(re.search(r'href="(/requests/\d+/\d+)"', listed.text)[1])
    suggested = parsed(commands_in(denial)[0])
    assert (suggested["assignee"], suggested["scope"]) == (
        caller.principal,
        f"/vaults/{VAULT}/secrets/api-token",
    )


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
    for path in ("/keys", "/keys/legacy", "/roles", "/vaults/logged/roles", "/compatibility", "/controls"):
        console.get(path)
    shown = names(console.get("/requests"))
    assert [name for name in shown[: shown.index("VaultPut")] if re.search("Get|List|Report", name)] == []
    assert names(console.get("/requests?operation=KeyCreate&key=legacy")) == ["KeyCreate"]

    def idle_refresh_writes_nothing() -> bool:
        before = pool.status(0).audit_records
        shown = names(console.get("/requests"))
        assert "QueryRecords" not in shown[: shown.index("VaultPut")]
        return pool.status(0).audit_records == before

    until(idle_refresh_writes_nothing, 10, "a refresh without an audit record")


def output_of(line: str) -> str:
    """Run a displayed command, and the filter that it is piped to."""
    command, _, pipe = line.partition(" | ")
    result = CliRunner().invoke(mhsm, shlex.split(command)[1:])
    assert result.exit_code == 0, result.output
    if not pipe:
        return result.stdout
    return subprocess.run(
        shlex.split(pipe), input=result.stdout, capture_output=True, text=True, check=True
    ).stdout


def test_the_command_selects_the_requests_that_the_page_shows(console, pool):
    with pool.client() as client, pool.client(NOBODY) as stranger:
        client.create_key("filtered", key_type="EC", curve="P-256")
        client.get_key("keys/filtered")
        with pytest.raises(KeyNotFound):
            client.get_key(f"keys/filtered/versions/{'0' * 32}")
        with pytest.raises(PermissionDenied):
            stranger.get_key("keys/filtered")
    for query, count in {
        "": 3,
        "result=Success": 1,
        "result=Failed": 2,
        "result=Denied": 1,
        f"caller={NOBODY}": 1,
    }.items():
        page = console.get(f"/requests?operation=KeyGet&key=filtered&{query}")
        shown = set(re.findall(r'href="/requests/(\d+/\d+)"', page.text))
        (line,) = commands_in(page)
        records = map(json.loads, output_of(line if "--json" in line else f"{line} --json").splitlines())
        assert ({f"{each['partition']}/{each['index']}" for each in records}, len(shown)) == (shown, count)
    assert (
        commands_in(console.get("/requests?result=Other")) == commands_in(console.get("/access?from=x")) == []
    )


@pytest.mark.parametrize("query", ["", "?deleted=1"])
@pytest.mark.parametrize(
    "path", ["/keys", *(f"/vaults/{VAULT}/{kind.plural}" for kind in objects.KINDS.values())]
)
def test_the_command_lists_the_objects_that_the_page_shows(console, path, query):
    page = console.get(path + query)
    first_words = [line.split()[0] for line in output_of(*commands_in(page)).splitlines()]
    listed = [word.partition("/versions/")[0].rpartition("/")[2] for word in first_words]
    assert [name for name in listed if name not in {"name", "no"}] == names(page)  # a heading, or "no keys"
    assert commands_in(console.get(f"{path}?search=e")) == []


def test_the_logs_can_be_verified(console):
    assert "Verification Not run" in console.text("/requests")
    act(console, "audit/verify")
    until(lambda: "Running" not in console.text("/requests"), 60, "the verification")
    assert "Verification Intact" in console.text("/requests")


def test_a_read_only_identity_can_change_nothing(reader, pool):
    assert "release-signing" in names(reader.get("/keys"))
    assert commands_in(reader.get("/keys")) == [f"mhsm key list --data-dir {pool.directory} --as {READER}"]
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
        f"secret/edit?{IN_VAULT}&name=db-password&version={version}",
    ):
        assert reader.post(f"/actions/{path}", **fields).status_code == 403, path
    assert reader.post("/actions/reset", confirm="reset").status_code == 403
    assert pool.records() == before
    revealed = reader.post(f"{secret}/value?version={version}")
    assert (revealed.status_code, "hunter" in revealed.text) == (403, False)
    assert parsed(commands_in(revealed)[0]).items() >= {("role", "Key Vault Secrets User"), ("scope", secret)}


def test_a_forbidden_page_names_the_role_that_allows_it(reader, pool):
    response = reader.get("/requests")
    assert response.status_code == 403
    assert commands_in(response) == [
        (
            "mhsm role assignment create --role 'Managed HSM Administrator' --assignee client/reader "
            f"--scope / --data-dir {pool.directory}"
        )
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
        assert commands_in(visitor.get("/keys")) == [
            f"mhsm key list --data-dir {pool.directory} --token-file {file}"
        ]
        assert "KeyList" not in names(visitor.get("/requests?caller=development"))
        assert "KeyList" in names(visitor.get("/requests?caller=development&operation=KeyList"))


def test_the_tools_list_calls_are_hidden_and_each_caller_has_its_credential(console, pool):
    with pool.client("administrator") as administrator, pool.client() as application:
        list(administrator.list_role_assignments())
        list(application.list_keys())
    page = console.get("/requests")
    assert "KeyList" in names(page)
    assert "client/application client certificate" in text_of(page)
    assert "ListRoleAssignments" not in names(page)
    assert "ListRoleAssignments" in names(console.get("/requests?caller=client/administrator"))


def test_an_active_pool_shows_its_officers_quorum_and_generation(console, pool):
    text = console.text("/ceremonies")
    assert "Security domain Generation 1 Quorum: 2 of 3 officers" in text
    for entry in container.parse(pool.file).officers:
        assert f"officer-{entry.index} {entry.thumbprint}" in text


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
    assert re.findall("<var>(.*?)</var>", page.text) == ["KEY_FILE_1", "KEY_FILE_3"]
    assert not any(entry.share_jwe[-40:] in page.text for entry in container.parse(pool.file).officers)
    assert "is in progress" in text_of(console.post("/actions/ceremony/verify"))
    canceled = act(console, f"ceremony/cancel?partition=0&attempt={begun.attempt_id.hex()}", confirm="yes")
    assert "No ceremony is in progress" in text_of(canceled)


def test_officers_see_whom_they_approve_and_whom_a_rescue_appoints(console, pool):
    new = make_officers(3)
    certificates = [officer.certificate_der for officer in new]
    appointed = "New quorum: 3 of 3 officers", *map(words, certificates)
    with pool.client("administrator") as administrator:
        begun = administrator.new_generation(certificates, 3)
        try:
            text = console.text("/ceremonies")
            assert all(each in text for each in ("Stage 1 of 2", "0 of 2 shares", *appointed)), text
            pool.approve(administrator, begun)
            text = console.text("/ceremonies")
            assert all(each in text for each in ("Stage 2 of 2", "0 of 3 shares", *appointed)), text
        finally:
            administrator.cancel_ceremony(begun.partition_index, begun.attempt_id)
        rescue = administrator.announce_rescue(certificates, 3)
        try:
            page = until(
                lambda: rescue.rescue_id in (found := console.get("/ceremonies")).text and found, 10, "it"
            )
        finally:
            administrator.withdraw_rescue(rescue.rescue_id)
    assert all(each in text_of(page) for each in appointed)
    assert [line.split()[2] for line in commands_in(page)] == ["cancel-rescue"]


@pytest.mark.full
def test_an_activation_is_followed_to_its_end(make_api_pool, officers, tmp_path):
    pool, pem = make_api_pool(), sample_data.certificates_pem(officers)
    sample_data.write_keys(officers, tmp_path)
    with served.in_thread(Clients(pool.directory)) as link:
        console = Visitor(link)
        assert "The pool is not activated" in console.text("/keys")
        for pasted in (pem + save_private_key(officers[0].key).decode(), pem[:-200], pem * 2, "text"):
            rejected = console.post("/actions/ceremony/activate", certificates=pasted, required="2")
            assert (rejected.status_code, "PRIVATE" in rejected.text) == (400, False)
        begun = console.act("ceremony/activate", certificates=pem.replace("\n", "\r\n"), required="2")
        for command in commands_in(begun):
            sample_data.run_shown(command, tmp_path)
        pool.await_states(["SERVING"] * 3)
        assert "The pool is active and unlocked" in console.text("/ceremonies")


def test_findings_are_shown_with_their_remedy_and_can_be_cleared(console, pool):
    with pool.client("administrator") as administrator:
        finding, *_ = administrator.compat_findings()
    page = console.text("/compatibility").lower()
    assert all(each.lower() in page for each in (finding.message, finding.azure, finding.remedy))
    assert "No findings" in text_of(act(console, "compat/clear", confirm="yes"))


def test_a_partition_that_does_not_respond_is_shown_as_not_checked(console, monkeypatch):
    get_ceremony = Pool.get_ceremony

    def get_ceremony_except_at_2(client, partition):
        if partition == 2:
            raise Overloaded("the partition is busy")
        return get_ceremony(client, partition)

    monkeypatch.setattr(Pool, "get_ceremony", get_ceremony_except_at_2)
    monkeypatch.setattr(Pool, "compat_report", lambda *_: ListFindingsResponse(missing_partitions=[2]))
    monkeypatch.setattr(Pool, "clear_compat_findings", lambda _: [2])
    assert "Ceremonies were not checked at partition 2" in console.text("/ceremonies")
    assert "Not fully checked" in console.text("/compatibility")
    assert "findings may remain" in text_of(console.post("/actions/compat/clear", confirm="yes")).lower()


def test_ceremonies_are_not_requested_from_partitions_without_a_lease(console, monkeypatch):
    """The client would retry each request for several seconds."""
    read_status_rows = ceremonies.read_status_rows
    real_client = Visit.pool
    without_lease = {2}
    asked = set()

    def read_rows(*arguments):
        return [replace(row, fresh=row.index not in without_lease) for row in read_status_rows(*arguments)]

    def recording_client(*arguments):
        """Record only the page's client, because the monitor's thread requests ceremonies too."""
        shared = real_client(*arguments)

        def record(partition):
            asked.add(partition)
            return shared.get_ceremony(partition)

        return Mock(wraps=shared, connection=shared.connection, get_ceremony=record)

    monkeypatch.setattr(ceremonies, "read_status_rows", read_rows)
    monkeypatch.setattr(Visit, "pool", recording_client)
    assert "Ceremonies were not checked at partition 2" in console.text("/ceremonies")
    assert asked == {0, 1}

    without_lease.update(asked)
    asked.clear()
    assert "no partition has a lease" in text_of(console.get("/ceremonies")).lower()
    assert not asked


def test_the_overview_does_not_count_a_partition_that_does_not_respond(pool, monkeypatch):
    partition_status = Pool.partition_status

    def partition_status_except_at_2(client, partition):
        if partition == 2:
            raise Overloaded("the partition is busy")
        return partition_status(client, partition)

    monkeypatch.setattr(Pool, "partition_status", partition_status_except_at_2)
    with served.in_thread(Clients(pool.directory)) as link:
        assert "Partitions serving 2 of 3" in Visitor(link).text("/")


def test_the_access_report_shows_used_actions_and_filters_by_principal(console, pool):
    with pool.client() as client:
        list(client.list_secrets(VAULT))
    page = console.text("/access?principal=client/application")
    assert f"vault {VAULT}" in page
    assert "secrets/readMetadata/action" in page
    assert "of this program would be throttled" in page
    assert "readMetadata" not in console.text("/access?principal=client/idle")
    assert "No requests" in console.text("/access?from=2999-01-01")


def test_an_injected_fault_waits_for_a_program_and_is_named(console, pool):
    added = act(console, "fault/add", effect="Status 500", count="1", operations="SecretGet", vault=VAULT)
    assert f"status 500 SecretGet {VAULT} 1 0 of 1" in text_of(added)
    path = f"/vaults/{VAULT}/secrets/api-token"
    revealed = console.post(f"{path}/value?version={newest_version(console, path)}")
    assert (revealed.status_code, ": status 500, for SecretGet." in text_of(revealed)) == (200, True)
    assert ("0 of 1" in console.text("/controls"), "Injected fault" in console.text("/keys")) == (True, False)
    with pool.client(partition=0) as client, pytest.raises(InternalError):
        client.get_secret(path[1:])
    assert ("1 of 1" in console.text("/controls"), "Injected fault" in console.text(path)) == (True, False)
    assert "A test injected fault" in text_of(newest_request(console, "operation=SecretGet&result=Failed"))
    with pool.client("administrator") as administrator:
        (fault,) = administrator.list_faults()
    assert "No faults" in text_of(act(console, f"fault/remove?id={fault.id}"))
    assert f"There is no fault {fault.id}." in text_of(act(console, f"fault/remove?id={fault.id}"))


def test_a_secret_with_line_ends_is_rejected_without_javascript(console):
    response = console.post(f"/actions/secret/create?{IN_VAULT}", name="lines", value="a\r\nb")
    assert (response.status_code, "changes line ends" in text_of(response)) == (400, True)


def test_a_signal_is_not_marked_as_a_placeholder(console):
    form = console.get("/actions/resume?partition=0")
    assert ("--signal CONT " in commands_in(form)[0], "<var>" in form.text) == (True, False)


def test_a_pool_that_starts_shows_how_to_wait(console, pool, monkeypatch):
    monkeypatch.setattr("hsm_pool.console.clients.load_running", Mock(side_effect=PoolStarting("it starts")))
    page = console.get("/keys")
    assert "To wait until it is ready: mhsm up --data-dir" in text_of(page)
    assert {parsed(line)["data_dir"] for line in commands_in(page)} == {pool.directory}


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


def test_objects_expire_by_the_pools_clock_and_a_confirmed_reset_empties_the_pool(own_pool):
    with served.in_thread(Clients(own_pool.directory)) as link:
        console = Visitor(link)
        advanced = act(console, "clock/advance", duration="13d", confirm="yes")
        assert "Offset from real time 13d" in text_of(advanced)
        assert "Current version Expired" in console.text("/keys/storage-kek")

        assert console.post("/actions/reset", confirm="yes").status_code == 400
        assert VAULT in names(console.get("/vaults"))
        assert "Offset from real time None" in text_of(act(console, "reset", confirm="reset"))
        assert "No vaults yet" in console.text("/vaults")
