"""Release 1.8 restores this release's backups, and this release restores those of 1.8 and 1.9."""

from __future__ import annotations

import json
import shlex
from dataclasses import replace

import pytest

from hsm_pool.common import settings
from hsm_pool.partition.backup import origins, protections
from hsm_pool.partition.core.state import State
from hsm_pool.partition.runtime import activation
from mhsm.record.v1.record_pb2 import BackupOrigin
from tests.upgrade.released import CURRENT, VERSION_1_8, VERSION_1_9
from tests.upgrade.stored_pool import StoredPool

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(900)]
DOMAIN = "--security-domain officers/security-domain.json"
RESTORE = "mhsm backup restore --from backup --yes --json"
UPLOAD = (
    f"mhsm security-domain upload {DOMAIN} --attempt-output upload.json",
    *(
        f"mhsm security-domain submit-share --yes --attempt upload.json {DOMAIN} "
        f"--officer-key officers/officer-{number}.key"
        for number in (1, 2)
    ),
)
CHECK = f"mhsm backup check --from backup {DOMAIN}"
RECOVERY = (
    "mhsm backup restore-key signer --from backup",
    RESTORE,
    "mhsm crypto verify signer --algorithm ES256 --file message --signature signature",
)


@pytest.mark.parametrize("is_new_backup", [False, True], ids=["from 1.8", "into 1.8"])
def test_a_backup_restores_in_the_other_release(program_of, tmp_path, is_new_backup):
    released = program_of(VERSION_1_8)
    writer, reader = (CURRENT, released) if is_new_backup else (released, CURRENT)
    pool = StoredPool(tmp_path)
    (tmp_path / "message").write_text("signed")
    try:
        writer.commands(
            "mhsm up --activate --purge-protection",
            "mhsm key create signer --type EC --curve P-256",
            "mhsm crypto sign signer --algorithm ES256 --file message --output signature",
            "mhsm backup create --output backup",
            home=tmp_path,
        )
        writer.commands("mhsm down", home=tmp_path)
        if not is_new_backup:
            _, routine, _ = CURRENT.commands("mhsm up", RESTORE, "mhsm down", home=tmp_path)
            assert json.loads(routine.output)["exceptions"] == []
        _lose(pool)
        check = CHECK if is_new_backup else f"{CHECK} --accept-exceptions"
        *_, restored, _ = reader.commands("mhsm up", *UPLOAD, check, *RECOVERY, home=tmp_path)
        if not is_new_backup:
            (unknown,) = json.loads(restored.output)["exceptions"]
            assert "does not record its pool's settings" in unknown
            assert restored.errors.count(unknown) == 1
    finally:
        pool.end()


def _lose(pool: StoredPool) -> None:
    (pool.data / "own-officers").rename(pool.directory / "officers")
    pool.data.rename(pool.directory / "lost")


def test_a_backup_of_1_9_is_restored_by_following_the_printed_commands(program_of, tmp_path):
    options = "--attended --purge-protection --keys-max 9 --recoverable-days 8 --strict-except data-action"
    lost = (f"mhsm up --activate {options}", "mhsm key create signer --type EC")
    pool, other = StoredPool(tmp_path), shlex.quote(f"{tmp_path}/mhsm-2")
    try:
        program_of(VERSION_1_9).commands(
            *lost, "mhsm backup create --output backup", "mhsm down", home=tmp_path
        )
        _lose(pool)
        *_, rejected, _ = CURRENT.commands("mhsm up", *UPLOAD, f"1 {RESTORE}", "mhsm down", home=tmp_path)
        new_pool, _ = json.loads(rejected.errors.splitlines()[-1])["error"]["next"]
        (tmp_path / "upload.json").unlink()
        steps = (f"{line} --data-dir {other}" for line in (*UPLOAD, RESTORE, "mhsm key show signer"))
        *_, restored, _ = CURRENT.commands(new_pool, *steps, home=tmp_path)
        assert json.loads(restored.output)["exceptions"] == []
    finally:
        pool.end()
        if (tmp_path / "mhsm-2").exists():
            pool.commands(f"mhsm down --data-dir {other}")


_DESCRIBE_WITH_1_9 = """
import dataclasses, pathlib, sys
from hsm_pool.common import settings
from hsm_pool.common.azure.azure_policy import object_rules, pool_policy
from hsm_pool.common.azure.firewall import Firewall
from hsm_pool.node.provisioning.layout import ExternalIssuer, NewPool, provision
from hsm_pool.partition.attestation import admission_policy
from hsm_pool.partition.backup import protections
from hsm_pool.partition.core.state import State
from hsm_pool.partition.runtime import activation
from mhsm.record.v1.record_pb2 import DomainFileIdentity

protections.identity_of = lambda _: DomainFileIdentity(required=2, officers=["a", "b"])
directory = pathlib.Path("pool").absolute()
provision(directory, dataclasses.replace(NewPool(False, 90, "etcd"), **eval(sys.argv[1])))
if sys.argv[2] == "True":
    rule = object_rules.OBJECT_DEFINITIONS["ad27588c-0198-4c84-81ef-08efd0274653"].assign(
        "/x/expiry", {"effect": "Deny", "minimumDaysBeforeExpiration": 9}, enforced=True
    )
    assignment = pool_policy.ScopedRules("/subscription/resourcegroups/a", (), (rule,))
    (directory / "policy/azure-policy.json").write_bytes(pool_policy.PoolPolicy(1, (assignment,)).encode())
    (directory / "policy/firewall.json").write_bytes(Firewall(("192.0.2.0/24",)).encode())
    (directory / "policy/admission-policy.json").write_text(admission_policy.default_document())
partition = settings.load(settings.PartitionSettings, directory / "nodes/0/partition.json")
partition = dataclasses.replace(partition, payment=eval(sys.argv[3]))
state = State().apply(activation.first_records(partition))
print(protections.origin(partition, state, b"").SerializeToString().hex())
"""
_CHOICES = [
    ("{}", False, None),
    ("dict(tokens=None, attended=True, purge_protection=True, recoverable_days=8, keys_max=9)", True, ()),
    (
        (
            "dict(tokens=ExternalIssuer('https://issuer.example', 'keys for all', '/k.json'), testing=True, "
            "administrators=('11111111-2222-3333-4444-555555555555',), audit_failure='continue', "
            "attestation_authorities=(settings.AttestationAuthority('https://a.example', '/k.json', ''),), "
            "external_key_manager='localhost:1', strict=True, strict_except=('data-action',))"
        ),
        False,
        ("127.0.0.1:3", 4, 9),
    ),
]


@pytest.mark.sampled
@pytest.mark.parametrize(("choices", "has_files", "payment"), _CHOICES, ids=["default", "strict", "lenient"])
def test_the_settings_of_1_9_convert_to_the_same_facts(program_of, tmp_path, choices, has_files, payment):
    payment = None if payment is None else settings.PaymentSettings("127.0.0.1:1", "127.0.0.1:2", *payment)
    arguments = (choices, str(has_files), f"settings.{payment!r}" if payment else "None")
    output = program_of(VERSION_1_9).python("-c", _DESCRIBE_WITH_1_9, *arguments, directory=tmp_path)
    origin = BackupOrigin.FromString(bytes.fromhex(output))
    partition = settings.load(settings.PartitionSettings, tmp_path / "pool/nodes/0/partition.json")
    partition = replace(partition, payment=payment)
    state = State().apply(activation.first_records(partition))
    converted, current = origins.read(origin), protections.of_pool(partition, state, origin.domain_file)
    for old, new in zip(converted.policy_assignments, current.policy_assignments, strict=True):
        assert new.definition in old.stored_command
        old.stored_command, old.definition, old.parameters = "", new.definition, new.parameters
    if not partition.strict:  # release 1.9 enforced no rule by default
        current.ClearField("strict_mode")
    assert converted == current
