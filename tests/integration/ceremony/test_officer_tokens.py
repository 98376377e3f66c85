"""Offline officers whose keys stay on tokens activate, unlock and recover a pool (G3, G4)."""

from __future__ import annotations

import json
import shlex
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.software_tokens import MHSM, NEEDS_TOKENS, OfficerMachine
from tests.support.unprivileged_machine import Machine, unprivileged_machine

pytestmark = [*NEEDS_TOKENS, pytest.mark.pool, pytest.mark.slow]


class Administrator:
    def __init__(self, enter: list[str], directory: Path) -> None:
        directory.mkdir()
        self.directory = directory
        self.machine = Machine([*enter, f"--wd={directory}"], directory)

    def mhsm(self, command: str, code: int = 0, stdin: str = "") -> str:
        ended = self.machine.run(
            *shlex.split(f"{MHSM} {command}"), code=code, input=stdin, start_new_session=True
        )
        return ended.stdout + ended.stderr

    def collect_share(self, officer: OfficerMachine, attempt: str, domain: str = "sd") -> str:
        for file in (attempt, domain, "pool/pki/platform-root.crt", "pool/pki/owner-root.crt"):
            shutil.copy(self.directory / file, officer.directory)
        officer.run(f"test ! -e {self.directory}; test $(wc -l </proc/net/route) -le 1")
        officer.use_key(
            f"submit-share --yes --attempt {attempt} --security-domain {domain} "
            "--officer-certificate officer.crt --platform-root platform-root.crt --owner-root owner-root.crt "
            f"--output {attempt}.share"
        )
        return self.mhsm(
            f"security-domain submit-share --yes --attempt {attempt} "
            f"--submission {officer.directory}/{attempt}.share"
        )


@pytest.fixture
def admin(tmp_path: Path) -> Iterator[Administrator]:
    with unprivileged_machine() as enter:
        administrator = Administrator(enter, tmp_path / "administrator")
        try:
            administrator.mhsm("up --attended --payment")
            yield administrator
        finally:
            administrator.mhsm("down")


def files_with_a_pin(directory: Path, officers: list[OfficerMachine]) -> list[str]:
    search = ["grep", "--recursive", "--files-with-matches", "--fixed-strings", "--file=-", directory]
    pins = "\n".join(officer.pin for officer in officers)
    return subprocess.run(search, input=pins, capture_output=True, text=True, check=False).stdout.split()


@pytest.mark.sampled
@pytest.mark.parametrize("implementation", ["softhsm", "nss"])
def test_three_tokens_activate_and_two_unlock_and_recover(admin, tmp_path, implementation):
    officers = [OfficerMachine(tmp_path / f"officer-{number}", implementation) for number in (1, 2, 3)]
    first, second, third = officers
    certificates = [f"--officer {officer.directory}/officer.crt" for officer in officers]
    admin.mhsm(
        f"security-domain download --required 2 {' '.join(certificates)} "
        "--output sd --azure-output azure --attempt-output activation"
    )
    admin.collect_share(first, "activation")
    admin.collect_share(second, "activation")
    assert "the pool is active" in admin.collect_share(third, "activation")
    admin.mhsm("key create signer --type EC --curve P-256")
    admin.mhsm("crypto sign signer --algorithm ES256 --file sd --output signature")

    admin.mhsm("down")
    admin.mhsm("up")
    admin.mhsm("key list", 3)
    admin.mhsm("security-domain init-recovery --output unlock")
    admin.collect_share(first, "unlock")
    assert "the pool is unlocked" in admin.collect_share(third, "unlock")
    admin.mhsm("backup create --output backup")

    admin.mhsm("down")
    (admin.directory / "pool").rename(admin.directory / "lost")
    admin.mhsm("up --attended --payment")
    admin.mhsm("security-domain upload --security-domain azure --attempt-output recovery")
    admin.collect_share(second, "recovery", "azure")
    assert "recovered security domain" in admin.collect_share(third, "recovery", "azure")
    *_, last = admin.mhsm("audit query --partition 0 --operation SubmitShare --json").splitlines()
    assert len(json.loads(last)["properties"]["ceremonyResult"]["approvals"]) == 2
    admin.mhsm("backup restore --from backup --yes")
    admin.mhsm("crypto verify signer --algorithm ES256 --file sd --signature signature")

    for domain in ("sd", "azure"):
        assert "opens a valid share" in third.use_key(f"check-share --security-domain {domain}")
    assert third.uri in (third.directory / "processes").read_text(), "the search covers process arguments"
    (tmp_path / "planted").write_text(third.pin)
    assert files_with_a_pin(tmp_path, officers) == [str(tmp_path / "planted")]


@pytest.mark.sampled
@pytest.mark.parametrize("implementation", ["softhsm", "nss"])
def test_a_token_and_a_file_are_a_quorum(admin, tmp_path, implementation):
    card = OfficerMachine(tmp_path / "card", implementation)
    activate_with_one_token(admin, card)
    admin.mhsm("down")
    admin.mhsm("up")
    admin.mhsm("security-domain init-recovery --output unlock")
    admin.collect_share(card, "unlock")
    assert "the pool is unlocked" in submit_with_file(admin, "unlock", 2)


def test_a_token_in_a_plan_and_a_payment_approval(admin, tmp_path):
    card = OfficerMachine(tmp_path / "card", "softhsm")
    activate_with_one_token(admin, card)
    admin.machine.variables["SOFTHSM2_CONF"] = str(card.directory / "softhsm2.conf")
    admin.mhsm("payment lmk create --lmk 5 --test")
    admin.mhsm("payment authorize import --lmk 5")
    assert "1 of 2" in admin.mhsm(
        f"payment approve --yes --officer-key {card.uri} --password-file -", 0, card.pin
    )
    assert "2 of 2" in admin.mhsm("payment approve --yes --officer-key officers/officer-2.key")

    admin.mhsm("down")
    admin.mhsm("up")
    plans = {plan["name"]: plan for plan in json.loads(admin.mhsm("ceremony list --json"))["plans"]}
    answers = {
        "parameters": {"officer_a_key": card.uri, "security_domain": "sd"},
        "confirm": ["continue"] * plans["recovery"]["steps"],
    }
    (admin.directory / "answers").write_text(json.dumps(answers))
    (tmp_path / "pin").write_text(card.pin)
    printed = admin.mhsm(
        f"ceremony run recovery --answers answers --output transcript --password-file {card.uri}=../pin"
    )
    assert "the pool is unlocked" in printed
    assert card.pin not in printed
    admin.mhsm("ceremony verify transcript")
    assert files_with_a_pin(tmp_path, [card]) == [str(tmp_path / "pin")]


def activate_with_one_token(admin: Administrator, card: OfficerMachine) -> None:
    admin.mhsm("officers create --output-dir officers")
    admin.mhsm(
        "security-domain download --required 2 --output sd --attempt-output activation "
        f"--officer {card.directory}/officer.crt officers/officer-2.crt officers/officer-3.crt"
    )
    admin.collect_share(card, "activation")
    submit_with_file(admin, "activation", 2)
    assert "the pool is active" in submit_with_file(admin, "activation", 3)


def submit_with_file(admin: Administrator, attempt: str, number: int) -> str:
    return admin.mhsm(
        f"security-domain submit-share --yes --attempt {attempt} --security-domain sd "
        f"--officer-key officers/officer-{number}.key"
    )
