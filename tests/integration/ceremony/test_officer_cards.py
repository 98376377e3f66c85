"""What officers meet with PIV cards behind OpenSC and ykcs11: PINs, failures, URIs and a single reader."""

from __future__ import annotations

import json
import os
import re
import shlex
import sys
from dataclasses import replace
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from security_domain import domain
from security_domain.azure.restore_blob import open_restore_blob
from security_domain.officers import certificate_der
from tests.support import tutorials
from tests.support.card_readers import Removed, card_readers
from tests.support.officer_tokens import CARD_MODULES, TPM, card_token, card_uri, shell, tpm_token
from tests.support.piv_card import PIN, PivCard, StatusError
from tests.support.running_pool import ROOT
from tests.support.software_tokens import NEEDS_TOKENS
from tests.unit.cli.officer_workspace import create_workspace
from tests.unit.tools.ceremony_runner.helpers import make_administrator
from tests.unit.tools.ceremony_runner.workspace import Terminal

pytestmark = [*NEEDS_TOKENS, pytest.mark.slow, pytest.mark.usefixtures("workspace")]

CHECK = "security-domain check-share --security-domain domain-1 --officer-key KEY"
ATTEMPT = "--attempt attempt --platform-root platform.crt --owner-root owner.crt"
RESTORE = f"security-domain restore-blob --azure-file azure-1 --output blob {ATTEMPT}"
INSERT = "and press Enter, or Ctrl-C to stop"


@pytest.fixture
def workspace(tmp_path, monkeypatch, officers, other_officers):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", f"{Path(sys.executable).parent}:{os.environ['PATH']}")
    return create_workspace(tmp_path, officers, other_officers)


@pytest.fixture
def readers(monkeypatch):
    with card_readers() as started:
        for name, value in started.variables.items():
            monkeypatch.setenv(name, value)
        yield started


@pytest.fixture(params=CARD_MODULES)
def module(request):
    return request.param


@pytest.fixture
def insert(tmp_path, readers, module, officers):
    return lambda slot="9c": card_token(tmp_path, readers, module, slot, officers[0])


@pytest.fixture
def cards(officers):
    return [PivCard(number).store("9c", o.key, o.certificate_der) for number, o in enumerate(officers, 1)]


@pytest.fixture
def terminal():
    started = []

    def start(command):
        started.append(Terminal("-ec", command, program="bash"))
        return started[-1]

    yield start
    for each in started:
        each.process.kill()
        assert PIN.encode() not in each.shown


def assert_failure(result, cause):
    assert (result.code, cause in result.output) == (1, True), result.output


def suggestions(result):
    return re.findall(r"^hint: '(pkcs11:.*)'$", result.output, re.MULTILINE)


@pytest.mark.parametrize("slot", ["9a", "9c"])
def test_each_wrong_pin_costs_one_try_until_the_card_locks(insert, terminal, slot):
    token, card = insert(slot)
    for lost in (1, 2):
        assert_failure(token.mhsm(CHECK, pin="000000"), "the PIN is wrong")
        assert card.lost_tries == lost
    assert_failure(token.mhsm(CHECK, pin="000000"), "one more wrong PIN locks")
    assert card.lost_tries == 2

    typed = terminal(f"mhsm {CHECK}".replace("KEY", shlex.quote(token.uri)))
    typed.until("PIN of token")
    typed.type("000000\n")
    assert (typed.end(), card.lost_tries) == (1, 3)
    assert_failure(token.mhsm(CHECK), "the PIN is locked")
    assert card.operations == 0


def test_a_pin_of_the_wrong_length_is_explained(insert):
    token, card = insert()
    for length in (1, 3, 9, 48, 49, 200):
        assert_failure(token.mhsm(CHECK, pin="1" * length), "the PIN has the wrong length")
    assert card.lost_tries == 0


def test_a_pin_file_works_as_editors_save_it(insert):
    token, card = insert()
    for encoding, ending in [(e, n) for e in ("utf-8", "utf-8-sig", "utf-16") for n in ("", "\n", "\r\n")]:
        Path("saved").write_bytes(f"{PIN}{ending}".encode(encoding))
        ended = token.execute([*CHECK.replace("KEY", token.uri).split(), "--password-file=saved"])
        assert ended.returncode == 0, ended.stderr
    assert card.lost_tries == 0


def test_white_space_around_a_rejected_pin_is_pointed_out(insert):
    token, card = insert()
    for pin in (f"{PIN} ", f" {PIN}", f"{PIN}\t\r", f"{PIN}\u00a0", f"{PIN}    "):
        card.tries = 3
        assert_failure(token.mhsm(CHECK, pin=pin), "the PIN in the file has white space around it")
    assert card.lost_tries == 4, "the last PIN is too long to be sent"
    assert "white space" not in token.mhsm(CHECK, pin="000 000").output


@pytest.mark.parametrize("slot", ["9a", "9c", "9d"])
@pytest.mark.parametrize("file", ["domain-1", "azure-1"])
def test_a_failed_card_is_not_blamed_on_the_share(insert, slot, file):
    token, card = insert(slot)
    for failure, cause in [
        (StatusError(0x6982), "if the key needs a touch"),
        (StatusError(0x6F00), "the token failed"),
        (None, "returned an invalid decryption"),
        (Removed(), "the token was removed"),
    ]:

        def fail(failure=failure):
            if failure:
                raise failure

        card.before_operation = fail
        card.is_faulty = True
        assert_failure(token.mhsm(CHECK.replace("domain-1", file)), cause)
        assert card.lost_tries == 0


@pytest.mark.parametrize("replacement", [False, True])
def test_a_card_that_leaves_during_the_prompt_is_reported(readers, module, cards, terminal, replacement):
    readers.insert(cards[0])
    typed = terminal(f"mhsm {CHECK}".replace("KEY", f"'pkcs11:id=%02?module-path={CARD_MODULES[module]}'"))
    typed.until("PIN of token")
    readers.remove()
    if replacement:
        readers.insert(cards[1])
    typed.type("000000\n")
    typed.until("the PIN was not sent" if replacement else "the token was removed")
    assert (typed.end(), cards[1].lost_tries) == (1, 0)


def test_the_uris_that_p11tool_prints_work(insert, module, tmp_path):
    token, _ = insert()
    path = CARD_MODULES[module]
    for listing in ("--list-token-urls", "--login --list-privkeys --only-urls"):
        (printed,) = shell(f"p11tool --provider {path} {listing}", tmp_path, {"GNUTLS_PIN": PIN}).split()
        assert replace(token, uri=f"{printed}?module-path={path}").mhsm(CHECK).code == 0


@pytest.mark.needs("pkcs11-tool")
def test_the_uris_that_pkcs11_tool_prints_work(tmp_path, officers):
    with tpm_token(tmp_path) as token:
        certificates = [token.certificate_der, *(officer.certificate_der for officer in officers[1:])]
        Path("domain-1").write_bytes(domain.create("p", 1, certificates, 2).file)
        tool = f"{ROOT}/.programs/pkcs11-tool/pkcs11-tool --module {TPM} --token-label tpm"
        listing = shell(f"{tool} -L --login --pin {PIN} -O --type privkey", tmp_path, token.variables)
        printed = re.findall(r"pkcs11:.*token=tpm.*", listing)
        assert ["id=%7331" in uri for uri in printed] == [False, True]
        for uri in printed:
            result = replace(token, uri=f"{uri}?module-path={TPM}").mhsm(CHECK)
            assert result.code == 0, result.output


def test_a_card_in_two_slots_gets_a_uri_for_each(insert, readers, officers):
    token, card = insert()
    twin = readers.insert(PivCard(card.serial).store("9c", officers[0].key, officers[0].certificate_der), 1)
    result = token.mhsm(CHECK)
    assert_failure(result, "2 tokens match the URI; they differ in slot-id")
    assert [replace(token, uri=uri).mhsm(CHECK).code for uri in suggestions(result)] == [0, 0]
    assert (card.operations, twin.operations) == (2, 2)


@pytest.mark.parametrize("slot", ["9a", "9c", "9d", "9e"])
def test_opensc_follows_the_certificates_key_usage(tmp_path, readers, officers, slot):
    officer = officers[0]
    model = x509.load_der_x509_certificate(officer.certificate_der)
    validity = (
        model.not_valid_before_utc.replace(tzinfo=None),
        model.not_valid_after_utc.replace(tzinfo=None),
    )
    builder = x509.CertificateBuilder(model.issuer, model.subject, model.public_key(), 1, *validity)
    for signs, decrypts in [(True, True), (True, False), (False, True)]:
        usage = x509.KeyUsage(signs, False, decrypts, *[False] * 6)
        certificate = builder.add_extension(usage, critical=True).sign(officer.key, hashes.SHA256())
        restricted = replace(officer, certificate_der=certificate.public_bytes(serialization.Encoding.DER))
        result = card_token(tmp_path, readers, "opensc", slot, restricted)[0].mhsm(CHECK)
        if signs:
            assert result.code == 0, result.output
        else:
            assert_failure(result, "not permitted to sign")


def restore_command(uris):
    return f"mhsm {RESTORE} " + " ".join(f"--officer {n}.crt '{uri}'" for n, uri in enumerate(uris, 1))


def swap_cards_for_restore_blob(typed, readers, cards, workspace):
    for number, card in enumerate(cards[:2], 1):
        typed.until(f"insert the token of {number}.crt {INSERT}")
        typed.type(f"{PIN}\n")  # too early: it is neither shown nor sent
        typed.until(f"insert the token of {number}.crt {INSERT}")
        readers.insert(card)
        typed.type("\n")
        typed.until("PIN of token")
        typed.type(f"{PIN}\n")
    typed.until("wrote blob")
    receiver = workspace.officers[3]
    assert open_restore_blob(Path("blob").read_bytes(), receiver.key, receiver.certificate_der)
    assert [(card.operations, card.lost_tries) for card in cards] == [(1, 0), (1, 0), (0, 0)]


@pytest.mark.parametrize("has_serial", [True, False])
def test_restore_blob_needs_only_one_reader(workspace, readers, module, cards, terminal, has_serial):
    any_card = f"pkcs11:id=%02?module-path={CARD_MODULES[module]}"
    typed = terminal(restore_command(card_uri(module, c, "9c") if has_serial else any_card for c in cards))
    swap_cards_for_restore_blob(typed, readers, cards, workspace)
    assert typed.end() == 0


def test_a_plan_needs_only_one_reader(workspace, readers, module, cards, terminal):
    uris = [card_uri(module, card, "9c") for card in cards]
    commands = [restore_command(uris[:2]), f"mhsm {CHECK}".replace("KEY", f"'{uris[2]}'")]
    steps = [
        {"actor": "officers", "action": "Acts.", "expected": "Done.", "command": shlex.split(c)}
        for c in commands
    ]
    Path("plan").write_text(json.dumps({"title": "Cards", "purpose": "Swaps cards.", "steps": steps}))
    make_administrator(Path("administrator").absolute())
    typed = terminal("mhsm ceremony run ./plan --output transcript --data-dir administrator")
    typed.until("continue / abort: ")
    typed.type("continue\n")
    swap_cards_for_restore_blob(typed, readers, cards, workspace)
    typed.until("continue / abort: ")
    typed.type("continue\n")
    typed.until(f"insert the token {INSERT}")
    readers.insert(cards[2])
    typed.type("\n")
    typed.until("PIN of token")
    typed.type(f"{PIN}\n")
    assert (typed.end(), cards[2].operations) == (0, 2)
    assert PIN not in Path("transcript").read_text()


@pytest.mark.usefixtures("readers")
def test_the_wait_for_a_card_ends(module, cards, terminal):
    command = restore_command(card_uri(module, card, "9c") for card in cards)
    typed = terminal(command)
    for _ in range(10):
        typed.until(INSERT)
        typed.type("\n")
    typed.until("the token of 1.crt was not inserted")
    assert typed.end() == 1

    typed = terminal(command)
    typed.until(INSERT)
    typed.type("\x03")
    assert typed.end() == 130

    Path("pin").write_text(PIN)
    script = f"mhsm {CHECK} --password-file pin".replace("KEY", f"'{card_uri(module, cards[0], '9c')}'")
    for unattended in (f"{command} </dev/null", script):
        typed = terminal(unattended)
        typed.until("no token matches the URI")
        assert typed.end() == 1


def test_restore_blob_takes_a_module_and_a_link_to_it(insert, readers, module, cards):
    token, _ = insert()
    readers.insert(cards[1], 1)
    Path("link.so").symlink_to(CARD_MODULES[module])
    second = card_uri(module, cards[1], "9c").replace(CARD_MODULES[module], str(Path("link.so").absolute()))
    result = token.mhsm(
        f"{RESTORE} --officer 1.crt KEY --officer 2.crt {second} --password-file {second}=pin"
    )
    assert result.code == 0, result.output


def test_the_guides_recipe(readers, module, officers, terminal):
    guide = (ROOT / "docs/guides/operating/officer-tokens.md").read_text()
    prepare, check = tutorials.steps(tutorials.section(guide, "Prepare a PIV card"))
    card = readers.insert(PivCard(1))
    typed = terminal(prepare.commands)
    assert typed.end() == 0, typed.shown

    own = certificate_der(Path("officer-1.crt").read_bytes())
    file = domain.create("p", 1, [*(officer.certificate_der for officer in officers[1:]), own], 2).file
    Path("security-domain.json").write_bytes(file)
    typed = terminal(check.commands.replace("opensc-pkcs11.so", Path(CARD_MODULES[module]).name))
    typed.until("PIN of token")
    typed.type(f"{PIN}\n")
    typed.until("this key opens a valid share")
    assert (typed.end(), card.lost_tries) == (0, 0)


def test_a_tpm_that_locks_says_so(tmp_path):
    with tpm_token(tmp_path) as token:
        assert "%00" in token.uri, "p11tool prints the model's padding"
        for _ in range(3):
            assert_failure(token.mhsm(CHECK, pin="000000"), "the PIN is wrong")
        assert_failure(token.mhsm(CHECK), "the PIN is locked")
