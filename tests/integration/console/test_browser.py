"""The console in Chromium, served by the installed wheel, on a real pool."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator

import pytest

from hsm_pool import limits
from hsm_pool.client import batch_calls, calls
from tests.integration.console import sample_data, served
from tests.integration.console.chromium import chromium, expect, new_page, serious_findings
from tests.integration.console.sample_data import READER, VAULT
from tests.support.installed_package import InstalledPackage
from tests.support.running_pool import mhsm, until

pytestmark = [pytest.mark.full, pytest.mark.pool, pytest.mark.needs("browser")]

MARKUP = "<img src=x onerror=\"document.title='injected'\">"


class Tab:
    """A signed-in browser tab."""

    def __init__(self, browser, link: str) -> None:
        self.errors: list[str] = []
        self.origin = link.partition("/sign-in")[0]
        self.page = new_page(browser, self.errors)
        self.page.on("request", self._check_host)
        self.page.goto(link)

    def _check_host(self, request) -> None:
        if not request.url.startswith((f"{self.origin}/", "data:")):
            self.errors.append(f"loaded {request.url}")

    def open(self, path: str) -> None:
        self.page.goto(self.origin + path)

    def act(self, link: str, button: str, **fields: str) -> None:
        """Open an action's dialog, fill it in and submit it."""
        self.page.get_by_role("link", name=link, exact=True).click()
        for name, value in fields.items():
            field = self.page.locator(f"dialog [name={name}]")
            (field.select_option if name == "role" else field.fill)(value)
        with self.page.expect_navigation():
            self.page.locator("dialog").get_by_role("button", name=button, exact=True).click()

    def expect_status(self, status: int) -> None:
        """Remove the entry that Chromium logs for a page with an error status."""
        self.errors.remove(next(error for error in self.errors if f"status of {status}" in error))


@pytest.fixture(scope="module")
def pool(make_pool, officers, tmp_path_factory):
    directory = tmp_path_factory.mktemp("firmware")
    for command in (
        "new-repository --output repository --keys-output keys",
        "build --version 1 --output 1.zip",
        "publish --repository repository --image 1.zip --keys keys",
    ):
        mhsm("firmware", *command.split(), cwd=directory)
    pool = make_pool(options=("--testing", "--firmware-repository", str(directory / "repository")))
    pool.activate(officers, 2)
    sample_data.fill(pool)
    return pool


@pytest.fixture(scope="module")
def new_tab(pool, tmp_path_factory):
    installed = InstalledPackage(tmp_path_factory.mktemp("installed"))
    with contextlib.ExitStack() as stack:
        browser = stack.enter_context(chromium())

        def make(*options: str) -> Tab:
            program = [str(installed.programs / "mhsm")]
            console = served.as_command(
                pool.directory, *options, program=program, environment=installed.environment
            )
            return Tab(browser, stack.enter_context(console))

        yield make


@pytest.fixture(scope="module")
def first_tab(new_tab) -> Tab:
    return new_tab()


@pytest.fixture
def tab(first_tab) -> Iterator[Tab]:
    yield first_tab
    errors, first_tab.errors[:] = list(first_tab.errors), []
    assert errors == []


def test_a_key_is_created_and_rotated_with_the_keyboard(tab, pool):
    page = tab.page
    tab.open("/keys")
    page.get_by_role("link", name="Create key").press("Enter")
    expect(page.get_by_label("Name", exact=True)).to_be_focused()
    page.keyboard.type("typed")
    page.get_by_label("Type").select_option("EC P-384")
    page.get_by_label("Tags (optional)").fill("owner=it's me")
    previewed = page.locator("dialog code").text_content()
    assert serious_findings(page) == []
    page.get_by_label("Name", exact=True).press("Enter")
    expect(page.get_by_role("status").locator("code")).to_have_text(previewed)
    tab.act("Rotate", "Rotate")
    expect(page.locator("#versions tbody tr")).to_have_count(2)
    with pool.client() as client:
        assert [dict(key.tags) for key in client.list_key_versions("keys/typed")] == [
            {"owner": "it's me"}
        ] * 2


def test_a_certificate_is_downloaded(tab):
    tab.open(f"/vaults/{VAULT}/certificates/web")
    with tab.page.expect_download() as download:
        tab.page.get_by_role("link", name="Download PEM").click()
    assert download.value.suggested_filename == "web.pem"
    assert download.value.path().read_text().startswith("-----BEGIN CERTIFICATE-----")


def test_a_deletion_waits_for_its_confirmation(tab, pool):
    page = tab.page
    tab.open("/keys/legacy")
    page.get_by_role("link", name="Delete").click()
    expect(page.get_by_role("link", name="Cancel")).to_be_focused()
    page.keyboard.press("Enter")
    expect(page.locator("dialog")).to_be_hidden()
    with pool.client() as client:
        client.get_key("keys/legacy")


def test_a_revealed_secret_is_exact_and_markup_stays_text(tab, pool):
    page, value = tab.page, f"\n{MARKUP}\r\n</pre> é "
    with pool.client() as client:
        client.set_secret(f"vaults/{VAULT}/secrets/markup", value, tags={MARKUP: MARKUP}, content_type=MARKUP)
    tab.open(f"/vaults/{VAULT}/secrets/markup")
    assert "</pre> é" not in page.locator("main").text_content()
    page.get_by_role("button", name="Reveal value").click()
    assert page.locator("#value").text_content() == value
    expect(page.locator(".tag").first).to_have_text(f"{MARKUP}={MARKUP}")
    assert page.locator("main img").count() == 0
    tab.open(f"/vaults/{VAULT}/certificates")
    tab.act("Create certificate", "Create", name="subject", subject='CN="<img src=x><b>bold"')
    expect(page.locator(".facts").first).to_contain_text("<b>bold")
    assert page.locator("main img").count() == 0


def test_a_killed_partition_heals(tab, pool):
    page, killed = tab.page, pool.process_id(1, "partition")
    tab.open("/")
    expect(page.locator("#serving")).to_have_text("3 of 3")
    tab.act("Kill partition 1", "Kill")
    until(lambda: pool.process_id(1, "partition") not in {killed, None}, 60, "a new process")
    pool.await_states(["SERVING"] * 3)
    expect(page.locator("#lane-1 rect.bad").first).to_be_attached()
    expect(page.locator("#partition-1")).to_contain_text("peer")
    expect(page.locator("#partition-1 .badge")).to_have_text("Serving")
    expect(page.locator("#lane-1 rect").last).to_have_class("good")


def test_a_rolling_restart_is_followed_to_its_end(tab, pool):
    page = tab.page
    expected = [f"{pool.status(index).incarnation + 1}" for index in range(3)]
    tab.open("/")
    tab.act("Restart all", "Restart all")
    expect(page.locator("#work")).to_contain_text("in progress")
    expect(page.locator(".boundary dt:text('Starts') + dd")).to_have_text(expected)
    expect(page.locator("#work")).to_be_hidden()
    expect(page.locator(".sent li").first).to_contain_text("RESUME(2)OK")
    expect(page.locator("#serving")).to_have_text("3 of 3")
    expect(page.locator(".banner:visible")).to_have_count(0)


def test_a_thousand_keys_can_be_paged_through_and_searched(tab, pool):
    page, names = tab.page, [f"key-{number:04}" for number in range(1000)]
    writes = [calls.create_key(name, key_type="EC", curve="P-256", vault="many") for name in names]
    with pool.client("administrator") as administrator, pool.client() as client:
        administrator.create_vault("many", administrators=["client/application"])
        for start in range(0, len(writes), limits.BATCH_WRITES_MAX):
            list(batch_calls.write_all(client, writes[start : start + limits.BATCH_WRITES_MAX]))
    tab.open("/vaults/many/keys")
    rows = page.locator("tbody th")
    for start in range(0, len(names), 100):
        if start:
            page.get_by_role("link", name="Next page").click()
        expect(rows).to_have_text(names[start : start + 100])
    expect(page.get_by_role("link", name="Next page")).to_have_count(0)
    page.get_by_role("searchbox").fill("KEY-099")
    page.keyboard.press("Enter")
    expect(rows).to_have_text(names[990:])


def test_a_read_only_identity_can_change_nothing(new_tab, pool):
    reader = new_tab("--as", READER)
    page = reader.page
    expect(page.locator("#partition-0")).to_be_visible()
    assert page.locator("a[href^='/actions/']").count() == 0
    for path, link, button, fields in (
        ("/keys", "Create key", "Create", {"name": "denied"}),
        ("/keys/release-signing", "Rotate", "Rotate", {}),
        ("/keys/release-signing", "Disable", "Disable", {}),
        (f"/vaults/{VAULT}/secrets/db-password", "Delete", "Delete", {}),
        (
            "/roles",
            "Assign role",
            "Assign",
            {"role": "Managed HSM Crypto User", "assignee": f"client/{READER}"},
        ),
    ):
        reader.open(path)
        reader.act(link, button, **fields)
        expect(page.locator("form [role=alert]")).to_contain_text("Access denied")
        reader.expect_status(403)
    assert serious_findings(page) == []
    assert reader.errors == []
    with pool.client() as client:
        assert [key.attributes.enabled for key in client.list_key_versions("keys/release-signing")] == [True]
    page.context.clear_cookies()
    assert page.goto(f"{reader.origin}/keys").status == 401
    assert serious_findings(page) == []
    page.close()


def test_a_form_from_another_origin_is_rejected(tab, pool):
    """The other page even knows the CSRF token, and is on the same site, so the cookie is sent."""
    tab.open("/actions/key/delete?name=legacy")
    form = tab.page.locator("form.action").evaluate("form => form.outerHTML")
    page, other = tab.page, "http://127.0.0.1:1024/"
    body = form.replace('action="/', f'action="{tab.origin}/')
    page.route(f"{other}**", lambda route: route.fulfill(content_type="text/html", body=body))
    page.goto(other)
    with page.expect_navigation() as navigation:
        page.get_by_role("button", name="Delete").click()
    assert navigation.value.status == 403
    expect(page.locator("body")).to_contain_text("must come from a page of the console")
    tab.errors.clear()
    with pool.client() as client:
        client.get_key("keys/legacy")


@pytest.mark.parametrize(
    "path",
    [
        "/",
        "/keys",
        "/keys?deleted=1",
        "/keys/release-signing",
        "/vaults",
        f"/vaults/{VAULT}/secrets/db-password",
        f"/vaults/{VAULT}/certificates/web",
        f"/vaults/{VAULT}/roles",
        "/requests",
        "/requests/0/0",
        "/resources",
        "/compatibility",
        "/access",
        "/controls",
        "/ceremonies",
    ],
)
def test_a_page_is_accessible_in_both_themes_and_fits_360_pixels(tab, path):
    page = tab.page
    tab.open(path)
    findings = serious_findings(page)
    page.set_viewport_size({"width": 360, "height": 740})
    page.get_by_role("button", name="Theme").click()
    theme = page.locator("html").get_attribute("data-theme")
    findings += serious_findings(page)
    width = page.evaluate("document.documentElement.scrollWidth")
    page.get_by_role("button", name="Theme").click()
    page.set_viewport_size({"width": 1280, "height": 800})
    assert (findings, theme, width) == ([], "dark", 360)


def test_an_unlock_is_followed_to_its_end(tab, pool, tmp_path):
    page = tab.page
    sample_data.write_keys(pool.officers, tmp_path)
    tab.open("/ceremonies")
    pool.kill_everything()
    expect(page.get_by_role("heading", name="The pool is locked")).to_be_visible()
    pool.await_states(["LOCKED"] * 3)
    tab.errors[:] = [error for error in tab.errors if "status of 503" not in error]
    tab.open("/")
    expect(page.locator(".banner:visible")).to_have_text([re.compile("The pool is locked")])
    tab.act("Restart all", "Restart all")
    expect(page.locator("form [role=alert]")).to_contain_text("The pool is locked")
    tab.expect_status(503)
    page.get_by_role("link", name="Go to ceremonies").click()
    tab.act("Begin unlock", "Begin")
    expect(page.locator("#officers .badge")).to_have_text(["Missing"] * 3)
    fetch, first, _, third = page.locator("#content .command code").all_text_contents()
    for command in (fetch, third):
        sample_data.run_shown(command, tmp_path)
    expect(page.locator("#officers .badge")).to_have_text(["Missing", "Missing", "Submitted"])
    assert serious_findings(page) == []
    sample_data.run_shown(first, tmp_path)
    expect(page.get_by_role("heading", name="The pool is active and unlocked")).to_be_visible()
    expect(page.locator(".banner:visible")).to_have_count(0)
    pool.await_states(["SERVING"] * 3)


def test_a_patch_reaches_every_partition(tab, pool):
    page = tab.page
    tab.open("/")
    tab.act("Patch", "Patch", version="1")
    expect(page.locator("#work")).to_contain_text("Patch")
    expect(page.locator("#controller")).to_contain_text("RESUME(2)")
    expect(page.locator(".boundary dd:last-child")).to_have_text(["1"] * 3)
    expect(page.locator("#work")).to_be_hidden()  # the last image is confirmed
    assert page.get_by_role("status").count() == 0
    pool.await_states(["SERVING"] * 3)


def test_a_rejected_patch_shows_its_reason_and_a_readable_command(tab):
    page = tab.page
    page.set_viewport_size({"width": 1366, "height": 768})
    tab.open("/")
    tab.act("Patch", "Patch", version="7")
    expect(page.locator("#work")).to_contain_text("halted: partition 0 refuses to STAGE version 7")
    expect(page.locator("#work")).to_contain_text("version 7 is not published")
    command = page.locator(".sent li", has_text="PERMISSION_DENIED").locator("code").bounding_box()
    assert command["width"] > 3 * command["height"], "it fits on one line"
    tab.act("Abandon", "Abandon")


def test_the_activation_form_never_takes_a_private_key(tab, pool, tmp_path):
    page = tab.page
    sample_data.write_keys(pool.officers, tmp_path)
    certificates = tmp_path / "officers.crt"
    certificates.write_text(sample_data.certificates_pem(pool.officers))
    tab.open("/actions/ceremony/activate")
    page.locator("[type=file]").set_input_files(certificates)
    expect(page.locator("textarea")).to_have_value(certificates.read_text())
    page.locator("[type=file]").set_input_files([certificates, tmp_path / "officer-1.key"])
    expect(page.locator("textarea")).to_have_value("")
