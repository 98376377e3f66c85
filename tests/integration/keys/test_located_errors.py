"""An error names the version or the item of a batch that caused it, and a silent failure gets a hint."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from hsm_pool.cli.main import mhsm
from hsm_pool.errors import DecryptionFailed, DigestLength, KeyNotUsable, OperationNotPermitted
from mhsm.keys.v1.keys_pb2 import KeyAttributes
from tests.support.in_process.pool import InProcessPool

pytestmark = pytest.mark.slow
CHANGES = {
    "is disabled": {"key_attributes": KeyAttributes(enabled=False)},
    "expired at": {"key_attributes": KeyAttributes(expires={"seconds": 10**9})},
    "is not valid before": {"key_attributes": KeyAttributes(not_before={"seconds": 4 * 10**9})},
    "does not permit": {"key_operations": ["verify"]},
}


@pytest.mark.parametrize("problem", CHANGES)
def test_an_unusable_version_of_a_usable_key_is_named(api_pool: InProcessPool, problem: str) -> None:
    name = problem.replace(" ", "-")
    with api_pool.client() as pool:
        old = pool.create_key(name, key_type="EC", curve="P-256").name
        pool.create_key(name, key_type="EC", curve="P-256")
        pool.update_key(old, **CHANGES[problem])
        assert pool.sign(name, "ES256", bytes(32))
        with pytest.raises((KeyNotUsable, OperationNotPermitted)) as raised:
            pool.sign(old, "ES256", bytes(32))
    assert raised.value.message.startswith(f"version {old.rpartition('/')[2]} of key {name} {problem}")
    assert raised.value.metadata["version_name"] == old


@pytest.mark.parametrize("index", [0, 137, 255])
def test_the_item_that_fails_a_batch_is_named(api_pool: InProcessPool, index: int) -> None:
    with api_pool.client() as pool:
        wrapper = pool.create_key("wrapper", key_type="oct", size_bits=256).name
        items = [bytes(pool.wrap_key(wrapper, "A256KW", bytes(32)))] * 256
        items[index] = bytes(40)
        with pytest.raises(DecryptionFailed, match=f"^the item at index {index} of the batch") as raised:
            pool.unwrap_key_batch(wrapper, "A256KW", items)
        assert raised.value.metadata["item"] == str(index)
        with pytest.raises(DecryptionFailed, match=r"^the ciphertext") as raised:
            pool.unwrap_key(wrapper, "A256KW", items[index])
        assert "item" not in raised.value.metadata


def test_an_invalid_item_of_a_batch_is_named(api_pool: InProcessPool) -> None:
    with api_pool.client() as pool:
        signer = pool.create_key("signer", key_type="EC", curve="P-256").name
        with pytest.raises(DigestLength, match="index 1 ") as raised:
            pool.sign_batch(signer, "ES256", [bytes(32), bytes(31)])
    assert raised.value.metadata["item"] == "1"


def run(pool: InProcessPool, line: str) -> Result:
    arguments = [*shlex.split(line.removeprefix("mhsm ")), "--data-dir", str(pool.directory)]
    return CliRunner().invoke(mhsm, arguments, prog_name="mhsm", catch_exceptions=False)


def follow_first_step(pool: InProcessPool, result: Result) -> None:
    step = next(line for line in result.stderr.splitlines() if line.startswith("next: "))
    assert run(pool, step.removeprefix("next: ")).exit_code == 0


def test_the_remedy_enables_the_version_that_a_file_needs(api_pool: InProcessPool, tmp_path: Path) -> None:
    (tmp_path / "plain").write_text("text")
    with api_pool.client() as pool:
        old = pool.create_key("files", key_type="oct", size_bits=256).name
        run(
            api_pool,
            f"crypto encrypt files --algorithm A256GCM --file {tmp_path}/plain --output {tmp_path}/sealed",
        )
        pool.create_key("files", key_type="oct", size_bits=256)
        pool.update_key(old, **CHANGES["is disabled"])
    decrypt = f"crypto decrypt --file {tmp_path}/sealed --output {tmp_path}/opened"
    follow_first_step(api_pool, run(api_pool, decrypt))
    assert run(api_pool, decrypt).exit_code == 0


def test_a_rotation_policy_warns_until_it_can_run(api_pool: InProcessPool) -> None:
    run(api_pool, "key create rotating --type EC")
    update, show = "key rotation-policy update rotating", "key rotation-policy show rotating"
    assert "warning" not in run(api_pool, f"{update} --time-after-create P30D --expiry-time P90D").stderr
    for line in (f"{update} --time-before-expiry P30D --expiry-time P90D", show):
        result = run(api_pool, line)
        assert result.exit_code == 0
        assert "warning: the key will not rotate" in result.stderr
    follow_first_step(api_pool, result)
    assert "warning" not in run(api_pool, show).stderr


@pytest.mark.parametrize("algorithm", ["RSA1_5", "RSA-OAEP-256"])
def test_only_an_unwrap_that_detects_no_error_has_a_hint(
    api_pool: InProcessPool, tmp_path: Path, algorithm: str
) -> None:
    with api_pool.client() as pool:
        pool.create_key("rsa", key_type="RSA", size_bits=2048)
        (tmp_path / "wrapped").write_bytes(pool.wrap_key("rsa", algorithm, bytes(32)))
    files = f"--file {tmp_path}/wrapped --output {tmp_path}/key"
    result = run(api_pool, f"crypto unwrap rsa --algorithm {algorithm} {files}")
    assert result.exit_code == 0
    assert ("wrong key or version" in result.stderr) == (algorithm == "RSA1_5")
