"""Who may use the console: the link, the secret, sessions, and requests from other sites. No pool runs."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
import requests
from click.testing import CliRunner

from hsm_pool.console import app, browser, sessions
from hsm_pool.console.clients import Clients
from hsm_pool.console.command import console as command
from hsm_pool.console.sessions import Sessions, TooManyFailures
from tests.integration.console import served
from tests.integration.console.served import SECONDS, Visitor, commands_in, text_of

SECRET = "correct horse battery"
ACTION = "/actions/key/delete?name=k"
NO_POOL = 503
"""The status of a request that passed every check and reached for the pool."""


@pytest.fixture(scope="module")
def link(tmp_path_factory) -> Iterator[str]:
    with served.in_thread(Clients(tmp_path_factory.mktemp("no-pool")), hosts=["Console.Test"]) as served_link:
        yield served_link


@pytest.fixture(scope="module")
def visitor(link) -> Visitor:
    return Visitor(link)


def post(visitor: Visitor, headers: dict[str, str], data: object = None) -> requests.Response:
    data = {"csrf_token": visitor.csrf_token, "confirm": "yes"} if data is None else data
    return visitor.http.post(visitor.origin + ACTION, data, headers=headers, timeout=SECONDS)


def test_the_link_works_once(link, visitor):
    other = Visitor(link, sign_in=False)
    for path in (link.removeprefix(other.origin), "/sign-in?token=", "/sign-in?token=%C3%A9", "/sign-in"):
        assert other.get(path).status_code == 401
    signed_in = other.http.post(f"{other.origin}/sign-in", {"secret": ""}, headers={"Origin": other.origin})
    assert (signed_in.status_code, len(other.http.cookies)) == (401, 0)
    (cookie,) = visitor.http.cookies
    assert (cookie.has_nonstandard_attr("HttpOnly"), cookie.get_nonstandard_attr("SameSite")) == (True, "lax")


def test_every_page_and_action_needs_the_cookie(link, visitor):
    stranger = Visitor(link, sign_in=False)
    stranger.http.cookies[visitor.http.cookies.keys()[0]] = "guessed"
    pages = [re.sub(r"\{\w+\}", "0", path) for section in app.SECTIONS for path in section.PAGES]
    actions = [f"/actions/{name}" for section in app.SECTIONS for name in section.ACTIONS]
    assert {stranger.get(path).status_code for path in (*pages, *actions)} == {401}
    form, headers = {"csrf_token": visitor.csrf_token}, {"Origin": stranger.origin}
    for path in (*actions, "/vaults/v/secrets/s/value"):
        assert stranger.http.post(stranger.origin + path, form, headers=headers).status_code == 401


def test_two_consoles_on_one_host_do_not_sign_each_other_out(tmp_path):
    with served.in_thread(Clients(tmp_path)) as first, served.in_thread(Clients(tmp_path)) as second:
        browser = Visitor(first)
        browser.http.get(second, timeout=SECONDS)
        for each in (first, second):
            assert browser.http.get(each.partition("sign-in")[0] + "keys").status_code == NO_POOL


def test_a_change_needs_the_csrf_token_and_the_consoles_origin(visitor):
    own = {"Origin": visitor.origin}
    assert post(visitor, own).status_code == NO_POOL
    for data in ({"confirm": "yes"}, {"confirm": "yes", "csrf_token": "é"}):
        assert post(visitor, own, data).status_code == 403
    for origin in ("http://other.test", "http://127.0.0.1:1", "null", f"{visitor.origin}.other.test"):
        assert post(visitor, {"Origin": origin}).status_code == 403
        assert visitor.get("/keys", Origin=origin).status_code == 403
    assert post(visitor, {}).status_code == 403


@pytest.mark.parametrize(
    ("site", "destination", "status"),
    [
        ("same-origin", "empty", NO_POOL),
        ("cross-site", "document", NO_POOL),
        ("cross-site", "image", 403),
        ("same-site", "script", 403),
        ("same-site", "iframe", 403),
    ],
)
def test_another_site_may_only_link_to_the_console(visitor, site, destination, status):
    assert (
        visitor.get("/keys", **{"Sec-Fetch-Site": site, "Sec-Fetch-Dest": destination}).status_code == status
    )


@pytest.mark.parametrize(
    ("host", "status"),
    [
        ("localhost:9", 200),
        ("[::1]:9", 200),
        ("console.test", 200),
        ("other.test", 403),
        ("localhost.other.test", 403),
        ("127.0.0.1.other.test:9", 403),
        ("other.test@localhost", 403),
    ],
)
def test_only_known_host_names_are_served(visitor, host, status):
    assert visitor.get("/static/console.js", Host=host).status_code == status


def test_every_response_has_the_security_headers(visitor):
    for response in (visitor.get("/keys"), visitor.get("/static/theme.css"), visitor.get("/", Host="other")):
        policy = response.headers["Content-Security-Policy"]
        assert policy.startswith("default-src 'none'")
        assert set(re.findall(r" ([^ ;]+)(?:;|$)", policy)) == {"'none'", "'self'"}
        assert response.headers["Cache-Control"] == "no-store"


def test_a_form_is_bounded_and_must_be_utf8(visitor):
    own = {"Origin": visitor.origin}
    assert post(visitor, own, b"a=" + b"x" * (app.FORM_BYTES_MAX - 1)).status_code == 413
    for body in (b"a=\xff", b"a=%FF", b"a=1&" * 100):
        assert post(visitor, own, body).status_code == 400


@pytest.mark.parametrize("path", ["/", "/keys", "/vaults", "/roles", "/requests", "/controls", "/ceremonies"])
def test_a_missing_pool_is_explained(visitor, path):
    response = visitor.get(path)
    assert "There is no pool" in text_of(response)
    (command,) = commands_in(response)
    assert (response.status_code, command.startswith("mhsm up --data-dir /")) == (NO_POOL, True)


@pytest.mark.parametrize("path", ["/", "/keys"])
def test_a_stopped_pool_is_not_called_unreachable(tmp_path, path):
    (tmp_path / "pool.json").write_text("{}")
    with served.in_thread(Clients(tmp_path)) as link:
        response = Visitor(link).get(path)
    assert "The pool is stopped" in text_of(response)
    assert commands_in(response) == [f"mhsm up --data-dir {tmp_path}"]
    assert text_of(response).count("--data-dir") == 1


def test_a_secret_signs_in_and_out(tmp_path):
    with served.in_thread(Clients(tmp_path), SECRET) as link:
        visitor = Visitor(link, sign_in=False)

        def sign_in(secret: str) -> int:
            url, headers = f"{visitor.origin}/sign-in", {"Origin": visitor.origin}
            return visitor.http.post(
                url, {"secret": secret}, headers=headers, allow_redirects=False
            ).status_code

        assert visitor.get("/sign-in?token=").status_code == 401
        assert (sign_in("wrong"), sign_in(SECRET), visitor.get("/keys").status_code) == (401, 303, NO_POOL)
        visitor.post("/sign-out")
        assert visitor.get("/keys").status_code == 401
        assert [sign_in("wrong") for _ in range(sessions.FAILURES_PER_MINUTE_MAX)][-2:] == [401, 429]


def test_guessing_is_blocked_for_a_minute_and_sessions_are_bounded():
    now = 0.0
    held = Sessions("session", SECRET, lambda: now)
    for _ in range(sessions.FAILURES_PER_MINUTE_MAX):
        assert held.sign_in("wrong") is None
    with pytest.raises(TooManyFailures):
        held.sign_in(SECRET)
    now = 60.0
    oldest, *others = (held.sign_in(SECRET) for _ in range(sessions.SESSIONS_MAX + 1))
    assert held.find(oldest) is None
    assert all(map(held.find, others))
    now += sessions.IDLE_SECONDS + 1
    assert not any(map(held.find, others))


@pytest.mark.parametrize(
    ("arguments", "secret", "message"),
    [
        (["--listen", "0.0.0.0"], "", "requires a secret"),  # noqa: S104
        ([], "short", "at least 16 characters"),
        (["--listen", "localhost"], "", "must be an IP address"),
    ],
)
def test_the_command_rejects_an_unsafe_start(arguments, secret, message, monkeypatch):
    monkeypatch.setattr("socket.create_server", lambda *_, **__: pytest.fail("it would listen"))
    result = CliRunner().invoke(command, arguments, env={"MHSM_CONSOLE_SECRET": secret})
    assert (result.exit_code, result.stdout) == (2, "")
    assert message in result.stderr


def test_the_browser_gets_the_link_in_a_private_file(monkeypatch):
    started = []
    monkeypatch.setenv("BROWSER", "any")
    monkeypatch.setattr("subprocess.Popen", lambda arguments, **_: started.append(arguments))
    link = "http://127.0.0.1:8800/sign-in?token=one-time"
    with browser.opened(link, is_secret=True):
        (arguments,) = started
        page = Path(arguments[-1].removeprefix("file://"))
        assert "one-time" not in " ".join(arguments)
        assert f"url={link}" in page.read_text()
        assert page.parent.stat().st_mode & 0o077 == 0
    assert not page.exists()
