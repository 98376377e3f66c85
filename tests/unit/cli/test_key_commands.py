"""Protocol tests of mhsm key, crypto and role against scripted servers: identity, requests, output.

The servers are not a real pool (see protocol_server.py); tests/integration/cli runs the commands against one.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
import grpc
import pytest
from click.testing import CliRunner, Result
from cryptography.hazmat.primitives.asymmetric.utils import encode_dss_signature
from grpc_status import rpc_status

from hsm_pool import errors
from hsm_pool.cli.common import runner
from hsm_pool.cli.keys import rotation_commands
from hsm_pool.cli.main import mhsm
from hsm_pool.errors import MHSMError
from hsm_pool.partition.api.grpc.errors import error_status
from hsm_pool.partition.core.model import Curve, KeyType
from mhsm.keys.v1 import keys_pb2
from tests.unit.client.protocol_server import POOL_ID, Script, Servers

pytestmark = pytest.mark.usefixtures("no_attempt_timeouts")


def run(servers: Servers, *arguments: str) -> Result:
    """Run a command on the scripted servers; no command may end with a traceback."""
    servers.write_connection_file()
    result = CliRunner().invoke(mhsm, [*arguments, "--data-dir", str(servers.directory)])
    assert result.exception is None or isinstance(result.exception, SystemExit), result.exception
    return result


def leaves(command: click.Command, path: tuple[str, ...]) -> Iterator[tuple[tuple[str, ...], click.Command]]:
    """Yield each leaf command with its command path."""
    if isinstance(command, click.Group):
        for name in command.list_commands(click.Context(command)):
            below = command.get_command(click.Context(command), name)
            assert below
            yield from leaves(below, (*path, name))
    else:
        yield path, command


# -- client identity ----------------------------------------------------------------------


@pytest.mark.parametrize(
    ("group", "default"), [("key", "application"), ("crypto", "application"), ("role", "administrator")]
)
def test_every_command_that_calls_the_pool_takes_a_client(group: str, default: str) -> None:
    """All commands of a group share one option name and default, so any client can try any command."""
    command = mhsm.get_command(click.Context(mhsm), group)
    assert command
    calling = [
        {parameter.name: parameter for parameter in leaf.params}
        for _, leaf in leaves(command, (group,))
        if any(parameter.name == "token_file" for parameter in leaf.params)
    ]
    assert len(calling) >= 7
    for parameters in calling:
        assert parameters["client"].opts == ["--as"]
        assert parameters["client"].default == default


@pytest.mark.parametrize(
    ("named", "client"), [((), "application"), (("--as", "administrator"), "administrator")]
)
def test_the_as_option_selects_the_client_certificate(
    servers: Servers, named: tuple[str, ...], client: str
) -> None:
    callers: list[Any] = []

    def note(method: str, _: Any, context: grpc.ServicerContext) -> None:
        if method == "GetKey":
            callers.extend(context.auth_context()["x509_subject_alternative_name"])

    servers.script(note)
    assert run(servers, "key", "show", "k", *named).exit_code == 0
    assert callers == [f"spiffe://{POOL_ID}/client/{client}".encode()]


def test_suggested_commands_keep_the_as_option(servers: Servers) -> None:
    """They keep --data-dir too. A suggestion that needs a different client is the exception."""
    shown = run(servers, "key", "create", "k", "--type", "oct", "--as", "administrator")
    at = f"--data-dir {servers.directory} --as administrator"
    assert f"next: mhsm key public-key k --output k.pem {at}\n" in shown.stderr
    unnamed = run(servers, "key", "create", "k", "--type", "oct").stderr
    assert unnamed == f"next: mhsm key public-key k --output k.pem --data-dir {servers.directory}\n"


@pytest.mark.parametrize(
    ("arguments", "environment", "requested", "at"),
    [
        (("k",), "", "keys/k", ""),
        (("k", "--vault", "kv1"), "", "vaults/kv1/keys/k", " --vault kv1"),
        (("k",), "kv1", "vaults/kv1/keys/k", " --vault kv1"),
        (("k", "--vault", ""), "kv1", "keys/k", " --vault ''"),
        (("vaults/kv2/keys/k", "--vault", "kv1"), "", "vaults/kv2/keys/k", " --vault kv1"),
        ((f"keys/k/versions/{'0' * 32}",), "kv1", f"vaults/kv1/keys/k/versions/{'0' * 32}", " --vault kv1"),
        ((f"vaults/versions/{'0' * 32}",), "", f"keys/vaults/versions/{'0' * 32}", ""),
    ],
)
def test_keys_are_looked_up_in_the_selected_vault(
    servers: Servers,
    monkeypatch: pytest.MonkeyPatch,
    arguments: tuple[str, ...],
    environment: str,
    requested: str,
    at: str,
) -> None:
    """The default is the Managed HSM. The suggested next command targets the same vault or HSM."""
    monkeypatch.setenv("MHSM_VAULT", environment)
    shown = run(servers, "key", "purge", "--yes", *arguments)
    assert shown.exit_code == 0
    (sent,) = [request for p in servers.partitions for request in p.requests("PurgeDeletedKey")]
    assert sent.name == requested
    assert f"next: mhsm key list{at} --data-dir {servers.directory}\n" in shown.stderr


@pytest.mark.parametrize(("given", "shown"), [("nobody", "nobody"), ("", "''"), (" ", "' '")])
def test_an_unknown_client_is_reported(servers: Servers, given: str, shown: str) -> None:
    (servers.directory / "clients").mkdir(exist_ok=True)
    for name in ("somebody", "billing"):
        (servers.directory / "clients" / f"{name}.crt").touch()
    ended = run(servers, "crypto", "random", "8", "--output", "-", "--as", given)
    assert ended.exit_code == 1
    assert ended.stderr.splitlines() == [
        f"mhsm: the pool has no client {shown}",
        "hint: the pool's clients are billing, somebody",
        f"next: mhsm client create NAME --data-dir {servers.directory}",
    ]
    assert sum(servers.count("GetRandomBytes")) == 0


# -- key creation -------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("arguments", "key_type", "curve", "size_bits"),
    [
        (("RSA-HSM",), KeyType.RSA, Curve.NONE, 2048),
        (("RSA", "--size", "4096"), KeyType.RSA, Curve.NONE, 4096),
        (("EC-HSM",), KeyType.EC, Curve.P256, 0),
        (("EC", "--curve", "P-521"), KeyType.EC, Curve.P521, 0),
        (("ec", "--curve", "p-521", "--operation", "SIGN"), KeyType.EC, Curve.P521, 0),
        (("oct-HSM",), KeyType.OCT, Curve.NONE, 256),
        (("AKP-HSM",), KeyType.AKP, Curve.NONE, 15_616),
    ],
)
def test_key_types_and_defaults_match_azure(
    servers: Servers, arguments: tuple[str, ...], key_type: KeyType, curve: Curve, size_bits: int
) -> None:
    """Arguments from scripts written for Managed HSM create the same keys here."""
    assert run(servers, "key", "create", "k", "--type", *arguments).exit_code == 0
    (sent,) = [request for p in servers.partitions for request in p.requests("CreateKey")]
    assert (sent.key_type, sent.curve, sent.size_bits) == (key_type, curve, size_bits)


@pytest.mark.parametrize(
    "written",
    ["2030-01-31", "2030-01-31T00:00:00Z", "2030-01-31T00:00:00", "2030-01-31T02:00:00+02:00"],
)
def test_equivalent_time_formats_give_the_same_timestamp(servers: Servers, written: str) -> None:
    """Formats used by people, date(1), Python and Azure's tools; the default time zone is UTC."""
    assert run(servers, "key", "create", "k", "--type", "oct", "--expires", written).exit_code == 0
    (sent,) = [request for p in servers.partitions for request in p.requests("CreateKey")]
    assert sent.attributes.expires.ToJsonString() == "2030-01-31T00:00:00Z"


def test_an_update_without_changes_is_a_usage_error(servers: Servers) -> None:
    ended = run(servers, "key", "update", "k")
    assert (ended.exit_code, "nothing to change" in ended.stderr) == (2, True)
    assert all(not p.calls for p in servers.partitions)


def test_creating_an_expired_key_prints_a_warning(servers: Servers) -> None:
    """Azure also accepts a past date; the warning catches a mistyped year."""

    def expiring(method: str, request: Any, _: grpc.ServicerContext) -> keys_pb2.CreateKeyResponse | None:
        if method != "CreateKey":
            return None
        key = keys_pb2.Key(name="keys/k/versions/1", key_type=KeyType.OCT, size_bits=256)
        key.attributes.CopyFrom(request.attributes)
        key.attributes.enabled = True
        return keys_pb2.CreateKeyResponse(key=key)

    servers.script(expiring)
    create = ("key", "create", "k", "--type", "oct")
    dead, alive = (run(servers, *create, "--expires", date) for date in ("2020-01-01", "2999-01-01"))
    assert "oct-256, expired\n" in dead.stdout
    assert "hint: the key has expired" in dead.stderr
    assert "oct-256, enabled\n" in alive.stdout
    assert "hint" not in alive.stderr
    early = run(servers, *create, "--not-before", "2999-01-01")
    assert "oct-256, not valid yet\n" in early.stdout


# -- error messages -----------------------------------------------------------------------


def refuse(error: MHSMError) -> Script:
    """Fail every call except the health check with this error instance."""

    def script(method: str, _: Any, context: grpc.ServicerContext) -> None:
        if method != "Check":
            context.abort_with_status(rpc_status.to_status(error_status(error)))

    return script


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("error", "next_steps"),
    [
        (errors.KeyNotUsable("why", cause="disabled"), ["next: mhsm key update k --enable"]),
        (errors.KeyNotUsable("why", cause="expires"), ["next: mhsm key show k"]),
        (errors.KeySoftDeleted("why"), ["next: mhsm key recover k", "next: mhsm key purge k"]),
        (errors.KeyExists("why", state="deleted"), ["next: mhsm key recover k", "next: mhsm key purge k"]),
        (errors.KeyExists("why", state="active"), ["next: mhsm key show k"]),
        (errors.KeyExists("why", state="active", key="of-a-file"), ["next: mhsm key show of-a-file"]),
        (errors.KeyExists("why"), []),
        (errors.KeyNotFound("why"), ["next: mhsm key list"]),
        (
            errors.DeletedKeyNotFound("why"),
            ["next: mhsm key list-deleted", "hint: a key must be deleted before it is purged"],
        ),
        (errors.OperationNotPermitted("why"), ["next: mhsm key show k"]),
        (errors.PurgeProtected("why"), ["next: mhsm key show-deleted k"]),
        (
            errors.LimitExceeded("why", limit="keys"),
            ["next: mhsm key list-deleted", "next: mhsm key purge NAME"],
        ),
        (errors.LimitExceeded("why", limit="versions"), []),
        (
            errors.InvalidField("why", field="data_actions"),
            [
                'next: mhsm role definition show "Crypto User"',
                "hint: all data actions: mhsm help built-in-roles",
            ],
        ),
        (errors.PoolLocked("why"), ["next: mhsm status"]),
    ],
)
def test_errors_suggest_next_steps(servers: Servers, error: MHSMError, next_steps: list[str]) -> None:
    """The remedy includes a command, not just a description."""
    servers.script(refuse(error))
    ended = run(servers, "key", "show", "k")
    assert ended.exit_code in {1, 3}
    at = f" --data-dir {servers.directory}"
    wanted = [line + at * line.startswith("next") for line in next_steps]
    assert ended.stderr.splitlines() == ["mhsm: why", *wanted]


def test_a_firewall_denial_does_not_suggest_that_the_vault_is_missing(servers: Servers) -> None:
    servers.script(refuse(errors.PermissionDenied("why", address="127.0.0.1")))
    ended = run(servers, "key", "show", "k", "--vault", "kv1")
    assert ended.stderr.splitlines()[1].startswith("next: mhsm vault update kv1 --allow-network 127.0.0.1 ")
    assert "no such vault" not in ended.stderr


def test_an_error_on_a_key_version_suggests_a_command_for_the_key(servers: Servers) -> None:
    servers.script(refuse(errors.KeySoftDeleted("why")))
    shown = run(servers, "key", "show", f"k/versions/{'0' * 32}").stderr
    assert "next: mhsm key recover k " in shown


def test_an_overload_error_says_when_to_retry(
    servers: Servers, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The pool is serving, so the remedy is to wait rather than to check its status."""
    servers.write_connection_file()
    servers.script(refuse(errors.Overloaded("too many calls").retry_after(2.0)))
    command = ["mhsm", "key", "show", "k", "--timeout", "0.3", "--data-dir", str(servers.directory), "--json"]
    monkeypatch.setattr(sys, "argv", command)
    with pytest.raises(SystemExit) as ended:
        runner.main(mhsm)
    error = json.loads(capsys.readouterr().err)["error"]
    assert ended.value.code == 5
    assert (error["reason"], error["retry_seconds"], error["next"]) == ("OVERLOADED", 2.0, [])
    assert error["hints"] == ["retry in 2 s, or give a longer --timeout"]


# -- files --------------------------------------------------------------------------------


def test_a_malformed_signature_file_is_not_a_verification_failure(servers: Servers, tmp_path: Path) -> None:
    """Exit code 6 is reserved for well-formed signatures; a forgotten --der is a different error."""
    text, signature = tmp_path / "text", tmp_path / "signature"
    text.write_text("text")
    verify = ("crypto", "verify", "k", "--file", str(text), "--signature", str(signature), "--algorithm")
    for data, algorithm, hint in (
        (encode_dss_signature(2**255, 2**254), "ES256", "DER\nhint: give --der"),
        (encode_dss_signature(2**500, 2**500), "ES512", "DER\nhint: give --der"),
        (bytes(63), "ES256", "63 bytes"),
        (bytes(64), "ES384", "64 bytes"),
    ):
        signature.write_bytes(data)
        ended = run(servers, *verify, algorithm)
        assert (ended.exit_code, hint in ended.stderr) == (1, True), ended.stderr
    assert sum(servers.count("Verify")) == 0
    signature.write_bytes(bytes(64))
    assert run(servers, *verify, "ES256").exit_code == 6
    signature.write_bytes(encode_dss_signature(2**255, 2**254))
    assert run(servers, *verify, "ES256", "--der").exit_code == 6
    signature.write_bytes(bytes(64))
    ended = run(servers, *verify, "ES256", "--der")
    assert (ended.exit_code, "hint: omit --der" in ended.stderr) == (1, True)


@pytest.mark.parametrize(
    ("algorithm", "size", "warned"),
    [("A256CBC", 11, True), ("A256CBC", 32, False), ("A256CBCPAD", 11, False), ("A256GCM", 11, False)],
)
def test_cbc_zero_padding_prints_a_warning(
    servers: Servers, tmp_path: Path, algorithm: str, size: int, warned: bool
) -> None:
    """A*CBC decrypts to more bytes than were encrypted. Azure does the same, which surprises users."""
    plain, sealed, opened = tmp_path / "plain", tmp_path / "sealed", tmp_path / "opened"
    plain.write_bytes(bytes(size))
    encrypt = ("crypto", "encrypt", "k", "--algorithm", algorithm, "--file", str(plain))
    assert (
        "A*CBCPAD removes its padding" in run(servers, *encrypt, "--output", str(sealed)).stderr
    ) == warned
    decrypted = run(servers, "crypto", "decrypt", "--file", str(sealed), "--output", str(opened))
    assert ("A*CBCPAD removes its padding" in decrypted.stderr) == (algorithm == "A256CBC")


# -- rotation policies --------------------------------------------------------------------


@pytest.mark.parametrize(("age", "lifetime", "warned"), [("P400D", "P1Y", True), ("P90D", "P1Y", False)])
def test_a_policy_that_expires_keys_before_rotation_is_detected(
    age: str, lifetime: str, warned: bool
) -> None:
    assert rotation_commands.expires_before_rotation(age, lifetime) == warned
    assert not rotation_commands.expires_before_rotation(age, "")
    assert not rotation_commands.expires_before_rotation("", lifetime)
