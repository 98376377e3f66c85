"""Officers' commands with real software tokens: selection, mechanisms, and which token gets which PIN."""

from __future__ import annotations

import re
import subprocess
from array import array
from contextlib import contextmanager
from itertools import product
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from hsm_pool.cli.main import mhsm
from hsm_pool.cli.security_domain import officer_keys
from security_domain import domain
from security_domain.officers import certificate_der
from tests.support.card_readers import LIBRARIES
from tests.support.software_tokens import MHSM, NEEDS_TOKENS, SOFTHSM, OfficerMachine
from tests.unit.cli.officer_workspace import check, damaged_shares, with_first_share

pytestmark = [*NEEDS_TOKENS, pytest.mark.slow]


def uri(attributes: str) -> str:
    return f"pkcs11:{attributes}?module-path={SOFTHSM}"


def check_token(attributes: str, pin: str = "pin-a", file: str = "domain-1"):
    return check(file, uri(attributes), "--password-file", "-", stdin=pin)


def check_suggestion(error: str, index: int):
    suggested = re.findall(r"^hint: '(pkcs11:.*)'$", error, re.MULTILINE)[index]
    return check("domain-1", suggested, "--password-file", "a.pin")


class Cards:
    """The SoftHSM tokens "a" and "b", with the PINs "pin-a" and "pin-b"."""

    def __init__(self, pkcs11) -> None:
        self.pkcs11 = pkcs11
        self.logins: list[tuple[str, str]] = []
        self.flags = 0
        """Added to each token's flags, because SoftHSM never locks a PIN."""

    def add_key(self, label: str, officer, *mechanisms: str, **attributes) -> None:
        pkcs11 = self.pkcs11
        der = officer.key.private_bytes(Encoding.DER, PrivateFormat.TraditionalOpenSSL, NoEncryption())
        template = pkcs11.util.rsa.decode_rsa_private_key(der)
        attributes = {"TOKEN": True, "LABEL": "my key", "ID": b"\xff\x01"} | attributes
        mapper = pkcs11.attributes.AttributeMapper()
        if mechanisms:
            mapper.register_handler(pkcs11.Attribute.ALLOWED_MECHANISMS, bytes, bytes)
            attributes["ALLOWED_MECHANISMS"] = array("L", [pkcs11.Mechanism[name] for name in mechanisms])
        token = pkcs11.lib(SOFTHSM).get_token(token_label=label)
        with token.open(rw=True, user_pin=f"pin-{label}", attribute_mapper=mapper) as session:
            session.create_object(
                template | {pkcs11.Attribute[name]: value for name, value in attributes.items()}
            )

    def observe(self, token):
        def open_session(user_pin=None):
            self.logins.append((token.label, user_pin))
            return token.open(user_pin=user_pin)

        return SimpleNamespace(
            label=token.label, serial=token.serial, flags=token.flags | self.flags, open=open_session
        )


@pytest.fixture
def cards(workspace, officers, monkeypatch):
    import pkcs11.attributes

    from hsm_pool.cli.security_domain import token_keys

    Path("tokens").mkdir()
    Path("softhsm2.conf").write_text(f"directories.tokendir = {workspace.directory}/tokens\n")
    monkeypatch.setenv("SOFTHSM2_CONF", "softhsm2.conf")
    for label in "ab":
        command = f"softhsm2-util --init-token --free --label {label} --pin pin-{label} --so-pin 0000"
        subprocess.run(command.split(), check=True, capture_output=True)
        Path(f"{label}.pin").write_text(f"pin-{label}\n")
    created = Cards(pkcs11)
    created.add_key("a", officers[0])
    find = token_keys.found_token

    @contextmanager
    def observed(selected):
        with find(selected) as token:
            yield created.observe(token)

    monkeypatch.setattr(token_keys, "found_token", observed)
    monkeypatch.setattr(officer_keys, "has_terminal", lambda: False)
    yield created
    pkcs11.unload(SOFTHSM)


def test_every_selecting_attribute_is_enforced(cards):
    library = cards.pkcs11.lib(SOFTHSM)
    token = library.get_token(token_label="a")
    right = {
        "token": "a",
        "serial": token.serial.decode(),
        "manufacturer": "SoftHSM%20project",
        "model": "SoftHSM%20v2",
        "slot-id": token.slot.slot_id,
        "slot-description": token.slot.slot_description,
        "slot-manufacturer": "SoftHSM%20project",
        "library-description": "Implementation%20of%20PKCS11",
        "library-manufacturer": "SoftHSM",
        "library-version": "{}.{}".format(*library.library_version),
        "object": "my%20key",
        "id": "%FF%01",
        "type": "private",
    }

    def run(changes):
        cards.logins.clear()
        return check_token(";".join(f"{name}={value}" for name, value in (right | changes).items()))

    assert run({}).exit_code == 0
    messages = {"object": "no RSA private key", "id": "no RSA private key", "type": "must be private"}
    for name in right:
        for value in ("7", ""):
            error = run({name: value}).stderr
            assert messages.get(name, "no token matches") in error, (name, value)
            assert len(cards.logins) == (name in ("object", "id"))
            if name != "type":
                assert re.search(f"differs in {name}(;|$)", error, re.MULTILINE), error
                assert check_suggestion(error, 0).exit_code == 0
    for name, padding in product(right.keys() - {"object", "id", "type"}, ("%00%00", "%20%20", "%20%00")):
        assert run({name: f"{right[name]}{padding}"}).exit_code == 0, (name, padding)


def test_a_missing_module_and_ambiguous_uris_name_the_cause(cards, officers):
    for module in ("/missing.so", Path("1.crt").absolute()):
        assert "cannot load the PKCS #11 module" in check("domain-1", f"pkcs11:?module-path={module}").stderr
    assert "2 tokens match" in check_token("object=my%20key").stderr
    slot = cards.pkcs11.lib(SOFTHSM).get_token(token_label="a").slot.slot_id
    assert "must have token or serial" in check_token(f"slot-id={slot}").stderr
    assert cards.logins == []
    cards.add_key("a", officers[1], LABEL="second")
    error = check_token("token=a").stderr
    assert "2 RSA private keys" in error
    assert [check_suggestion(error, index).exit_code for index in (0, 1)] == [0, 0]


def test_an_id_in_hexadecimal_is_explained(cards):
    error = check_token("token=a;id=ff01").stderr
    assert "each byte of an id needs its own '%'" in error
    assert "id=%FF%01?" in error


@pytest.mark.parametrize("label", ["a", "b"])
def test_a_key_of_another_type_is_named_as_the_cause(cards, label):
    options = f"--token-label {label} --pin pin-{label} --keypairgen --key-type EC:prime256v1 --id 07"
    subprocess.run(
        f"pkcs11-tool --module {SOFTHSM} --login {options}".split(), check=True, capture_output=True
    )
    cards.pkcs11.unload(SOFTHSM)
    ended = check_token(f"token={label};id=%07", f"pin-{label}")
    assert (ended.exit_code, "the key that matches is not an RSA key" in ended.stderr) == (1, True)


@pytest.mark.parametrize(("implementation", "has_oaep"), [("nss", True), ("softhsm", False)])
def test_a_software_token_removes_the_padding_itself_if_it_can(tmp_path, officers, implementation, has_oaep):
    card = OfficerMachine(tmp_path / "card", implementation)
    own = certificate_der((card.directory / "officer.crt").read_bytes())
    file = domain.create("p", 1, [own, *(o.certificate_der for o in officers[1:])], 2).file
    (card.directory / "sd").write_bytes(file)
    name, _, module = card.uri.partition("?module-path=")
    calls = card.run(
        f"PKCS11SPY={module} PKCS11SPY_OUTPUT=calls {MHSM} security-domain check-share --security-domain sd "
        f"--officer-key '{name}?module-path={LIBRARIES}/pkcs11-spy.so' --password-file - >/dev/null; "
        "grep -o 'CKM_[A-Z0-9_]*' calls"
    ).split()
    assert calls[0] == "CKM_RSA_PKCS_OAEP"
    assert ("CKM_RSA_X_509" not in calls) == has_oaep


@pytest.mark.parametrize("file", ["domain-1", "azure-1"])
@pytest.mark.parametrize(
    ("mechanisms", "attributes", "code", "message"),
    [
        (["RSA_X_509"], {}, 0, "valid share"),
        (["RSA_X_509", "SHA256_RSA_PKCS_PSS"], {}, 0, "valid share"),
        ([], {"ALWAYS_AUTHENTICATE": True}, 0, "valid share"),
        (["RSA_PKCS"], {}, 1, "unsupported mechanism"),
        ([], {"SIGN": False}, 1, "not permitted to sign"),
        ([], {"DECRYPT": False}, 1, "not permitted to decrypt"),
    ],
)
def test_restricted_keys(cards, officers, file, mechanisms, attributes, code, message):
    cards.add_key("b", officers[1], *mechanisms, **attributes)
    ended = check_token("token=b", "pin-b", file)
    assert (ended.exit_code, message in ended.output) == (code, True), ended.output


def test_a_wrong_pin_is_sent_once(cards):
    ended = check_token("token=a", "\ufeffhunter2\r\n")  # a passphrase would have two readings
    assert "the PIN is wrong" in ended.stderr
    assert "hunter2" not in ended.output
    assert cards.logins == [("a", "hunter2")]
    assert "warning: the last PIN" in check_token("token=a").stderr


@pytest.mark.parametrize(
    ("flag", "message"), [("LOCKED", "PIN is locked"), ("FINAL_TRY", "one more wrong PIN")]
)
def test_a_file_is_not_tried_on_a_locked_or_almost_locked_token(cards, flag, message):
    cards.flags = cards.pkcs11.TokenFlag[f"USER_PIN_{flag}"]
    assert message in check_token("token=a").stderr
    assert cards.logins == []


@pytest.mark.parametrize(("pin", "code"), [("pin-a", 0), ("hunter2", 1)])
def test_the_prompt_names_the_token_and_asks_once(cards, monkeypatch, pin, code):
    monkeypatch.setattr(officer_keys, "has_terminal", lambda: True)
    ended = check("domain-1", uri("token=a"), stdin=f"{pin}\npin-a\n")
    assert (ended.exit_code, ended.output.count("PIN of token 'a'")) == (code, 1)
    assert pin not in ended.output
    assert cards.logins == [("a", pin)]


def test_a_card_that_is_swapped_during_the_prompt_gets_no_pin(cards, monkeypatch):
    def swap(_prompt):
        cards.pkcs11.unload(SOFTHSM)
        for options in ("--delete-token --token a", "--init-token --free --label a --pin 1111 --so-pin 0000"):
            subprocess.run(f"softhsm2-util {options}".split(), check=True, capture_output=True)
        return b"pin-a"

    monkeypatch.setattr(officer_keys, "has_terminal", lambda: True)
    monkeypatch.setattr(officer_keys, "_ask", swap)
    assert "was replaced" in check("domain-1", uri("token=a")).stderr
    assert cards.logins == []


@pytest.mark.parametrize(
    ("files", "code", "logins"),
    [
        (["a.pin"], 2, ""),
        ([f"{uri('token=a')}=a.pin", "a.pin"], 2, "a"),
        ([f"{uri('token=%62')}=b.pin", f"{uri('token=a')}=a.pin"], 0, "ab"),
    ],
)
def test_restore_blob_gives_each_token_only_its_own_pin(cards, workspace, officers, files, code, logins):
    cards.add_key("b", officers[1])
    ended = restore_blob(workspace, uri("token=a"), uri("token=b"), files)
    assert ended.exit_code == code, ended.output
    assert cards.logins == [(label, f"pin-{label}") for label in logins]


def test_restore_blob_takes_two_keys_on_one_token(cards, workspace, officers):
    cards.add_key("a", officers[1], LABEL="second")
    keys = [uri("token=a;object=my%20key"), uri("token=a;object=second")]
    ended = restore_blob(workspace, *keys, [f"{key}=a.pin" for key in keys])
    assert ended.exit_code == 0, ended.output


def restore_blob(workspace, first, second, password_files):
    command = (
        f"restore-blob --azure-file azure-1 --output blob --officer 1.crt {first} --officer 2.crt {second}"
    )
    options = [f"--password-file={file}" for file in password_files]
    return CliRunner().invoke(mhsm, ["security-domain", *workspace.options(*command.split(), *options)])


@pytest.mark.parametrize("implementation", ["softhsm", "nss"])
def test_a_damaged_share_is_not_blamed_on_the_token(tmp_path, monkeypatch, officers, implementation):
    card = OfficerMachine(tmp_path / "card", implementation)
    monkeypatch.chdir(card.directory)
    own = certificate_der(Path("officer.crt").read_bytes())
    Path("sd").write_bytes(domain.create("p", 1, [own, *(o.certificate_der for o in officers[1:])], 2).file)
    damaged = with_first_share("sd", damaged_shares("sd")[0])
    assert "cannot be decrypted" in card.use_key(f"check-share --security-domain {damaged}", 4)
    card.pin = "hunter2"
    assert "the PIN is wrong" in card.use_key("check-share --security-domain sd", 1)
