"""Every officer's command gives the same verdict with every PKCS #11 module, and uses the key once (G4)."""

from __future__ import annotations

import functools
import itertools
import json
import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from security_domain import container, domain
from security_domain.azure import document
from security_domain.azure import domain as azure_domain
from security_domain.azure.recovery import AzureRecovery
from security_domain.azure.restore_blob import open_restore_blob
from security_domain.encoding import decode, encode
from security_domain.officers import certificate_pem, parse_officer, save_private_key
from security_domain.recovery import Recovery
from tests.support.card_readers import card_readers
from tests.support.officer_tokens import (
    CARD_MODULES,
    CARDS_ARE_INSTALLED,
    card_token,
    software_token,
    tpm_token,
)
from tests.support.piv_card import SLOTS
from tests.support.running_pool import mhsm
from tests.unit.cli.officer_workspace import write_attempt

pytestmark = [pytest.mark.slow, pytest.mark.needs("cards"), CARDS_ARE_INSTALLED]

TOKENS = [
    *map("-".join, itertools.product(CARD_MODULES, SLOTS)),
    *("tpm", "tpm-pin-for-each-use", "tpm-without-raw-rsa", "softhsm", "nss"),
]
TPM_KEYS = {
    "tpm": "",
    "tpm-pin-for-each-use": "--always-auth",
    "tpm-without-raw-rsa": "--allowed-mechanisms RSA-PKCS-OAEP,SHA256-RSA-PKCS-PSS",
}
FORBIDDEN = {"opensc-9d": "sign", "opensc-82": "sign", "opensc-9e": "decrypt", "tpm-without-raw-rsa": "sign"}
"""OpenSC restricts these slots if the certificate has no key usage. tpm2-pkcs11 needs raw RSA for PSS."""
OPERATIONS = {
    "check-share": ["decrypt", "sign"],
    "submit-share": ["decrypt", "sign"],
    "restore-blob": ["decrypt"],
    "approve": ["sign"],
}
GATE = ("opensc-9c", "check-share", "azure", "last", "valid")
ATTEMPT = "--attempt attempt --platform-root platform.crt --owner-root owner.crt"


def cells():
    commands = [
        *itertools.product(["check-share", "submit-share"], ["native", "azure"]),
        ("restore-blob", "azure"),  # it rejects the native format before it opens a key
        ("approve", "native"),  # it reads no file
    ]
    shares = [*itertools.product(["first", "last"], ["valid", "damaged"]), ("last", "stranger")]
    for kind, command, share in itertools.product(TOKENS, commands, shares):
        cell = (kind, *command, *share)
        # A TPM's key that cannot sign cannot activate the pool in which it would approve.
        if command[0] != "approve" or (share[1] != "damaged" and kind != "tpm-without-raw-rsa"):
            yield pytest.param(
                *cell, marks=[] if cell == GATE else [pytest.mark.full, pytest.mark.needs("tokens")]
            )


@contextmanager
def create_token(kind, directory, officer):
    if kind in TPM_KEYS:
        with tpm_token(directory, TPM_KEYS[kind]) as token:
            yield token
    elif kind in ("softhsm", "nss"):
        yield software_token(directory, kind)
    else:
        with card_readers() as readers:
            token, card = card_token(directory, readers, *kind.split("-"), officer)
            yield token
            assert card.lost_tries == 0


@pytest.fixture(scope="module")
def prepare(tmp_path_factory, officers, other_officers):
    """Return a function that provides a token and its exchange key. Consecutive cells share them."""
    directory = tmp_path_factory.mktemp("tokens")
    with ExitStack() as current:

        @functools.lru_cache(maxsize=1)
        def prepare_token(kind):
            current.close()
            own_directory = Path(tempfile.mkdtemp(dir=directory))
            token = current.enter_context(create_token(kind, own_directory, other_officers[0]))
            return token, write_attempt(token.directory, officers[2].certificate_der)

        yield prepare_token


@pytest.fixture(scope="module")
def strangers_pool(make_api_pool, officers):
    pool = make_api_pool(payment=True)
    pool.activate(officers, 2)
    return pool


def create_file(form, certificates, modulus):
    """Return a file, and its shares. The key could reject none of them by its size alone."""
    for _ in range(1000):
        new = domain.create("p", 1, certificates, 2)
        if form == "native":
            return new.file, [entry.share_jwe for entry in container.parse(new.file).officers]
        file = azure_domain.make(new.core, new.file, certificates, 2)
        shares = [share.token for share in document.parse(file).shares]
        if all(int.from_bytes(decode(share.split(".")[1])) < modulus for share in shares):
            return file, shares
    raise AssertionError("no file has only small ciphertexts")


def damage(file, share):
    key = share.split(".")[1]
    return file.replace(key.encode(), encode(decode(key)[:-1] + bytes([decode(key)[-1] ^ 1])).encode())


def expected_operations(command, form, position, share):
    """Return the operations that the command needs, in order."""
    if command == "check-share" and form == "azure":  # without a certificate, it tries each share
        if share != "valid":
            return ["decrypt"] * 3
        return ["decrypt"] * (1 if position == "first" else 3) + ["sign"]
    if share == "stranger" and command != "approve":
        return []
    return ["decrypt"] if share == "damaged" else OPERATIONS[command]


@pytest.mark.sampled("kind", "command", "form", "position", "share", count=80)
@pytest.mark.parametrize(("kind", "command", "form", "position", "share"), list(cells()))
def test_the_verdict_and_the_number_of_operations(
    request, monkeypatch, prepare, officers, kind, command, form, position, share
):
    token, exchange_key = prepare(kind)
    monkeypatch.chdir(token.directory)
    own = officers[2].certificate_der if share == "stranger" else token.certificate_der
    certificates = [officer.certificate_der for officer in officers[:2]]
    certificates.insert(0 if position == "first" else 2, own)
    Path("own.crt").write_bytes(certificate_pem(own))
    Path("other.crt").write_bytes(certificate_pem(officers[0].certificate_der))
    Path("other.key").write_bytes(save_private_key(officers[0].key))

    if command == "approve":
        result = approve(request, token, kind, certificates, position, share)
    else:
        result = use_share(token, exchange_key, officers[2], certificates, command, form, position, share)

    operations = expected_operations(command, form, position, share)
    if FORBIDDEN.get(kind) in operations:
        assert result.code == 1, result.output
        cause = (
            "the key must allow CKM_RSA_PKCS_PSS"
            if kind in TPM_KEYS
            else f"not permitted to {FORBIDDEN[kind]}"
        )
        assert cause in result.output
        operations = operations[: operations.index(FORBIDDEN[kind])]
    else:
        assert result.code == (0 if share == "valid" else 4), result.output
    count = len(operations)
    if kind == "tpm-without-raw-rsa":
        # The module decrypts twice for each success. A test value follows each failure.
        successes = share == "valid" and "decrypt" in operations
        count += successes + 2 * (operations.count("decrypt") - successes)
    assert result.operations in (count, None)


def use_share(token, exchange_key, receiver, certificates, command, form, position, share):
    modulus = parse_officer(token.certificate_der).public_key.public_numbers().n
    file, shares = create_file(form, certificates, modulus)
    Path("sd").write_bytes(
        damage(file, shares[0 if position == "first" else 2]) if share == "damaged" else file
    )
    if command == "check-share":
        result = token.mhsm("security-domain check-share --security-domain sd --officer-key KEY")
        assert ("this key opens a valid share" in result.output) == (result.code == 0)
        return result

    output = Path("output")
    output.unlink(missing_ok=True)
    if command == "submit-share":
        options = "--yes --security-domain sd --officer-key KEY --officer-certificate own.crt"
    else:
        pairs = ["--officer own.crt KEY", "--officer other.crt other.key"]
        options = f"--azure-file sd {' '.join(pairs if position == 'first' else reversed(pairs))}"
    result = token.mhsm(f"security-domain {command} {ATTEMPT} {options} --output output")
    assert output.exists() == (result.code == 0)
    if output.exists() and command == "submit-share":
        collector = Recovery if form == "native" else AzureRecovery
        assert collector(file, bytes(16), exchange_key, purpose="activation").submit(output.read_bytes())
    elif output.exists():
        assert open_restore_blob(output.read_bytes(), receiver.key, receiver.certificate_der)
    return result


def approve(request, token, kind, certificates, position, share):
    """Have the token give the first or the last approval of a change."""
    if share == "stranger":
        pool = request.getfixturevalue("strangers_pool")
    else:
        pool = request.getfixturevalue("make_api_pool")(payment=True)
        request.addfinalizer(pool.down)
        activate(request, pool, token, kind, certificates)
    data_dir = ["--data-dir", str(pool.directory)]
    mhsm("payment", "cancel", *data_dir, check=False)
    mhsm("payment", "lmk", "create", "--lmk", "5", "--test", *data_dir, check=False)  # it may exist
    mhsm("payment", "authorize", "import", "--lmk", "5", *data_dir)
    if position == "last":
        mhsm("payment", "approve", "--yes", "--officer-key", "other.key", *data_dir)
    result = token.mhsm(f"payment approve --yes --officer-key KEY --json --data-dir {pool.directory}")
    if result.code == 0:
        ceremony = json.JSONDecoder().raw_decode(result.output[result.output.index("{") :])[0]["ceremony"]
        assert ceremony["approvals"][-1]["officer"] == parse_officer(token.certificate_der).thumbprint
    return result


def activate(request, pool, token, kind, certificates):
    """An activation needs every officer. A card's key is used from a file: some slots cannot submit."""
    data_dir = f"--data-dir {pool.directory}"
    for number, certificate in enumerate(certificates):
        Path(f"{number}.crt").write_bytes(certificate_pem(certificate))
    for file in ("new-sd", "activation"):
        Path(file).unlink(missing_ok=True)
    download = "download --required 2 --officer 0.crt 1.crt 2.crt --output new-sd --attempt-output activation"
    mhsm(*f"security-domain {download} {data_dir}".split())
    files = f"--attempt activation --security-domain new-sd {data_dir}"
    submit = f"security-domain submit-share --yes {files} --officer-key"
    holders = request.getfixturevalue("officers")[:2]
    if kind.startswith(tuple(CARD_MODULES)):
        holders.append(request.getfixturevalue("other_officers")[0])
    else:
        result = token.mhsm(f"{submit} KEY")
        assert result.code == 0, result.output
    for holder in holders:
        Path("holder.key").write_bytes(save_private_key(holder.key))
        mhsm(*submit.split(), "holder.key")
    pool.await_states(["SERVING"] * 3)
