"""The console's forms and live pages, in Chromium against an in-process pool."""

from __future__ import annotations

from urllib.parse import parse_qs, urljoin

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from hsm_pool.console.browser import opened as open_console
from hsm_pool.console.clients import Clients
from hsm_pool.errors import PermissionDenied, SecretDisabled
from tests.integration.console import sample_data, served
from tests.integration.console.chromium import chromium, expect, new_page, serious_findings
from tests.integration.console.sample_data import NOBODY, VAULT

pytestmark = [pytest.mark.full, pytest.mark.needs("browser")]


@pytest.fixture(scope="module")
def pool(make_api_pool, officers):
    pool = make_api_pool(testing=True)
    pool.activate(officers, 2)
    sample_data.fill(pool)
    return pool


@pytest.fixture(scope="module")
def page(pool):
    clients, errors = Clients(pool.directory), []
    with served.in_thread(clients) as link, chromium() as browser:
        opened = new_page(browser, errors)
        opened.context.grant_permissions(["clipboard-read", "clipboard-write"])
        opened.goto(link)
        yield opened
    assert [error for error in errors if "responded with a status" not in error] == []


def test_the_private_file_signs_a_browser_in(pool, page, monkeypatch):
    started = []
    monkeypatch.setenv("BROWSER", "any")
    monkeypatch.setattr("subprocess.Popen", lambda arguments, **_: started.append(arguments))
    with served.in_thread(Clients(pool.directory)) as link, open_console(link, is_secret=True):
        stranger = new_page(page.context.browser, [])
        with stranger.expect_response(urljoin(link, "/")) as overview:
            stranger.goto(started[0][-1])
        assert overview.value.status == 200
        stranger.close()


def submit(page, button: str) -> None:
    with page.expect_navigation():
        page.locator("form.action").get_by_role("button", name=button, exact=True).click()


def choose_file(page, content: bytes) -> tuple[str, str]:
    """Give the activation form a file, and return the form's text and error message."""
    page.goto(urljoin(page.url, "/actions/ceremony/activate"))
    page.locator("[type=file]").set_input_files(
        {"name": "a.pem", "mimeType": "text/plain", "buffer": content}
    )
    area = page.locator("textarea")
    return tuple(
        area.evaluate(
            """async (area) => {
              while (!area.value && !area.validity.customError) await new Promise(requestAnimationFrame);
              return [area.value, area.validationMessage];
            }"""
        )
    )


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le", "der"])
def test_a_private_key_file_is_rejected_in_any_encoding(page, encoding):
    key = ec.generate_private_key(ec.SECP256R1())
    options = serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    if encoding == "der":
        content = key.private_bytes(serialization.Encoding.DER, *options)
    else:
        content = key.private_bytes(serialization.Encoding.PEM, *options).decode().encode(encoding)
    text, error = choose_file(page, content)
    assert (text, bool(error)) == ("", True)


def test_certificates_are_read_from_utf_16(page, officers):
    pem = sample_data.certificates_pem(officers)
    assert choose_file(page, pem.replace("\n", "\r\n").encode("utf-16")) == (pem, "")


def test_only_certificates_are_sent(page, officers):
    pem = sample_data.certificates_pem(officers)
    page.goto(urljoin(page.url, "/actions/ceremony/activate"))
    page.locator("textarea").fill(pem + '{"kty": "RSA", "d": "private"}')
    with page.expect_request(lambda request: request.method == "POST") as sent, page.expect_navigation():
        page.get_by_role("button", name="Begin").click()
    assert parse_qs(sent.value.post_data)["certificates"][0].split() == pem.split()


def test_the_preview_puts_a_name_that_starts_with_a_hyphen_last(page):
    page.goto(urljoin(page.url, "/actions/key/create"))
    page.locator("[name=name]").fill("-x")
    command = page.locator("[data-start]").text_content()
    assert command.startswith("mhsm key create --new-only --type EC --curve P-256 --data-dir ")
    assert command.endswith(" -- -x")


@pytest.mark.parametrize("has_clipboard_api", [True, False])
def test_copy_buttons_copy_the_exact_text(page, pool, has_clipboard_api):
    """Browsers offer the Clipboard API only on localhost and over HTTPS."""
    name, value = f"vaults/{VAULT}/secrets/copied", f"\n{has_clipboard_api} a\u202egnp.exe\t<&\n"
    with pool.client() as client:
        stored = client.set_secret(name, value)
    page.goto(urljoin(page.url, f"/{name}"))
    with page.expect_navigation():
        page.get_by_role("button", name="Reveal value").click()
    assert page.locator("#value").text_content() == value.replace("\u202e", r"\u202e")
    page.evaluate("() => { window.clipboard = navigator.clipboard; }")
    if not has_clipboard_api:
        page.evaluate("() => { Object.defineProperty(navigator, 'clipboard', {value: undefined}); }")
    for button, expected in (
        (page.get_by_role("button", name="Copy Name for gRPC"), stored.name),
        (page.locator("#value + button"), value),
    ):
        button.evaluate(
            "button => { window.copied = new Promise(done => new MutationObserver(done)"
            ".observe(button, {childList: true})); }"
        )
        button.click()
        assert page.evaluate("copied.then(() => clipboard.readText())") == expected


def test_a_secret_is_stored_as_typed_after_its_name_is_corrected(page, pool):
    value = "\n s3cr3t\u202e</textarea>\n"
    page.goto(urljoin(page.url, f"/vaults/{VAULT}/secrets"))
    page.get_by_role("link", name="Create secret").click()
    page.get_by_label("Name", exact=True).fill("a_b")
    page.get_by_label("Value", exact=True).fill(value)
    submit(page, "Create")
    assert ("s3cr3t" in page.url, serious_findings(page)) == (False, [])
    page.get_by_label("Name", exact=True).fill("a-b")
    submit(page, "Create")
    with pool.client() as client:
        assert client.get_secret(f"vaults/{VAULT}/secrets/a-b").value.decode() == value


def paste(page, text: str) -> None:
    page.evaluate("text => navigator.clipboard.writeText(text)", text)
    page.get_by_label("Value", exact=True).press("Control+v")


@pytest.mark.parametrize(
    "value", ["a\r\nb\r\n", "a\nb\n", "\r\n\na\rb\r\r\n", " \ta\u00a0\u2028\ufeff\x1b😀 ", "←\n◊", "a\0b"]
)
def test_a_pasted_secret_is_stored_exactly_even_after_an_error(page, pool, value):
    page.goto(urljoin(page.url, f"/vaults/{VAULT}/secrets"))
    page.get_by_role("link", name="Create secret").click()
    page.get_by_label("Name", exact=True).fill("a_b")
    paste(page, value)
    page.keyboard.type("+")
    submit(page, "Create")
    page.get_by_label("Name", exact=True).fill("pasted")
    submit(page, "Create")
    with pool.client() as client:
        assert client.get_secret(f"vaults/{VAULT}/secrets/pasted").value.decode() == value + "+"


def test_a_copied_value_is_unchanged_in_a_new_version(page, pool):
    name = f"vaults/{VAULT}/secrets/round-trip"
    with pool.client() as client:
        first = client.set_secret(name, "a\r\nb\n")
        page.goto(urljoin(page.url, f"/{name}"))
        page.get_by_role("button", name="Reveal value").click()
        page.locator("#value + button").click()
        expect(page.locator("#value + button")).to_have_text("Copied")
        page.goto(page.url)
        expect(page.get_by_role("button", name="Reveal value")).to_be_visible()
        page.get_by_role("link", name="New version").click()
        page.get_by_label("Value", exact=True).press("Control+v")
        submit(page, "Create")
        second = client.get_secret(name)
    assert (second.secret.name != first.name, second.value) == (True, b"a\r\nb\n")


@pytest.mark.parametrize("texts", [("←", "\r"), ("\r", "←"), ("\r◊",)])
def test_a_paste_that_would_be_ambiguous_is_rejected(page, texts):
    page.goto(urljoin(page.url, f"/actions/secret/create?vault={VAULT}"))
    for text in texts:
        paste(page, text)
    assert "cannot take this text" in page.locator("[data-secret]").evaluate("area => area.validationMessage")


def test_a_suggested_role_is_listed_at_its_vault_and_removed(page, pool):
    name = f"vaults/{VAULT}/secrets/api-token"
    with pool.client(NOBODY) as client:
        with pytest.raises(PermissionDenied):
            client.get_secret(name)
        page.goto(urljoin(page.url, "/requests"))
        page.get_by_label("Caller").fill(NOBODY)
        with page.expect_navigation():
            page.get_by_role("button", name="Filter").click()
        page.get_by_role("link", name="SecretGet").click()
        page.get_by_role("link", name="Assign Key Vault Secrets User").click()
        submit(page, "Assign")
        expect(page.locator("h1")).to_have_text(VAULT)
        expect(page.locator("tbody tr")).to_contain_text([f"/{name}"])
        assert client.get_secret(name).value == b"token"
        with pytest.raises(PermissionDenied):
            client.get_secret(f"vaults/{VAULT}/secrets/db-password")
        page.get_by_role("link", name="Remove Key Vault Secrets User").click()
        submit(page, "Remove")
        with pytest.raises(PermissionDenied):
            client.get_secret(name)


def test_a_fault_is_named_and_counts_only_a_programs_requests(page, pool):
    with pool.client("administrator") as administrator, pool.client() as client:
        fault = administrator.add_fault(status=403, count=2, vault=VAULT)
        page.goto(urljoin(page.url, f"/vaults/{VAULT}/secrets"))
        expect(page.locator("#faults")).to_contain_text(f"Injected fault {fault.id}: status 403")
        assert serious_findings(page) == []
        page.get_by_role("link", name="test controls", exact=True).click()
        expect(page.locator("tbody")).to_contain_text("0 of 2")
        with pytest.raises(PermissionDenied):
            client.get_secret(f"vaults/{VAULT}/secrets/api-token")
        expect(page.locator("tbody")).to_contain_text("1 of 2")
        administrator.clear_faults()


def test_a_request_for_a_disabled_secret_says_why_it_was_denied(page, pool):
    name = f"vaults/{VAULT}/secrets/off"
    with pool.client() as client:
        client.set_secret(name, "v", enabled=False)
        with pytest.raises(SecretDisabled):
            client.get_secret(name)
    page.goto(urljoin(page.url, f"/requests?result=Denied&key={VAULT}/secrets/off"))
    page.get_by_role("link", name="SecretGet").first.click()
    expect(page.locator("#denial")).to_have_text("Why it was denied The secret version is disabled.")


def test_a_certificates_key_offers_no_change(page):
    page.goto(urljoin(page.url, f"/vaults/{VAULT}/keys/web"))
    assert page.locator("a[href^='/actions/']").count() == 0
    page.get_by_role("link", name="its certificate").click()
    expect(page.get_by_role("link", name="Renew")).to_be_visible()


def test_a_finding_is_shown_until_it_is_cleared(page, pool):
    page.goto(urljoin(page.url, "/compatibility"))
    expect(page.locator("#content .card").first).to_contain_text(f"in vault {VAULT}")
    assert serious_findings(page) == []
    page.get_by_role("link", name="Clear findings").click()
    submit(page, "Clear")
    expect(page.get_by_role("heading", name="No findings")).to_be_visible()


@pytest.mark.parametrize(
    ("path", "link", "button", "fields", "expected"),
    [
        ("/keys/storage-kek", "Edit", "Save", {"expires": ""}, "--clear-expires --clear-tags"),
        (
            f"/vaults/{VAULT}/secrets/api-token",
            "Edit",
            "Save",
            {"tags": "owner=checkout\nfile=it's\u202eé"},
            r"Z --tag owner=checkout --tag $'file=it\x27s\xe2\x80\xaeé'",
        ),
        (
            "/keys/legacy",
            "Edit",
            "Save",
            {"tags": "a=\\\u00a0\tb\nb=x/NAME"},
            r"$'a=\\\xc2\xa0\tb' --tag 'b=x/NAME'",
        ),
        ("/roles", "Assign role", "Assign", {"assignee": "administrator", "scope": "/keys/a"}, "--assignee"),
        ("/controls", "Reset pool", "Reset", {"confirm": "reset"}, "mhsm reset --yes"),
    ],
    ids=["key", "secret", "quotes", "role", "reset"],
)
def test_a_dialog_is_accessible_and_previews_the_command_that_runs(
    page, pool, request, path, link, button, fields, expected
):
    if button == "Reset":
        request.addfinalizer(lambda: sample_data.create_objects(pool))
    page.goto(urljoin(page.url, path))
    page.get_by_role("link", name=link, exact=True).click()
    for name, value in fields.items():
        page.locator(f"dialog [name={name}]").fill(value)
    if "assignee" in fields:
        page.get_by_label("Role", exact=True).select_option("Managed HSM Crypto User")
    previewed = page.locator("dialog code").text_content()
    assert expected in previewed
    assert serious_findings(page) == []
    submit(page, button)
    assert page.get_by_role("status").locator("code").text_content() == previewed
