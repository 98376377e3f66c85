"""Screenshots of every page and state of the console, in both themes and at 360 px."""

from __future__ import annotations

import argparse
import contextlib
import os
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from playwright.sync_api import Page, expect

from hsm_pool.errors import MHSMError
from tests.integration.console import sample_data, served
from tests.integration.console.chromium import chromium, new_page
from tests.integration.console.sample_data import READER, VAULT
from tests.support.running_pool import ROOT, RunningPool, make_officers

_VIEWPORTS = {"light": (1280, "light"), "dark": (1280, "dark"), "narrow": (360, "light")}


class _Camera:
    def __init__(self, page: Page, link: str, output: Path) -> None:
        self.page, self._output = page, output
        self._origin = link.partition("/sign-in")[0]
        page.goto(link)

    def open(self, path: str) -> None:
        self.page.goto(self._origin + path)

    def shoot(self, name: str, path: str = "") -> None:
        """Save the page at ``path``, or the current one."""
        print(name, file=sys.stderr)
        if path:
            self.open(path)
        for look, (width, scheme) in reversed(_VIEWPORTS.items()):
            self.page.set_viewport_size({"width": width, "height": 800})
            self.page.emulate_media(color_scheme=scheme)
            self.page.screenshot(path=self._output / f"{name}-{look}.png", full_page=True)

    def act(self, link: str, button: str) -> None:
        self.page.get_by_role("link", name=link, exact=True).click()
        with self.page.expect_navigation():
            self.page.locator("dialog").get_by_role("button", name=button, exact=True).click()


@contextlib.contextmanager
def _signing(pool: RunningPool) -> Iterator[None]:
    """Send a light load, so that the overview has something to draw."""
    stop = threading.Event()

    def sign() -> None:
        with pool.client() as client:
            while not stop.wait(0.02):
                with contextlib.suppress(MHSMError):
                    client.sign("keys/release-signing", "ES256", bytes(32))

    thread = threading.Thread(target=sign)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def _activation(camera: _Camera, pool: RunningPool, directory: Path) -> None:
    page, officers = camera.page, make_officers(3)
    sample_data.write_keys(officers, directory)
    camera.shoot("not-activated", "/ceremonies")
    page.get_by_role("link", name="Begin activation").click()
    page.locator("[data-certificates]").fill(sample_data.certificates_pem(officers))
    camera.shoot("activation-form")
    page.get_by_role("button", name="Begin").click()
    expect(page.locator("#officers code")).to_have_count(3)
    fetch, first, *others = page.locator("#content .command code").all_text_contents()
    for command in (fetch, first):
        sample_data.run_shown(command, directory)
    camera.shoot("ceremony", "/ceremonies")
    for command in others:
        sample_data.run_shown(command, directory)
    pool.await_states(["SERVING"] * 3)


def _contents(camera: _Camera) -> None:
    page = camera.page
    for name, path in {
        "keys": "/keys",
        "deleted-keys": "/keys?deleted=1",
        "key": "/keys/release-signing",
        "vaults": "/vaults",
        "secrets": f"/vaults/{VAULT}/secrets",
        "certificates": f"/vaults/{VAULT}/certificates",
        "certificate": f"/vaults/{VAULT}/certificates/web",
        "roles": "/roles",
        "vault-roles": f"/vaults/{VAULT}/roles",
        "resources": "/resources",
        "identities": "/identities",
        "events": "/events",
        "access": "/access",
        "compatibility": "/compatibility",
        "controls": "/controls",
        "not-found": "/keys/missing",
    }.items():
        camera.shoot(name, path)
    camera.open(f"/vaults/{VAULT}/secrets/db-password")
    page.get_by_role("button", name="Reveal value").click()
    page.locator("#value").wait_for()
    camera.shoot("secret")
    camera.open("/keys")
    page.get_by_role("link", name="Create key").click()
    page.get_by_label("Name", exact=True).fill("token-signing")
    camera.shoot("create-key")
    for name, path, link in (
        ("edit-secret", f"/vaults/{VAULT}/secrets/api-token", "Edit"),
        ("assign-role", f"/vaults/{VAULT}/roles", "Assign role"),
        ("reset", "/controls", "Reset pool"),
    ):
        camera.open(path)
        page.get_by_role("link", name=link, exact=True).click()
        page.locator("dialog form").wait_for()
        camera.shoot(name)


def _requests(camera: _Camera) -> None:
    page = camera.page
    camera.open("/requests")
    camera.act("Verify logs", "Verify")
    expect(page.locator("#verification")).to_contain_text("Intact")
    camera.shoot("requests")
    camera.open("/requests?result=Denied")
    with page.expect_navigation():
        page.get_by_role("link", name="SecretGet").first.click()
    camera.shoot("denial")


def _new_officers(camera: _Camera, pool: RunningPool) -> None:
    certificates = [officer.certificate_der for officer in make_officers(3)]
    with pool.client("administrator") as administrator:
        begun = administrator.new_generation(certificates, 2)
        camera.shoot("approval", "/ceremonies")
        administrator.cancel_ceremony(begun.partition_index, begun.attempt_id)
        rescue = administrator.announce_rescue(certificates, 2)
        camera.shoot("rescue", "/ceremonies")
        administrator.withdraw_rescue(rescue.rescue_id)


def _overview(camera: _Camera, pool: RunningPool, seconds: float) -> None:
    page, began = camera.page, time.monotonic()
    with _signing(pool):
        camera.open("/")
        page.wait_for_timeout(seconds * 200)
        camera.act("Kill partition 1", "Kill")
        expect(page.locator("#lane-1 rect.bad").first).to_be_attached()
        pool.await_states(["SERVING"] * 3)
        page.wait_for_timeout(seconds * 100)
        camera.act("Fail over", "Fail over")
        camera.act("Restart all", "Restart all")
        expect(page.locator("#controller")).to_contain_text("RESUME(2)", ignore_case=True)
        pool.await_states(["SERVING"] * 3)
        page.wait_for_timeout(1000 * max(0, seconds - (time.monotonic() - began)))
        camera.shoot("overview", "/")
        camera.act("Pause partition 2", "Pause")
        expect(page.locator("#partition-2")).to_contain_text("Paused")
        camera.shoot("overview-paused")
        camera.act("Resume partition 2", "Resume")


def main() -> None:
    """Take the screenshots of a temporary pool."""
    parser = argparse.ArgumentParser(prog="scripts/dev/console-screenshots", description=__doc__)
    parser.add_argument("output", type=Path, help="directory to create")
    parser.add_argument("--seconds", type=float, default=120, help="length of the overview's timeline")
    arguments = parser.parse_args()
    output, errors = arguments.output, []
    output.mkdir(parents=True)
    os.environ["PATH"] += f":{ROOT / '.etcd'}"
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="mhsm-console-")))
        browser = stack.enter_context(chromium())

        def camera_of(*options: str) -> _Camera:
            link = stack.enter_context(served.as_command(directory / "data", *options))
            return _Camera(new_page(browser, errors), link, output)

        camera = camera_of()
        camera.shoot("no-pool")
        pool = RunningPool(directory / "data", options=("--testing",))
        stack.callback(pool.down)
        _activation(camera, pool, directory)
        camera.shoot("no-keys", "/keys")
        sample_data.fill(pool)
        _requests(camera)
        _contents(camera)
        reader = camera_of("--as", READER)
        reader.shoot("forbidden", "/requests")
        reader.page.context.clear_cookies()
        reader.shoot("signed-out", "/keys")
        _new_officers(camera, pool)
        _overview(camera, pool, arguments.seconds)
        pool.down()
        camera.shoot("stopped", "/keys")
        pool.up()
        pool.await_states(["LOCKED"] * 3)
        camera.shoot("locked", "/keys")
        camera.shoot("overview-locked", "/")


if __name__ == "__main__":
    main()
