"""G7: the audit log says what each ceremony decided, and proves which officers approved it."""

from __future__ import annotations

import base64
import json
import os
import re
import ssl
import subprocess
from collections import Counter
from dataclasses import replace
from datetime import timedelta

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from hsm_pool import limits
from hsm_pool.data_directory.pool_files import ADMISSION_POLICY
from hsm_pool.errors import CeremonyState, ShareRefused
from hsm_pool.tools.development import development_officers
from hsm_pool.tools.development.development_officers import approved_pool
from security_domain import approval, submission
from security_domain.azure import document as azure_document
from security_domain.cancellation import make_cancellation
from security_domain.encoding import decode, encode
from security_domain.officers import CERTIFICATE_BYTES_MAX, OFFICERS_MAX, RSA_BITS_MAX, save_private_key
from tests.support.ceremony_records import (
    assert_describes,
    read_log,
    records_of,
    results,
    root_digests,
    thumbprints,
    verified_statements,
)
from tests.support.ceremony_scripts import Participants, activate, restore_blob, run_ceremony
from tests.support.in_process.regions import InProcessRegions
from tests.support.rest_client import DOWNLOAD, UPLOAD, RestClient, download_body
from tests.support.running_pool import ROOT, TestOfficer, mhsm, until
from tests.unit.security_domain.helpers import self_signed

pytestmark = pytest.mark.slow


def certificates(officers):
    return [officer.certificate_der for officer in officers]


@pytest.fixture(scope="module")
def people(make_api_pool, officers):
    """An active pool and its current officers. Tests may replace those."""
    pool = make_api_pool(testing=True)
    return Participants(pool, officers, activate(pool, officers))


def test_an_activation_records_the_approval_of_every_officer(people, officers):
    record = results(people.pool)[0]
    result = record.properties["ceremonyResult"]
    assert record.properties["ceremonyPurpose"] == "activation"
    assert [each.officer for each in verified_statements(people.pool, record)] == thumbprints(officers)
    assert (result["participants"], result["required"]) == (thumbprints(officers), 2)
    assert "previous" not in result


@pytest.mark.parametrize("name", ["verify", "rotate-shares", "new-generation"])
def test_each_call_has_one_record_and_the_last_has_the_result(people, name):
    pool, old_officers, old_file = people.pool, people.officers, people.pool.file
    begun = run_ceremony(people, name)
    is_change = name != "verify"
    expected = thumbprints(old_officers[:2] + (people.officers if is_change else []))
    start, *shares = records_of(pool, begun.attempt_id)
    assert [share.properties["officer"] for share in shares] == expected
    assert {record.properties["ceremonyPurpose"] for record in (start, *shares)} < submission.PURPOSES
    assert [record for record in (start, *shares) if "ceremonyResult" in record.properties] == shares[-1:]
    assert max(Counter(record.correlation_id for record in read_log(pool)).values()) == 1
    result = shares[-1].properties["ceremonyResult"]
    assert result["approvals"] == [share.properties["approval"] for share in shares]
    assert result["participants"] == expected
    assert_describes(result, pool.file)
    assert result["azureFileDigest"] == azure_document.parse(people.azure_file).digest.hex()
    detail = submission.officers_digest(thumbprints(people.officers), 2) if is_change else b""
    statements = verified_statements(pool, shares[-1])
    assert [(each.officer, each.detail) for each in statements] == [(each, detail) for each in expected]
    assert ("previous" in result, "rescue" in result) == (is_change, False)
    if is_change:
        assert_describes(result["previous"], old_file)
        copies = until(lambda: records_of(pool, begun.attempt_id, 2), 30, "the result in another log")
        assert [copy.properties for copy in copies] == [shares[-1].properties]


def test_a_rotation_of_the_key_has_one_record(people):
    with people.pool.client("administrator") as client:
        client.rotate_key_encryption_key(0)
    assert [record.operation for record in read_log(people.pool)].count("RotateKeyEncryptionKey") == 1


def test_a_submission_without_an_approval_counts_but_never_appears_as_approved(people):
    pool, (first, second, _) = people.pool, people.officers
    with pool.client("administrator") as client:
        begun = client.verify_security_domain(0)
        binding = (begun.attempt_id, begun.exchange_public_key, submission.VERIFICATION)
        client.submit_share(0, begun.attempt_id, submission.make_submission(pool.file, first.key, *binding))
        assert client.submit_share(0, begun.attempt_id, pool.submission(second, begun)).complete
    _, unapproved, last = records_of(pool, begun.attempt_id)
    assert "approval" not in unapproved.properties
    assert last.properties["ceremonyResult"]["participants"] == thumbprints([first, second])
    assert [each.officer for each in verified_statements(pool, last)] == thumbprints([second])


def test_an_approval_of_other_roots_is_rejected_and_not_recorded(people):
    pool = people.pool
    with pool.client("administrator") as client:
        begun = client.verify_security_domain(0)
        own = approved_pool(pool.directory, begun)
        others = [replace(own, roots={**own.roots, name: "00" * 32}) for name in approval.ROOTS]
        binding = (begun.attempt_id, begun.exchange_public_key, submission.VERIFICATION)
        for other in (*others, replace(own, pool_id="0" * 32)):
            share = submission.make_submission(pool.file, people.officers[0].key, *binding, pool=other)
            with pytest.raises(ShareRefused, match="another pool or other root certificates"):
                client.submit_share(0, begun.attempt_id, share)
        client.cancel_ceremony(0, begun.attempt_id)
    records = records_of(pool, begun.attempt_id)
    operations = ["VerifySecurityDomain", *["SubmitShare"] * 3, "CancelCeremony"]
    assert [record.operation for record in records] == operations
    assert not any(record.properties.keys() & {"approval", "ceremonyResult"} for record in records)


def test_a_ceremony_whose_last_step_fails_has_no_result(people):
    pool = people.pool
    with pool.client("administrator") as client:
        begun = client.rotate_shares(certificates(people.officers), 2, 0, all_new_officers=False)
        second_stage = pool.approve(client, begun)
        client.submit_share(0, begun.attempt_id, pool.submission(people.officers[0], second_stage))
        client.rotate_key_encryption_key(1)
        with pytest.raises(CeremonyState):
            client.submit_share(0, begun.attempt_id, pool.submission(people.officers[1], second_stage))
    records = records_of(pool, begun.attempt_id)
    assert (len(records), records[-1].code) == (5, CeremonyState.code)
    assert not any("ceremonyResult" in record.properties for record in records)


def test_a_rescue_names_its_officers(people, other_officers):
    pool, old_file, objector = people.pool, people.pool.file, people.officers[1]
    with pool.client("administrator") as client:
        cancelled = client.announce_rescue(certificates(other_officers), 2)
        client.cancel_rescue(make_cancellation(cancelled.rescue_id, objector.key))
        rescue = client.announce_rescue(certificates(other_officers), 2)
        client.advance_clock(timedelta(days=7))
        until(lambda: client.partition_status(0).rescue.is_due, 30, "the rescue to be due")
        begun = client.new_generation(certificates(other_officers), 2, 0)
        for officer in other_officers:
            client.submit_share(0, begun.attempt_id, pool.submission(officer, begun))
    people.replace_officers(other_officers)
    newest = {record.operation: record.properties for record in read_log(pool)}
    announced = newest["AnnounceRescue"]["newOfficerCertificates"]
    assert [base64.b64decode(text) for text in announced] == certificates(other_officers)
    cancellation = newest["CancelRescue"]["cancellation"]
    assert [newest["CancelRescue"]["officer"]] == thumbprints([objector])
    assert cancelled.rescue_id in cancellation["statement"]
    signed = (decode(cancellation["signature"]), cancellation["statement"].encode())
    objector.key.public_key().verify(*signed, approval.PSS, approval.hashes.SHA256())
    record = results(pool)[-1]
    result = record.properties["ceremonyResult"]
    assert (result["rescue"], result["rescueId"]) == (True, rescue.rescue_id)
    assert_describes(result["previous"], old_file)
    assert [each.officer for each in verified_statements(pool, record)] == thumbprints(other_officers)


@pytest.mark.parametrize("is_azure", [False, True], ids=["native", "azure"])
def test_a_recovery_names_the_new_pool_and_the_lost_domain(people, make_api_pool, is_azure):
    new = make_api_pool()
    there = replace(people, pool=new)
    with new.client("administrator") as client:
        begun = client.init_recovery(0, people.azure_file if is_azure else people.pool.file)
        for step in (there.azure_shares if is_azure else there.shares)(people.officers[1:]):
            step(client, begun)
    new.await_states(["SERVING"] * 3)
    (record,) = results(new, 1)
    result = record.properties["ceremonyResult"]
    assert [each.officer for each in verified_statements(new, record)] == thumbprints(people.officers[1:])
    assert (result["domainId"], "unlock" in result) == (people.pool.connection.pool_id, False)
    assert_describes(result, people.pool.file)
    new.down()


@pytest.mark.full
def test_azures_download_and_upload_have_results_without_approvals(make_api_pool, officers, other_officers):
    first = make_api_pool()
    rest = RestClient(first, name="administrator")
    rest.call("POST", DOWNLOAD, download_body(other_officers, 2))
    azure_file = rest.call("POST", DOWNLOAD, download_body(officers, 2)).value["value"].encode()
    rest.call("GET", f"{DOWNLOAD}/pending")
    first.await_states(["SERVING"] * 3)
    (activation,) = results(first)
    ceremony_id = bytes.fromhex(activation.properties["ceremonyId"])
    operations = [record.operation for record in records_of(first, ceremony_id)]
    assert operations == ["SecurityDomainBackup", "SecurityDomainBackupStatusGet"]
    first.down()
    second = make_api_pool()
    rest = RestClient(second, name="administrator")
    key = rest.call("GET", UPLOAD).value["transfer_key"]
    rest.call("POST", UPLOAD, {"value": restore_blob(azure_file, officers[:2], key).decode()})
    second.await_states(["SERVING"] * 3)
    (recovery,) = results(second)
    second.down()
    created, uploaded = (record.properties["ceremonyResult"] for record in (activation, recovery))
    assert created["azureFileDigest"] == azure_document.parse(azure_file).digest.hex()
    assert created["fileDigest"] == uploaded["fileDigest"]
    for result in (created, uploaded):
        assert (result["participants"], result["approvals"]) == ([], [])
        assert [base64.b64decode(text) for text in result["officers"]] == certificates(officers)


@pytest.mark.full
def test_each_region_records_the_roots_of_the_other(make_api_pool, officers, tmp_path):
    primary = make_api_pool()
    people = Participants(primary, officers, activate(primary, officers))
    regions = InProcessRegions(primary, tmp_path / "extension")
    try:
        regions.synchronize()
        files = [primary.file]
        for name in ("rotate-shares", "new-generation"):
            run_ceremony(people, name)
            files.append(primary.file)
            regions.synchronize()
        received = [record.properties for record in results(regions.extension)]
        grant = next(record for record in read_log(primary) if record.operation == "GrantHandover")
    finally:
        regions.close()
        primary.down()
    assert [each["ceremonyPurpose"] for each in received] == ["recovery", "share_rotation", "new_generation"]
    for number, each in enumerate(received):
        assert_describes(each["ceremonyResult"], files[number])
        assert each["ceremonyResult"]["approvals"] == []
        if number:
            assert_describes(each["ceremonyResult"]["previous"], files[number - 1])
    for peer, pool in ((received[0]["ceremonyResult"], primary), (grant.properties, regions.extension)):
        assert peer["peerPoolId"] == pool.connection.pool_id
        assert {"owner": peer["peerOwnerRoot"], "platform": peer["peerPlatformRoot"]} == root_digests(pool)


def export(pool, directory):
    mhsm("audit", "export", f"--output={directory / 'export'}", f"--data-dir={pool.directory}")


def run_printed_steps(directory, officer, ceremony_id):
    page = (ROOT / "docs/reference/audit-format.md").read_text()
    steps = re.search(r"### Verifying an approval with OpenSSL.*?```sh\n(.*?)```", page, re.DOTALL)[1]
    (directory / "officer.crt").write_text(ssl.DER_cert_to_PEM_cert(officer.certificate_der))
    variables = {"PATH": os.environ["PATH"], "ceremony": ceremony_id}
    return subprocess.run(
        ["sh", "-c", steps], cwd=directory, env=variables, capture_output=True, text=True, check=False
    )


def test_openssl_verifies_an_approval_by_the_printed_steps(people, tmp_path):
    ceremony_id = run_ceremony(people, "verify").attempt_id.hex()
    first, second, absent = people.officers
    export(people.pool, tmp_path)
    for officer in (first, second):
        printed = run_printed_steps(tmp_path, officer, ceremony_id)
        assert (printed.returncode, printed.stdout.splitlines()[0]) == (0, "Verified OK"), printed.stderr
        assert f'"officer":"{thumbprints([officer])[0]}"' in printed.stdout
        assert f'"ceremony_id":"{ceremony_id}"' in printed.stdout
    assert run_printed_steps(tmp_path, absent, ceremony_id).returncode
    for path in tmp_path.glob("export/*/records-*"):
        path.write_text(path.read_text().replace("verification", "new_generation"))
    forged = run_printed_steps(tmp_path, first, ceremony_id)
    assert (forged.returncode, "new_generation" in forged.stdout) == (1, False)


@pytest.mark.parametrize("way", ["online", "offline", "azure", "release 2.0"])
def test_the_officers_command_signs_the_roots_that_it_verified(people, tmp_path, way):
    pool = people.pool
    attempt, file, share = (tmp_path / name for name in ("attempt", "file", "share"))
    online = f"--data-dir={pool.directory}"
    mhsm("security-domain", "verify", "--partition=0", f"--output={attempt}", online)
    fields = json.loads(attempt.read_text())
    if way == "release 2.0":
        del fields["accepts_approvals"]
        attempt.write_text(json.dumps(fields))
    file.write_bytes(people.azure_file if way == "azure" else pool.file)
    submit = ("security-domain", "submit-share", "--yes", f"--attempt={attempt}")
    for officer in people.officers[:2]:
        (tmp_path / "key").write_bytes(save_private_key(officer.key))
        (tmp_path / "crt").write_text(ssl.DER_cert_to_PEM_cert(officer.certificate_der))
        own = (
            f"--security-domain={file}",
            f"--officer-key={tmp_path / 'key'}",
            f"--officer-certificate={tmp_path / 'crt'}",
        )
        if way == "offline":
            roots = [f"--{name}-root={pool.directory}/pki/{name}-root.crt" for name in approval.ROOTS]
            policy = f"--policy={pool.directory / ADMISSION_POLICY}"
            printed = mhsm(
                *submit, *own, *roots, policy, f"--output={share}", f"--data-dir={tmp_path / 'none'}"
            )
            mhsm(*submit, f"--submission={share}", online)
            share.unlink()
        else:
            printed = mhsm(*submit, *own, online)
        assert ("will not prove that you approved" in printed.stderr) == (way == "release 2.0")
    last = records_of(pool, base64.b64decode(fields["attempt_id"]))[-1]
    approvers = [] if way == "release 2.0" else people.officers[:2]
    assert [each.officer for each in verified_statements(pool, last)] == thumbprints(approvers)


@pytest.mark.full
@pytest.mark.pool
@pytest.mark.independent
def test_the_development_officers_approve_an_activation_and_an_unlock(make_pool):
    pool = make_pool(attended=True, options=("--activate",))
    pool.kill_everything()
    pool.await_states(["LOCKED"] * 3)
    development_officers.unlock(pool.directory)
    records = {each.correlation_id: each for index in range(3) for each in results(pool, index)}
    activation, unlock = sorted(records.values(), key=lambda record: record.time)
    assert (len(verified_statements(pool, activation)), len(verified_statements(pool, unlock))) == (3, 2)
    assert unlock.properties["ceremonyResult"]["unlock"] is True
    pool.down()


@pytest.mark.full
@pytest.mark.pool
@pytest.mark.independent
def test_the_largest_result_is_stored_queried_and_verified(make_pool, tmp_path):
    """Ten officers replace ten others, and each certificate has nearly the largest allowed size."""
    keys = [rsa.generate_private_key(65537, 4096) for _ in range(OFFICERS_MAX)]
    padding = CERTIFICATE_BYTES_MAX - len(self_signed(keys[0], "old")) - 40
    old, new = (
        [TestOfficer(self_signed(key, name, padding), key) for key in keys] for name in ("old", "new")
    )
    pool = make_pool(attended=False)
    pool.activate(old, OFFICERS_MAX)
    with pool.client("administrator") as client:
        begun = pool.approve(client, client.new_generation(certificates(new), OFFICERS_MAX, 0))
        for officer in new:
            client.submit_share(0, begun.attempt_id, pool.submission(officer, begun))
    pool.kill_everything()
    pool.await_states(["SERVING"] * 3)
    record = results(pool, 2)[-1]
    assert len(verified_statements(pool, record)) == 2 * OFFICERS_MAX
    longer_signatures = 21 * len(encode(bytes((RSA_BITS_MAX - 4096) // 8)))
    assert 200_000 < len(json.dumps(record.document)) + longer_signatures < limits.AUDIT_LINE_BYTES_MAX
    listed = mhsm("audit", "query", "--operation=SubmitShare", f"--data-dir={pool.directory}").stdout
    assert 0 < max(map(len, listed.splitlines())) < 120
    export(pool, tmp_path)
    mhsm("audit", "verify", str(tmp_path / "export"), f"--data-dir={pool.directory}")
    assert run_printed_steps(tmp_path, new[0], begun.attempt_id.hex()).returncode == 0
    pool.down()
