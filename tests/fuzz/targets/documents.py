"""Bearer and attestation tokens, audit files, ceremony plans and chaos histories."""

from __future__ import annotations

import io
import json
import tempfile
from pathlib import Path

from joserfc import jws
from joserfc.jwk import ECKey, RSAKey

from hsm_pool import limits
from hsm_pool.common.settings import AttestationAuthority, TokenSettings
from hsm_pool.errors import KeyReleaseRefused, Unauthenticated
from hsm_pool.partition.audit import files
from hsm_pool.partition.audit.checkpoint import Checkpoint, CheckpointInvalid, Note, SignerKey, origin
from hsm_pool.partition.audit.proof import Consistency, Inclusion, Proof
from hsm_pool.partition.audit.tree import ProofRefused
from hsm_pool.partition.tokens.attestation import AttestationVerifier
from hsm_pool.partition.tokens.issuer_keys import IssuerKeys
from hsm_pool.partition.tokens.verification import TokenVerifier
from hsm_pool.tools.ceremony_runner import plan
from hsm_pool.tools.chaos.checkers import history, key_life_cycle
from hsm_pool.tools.chaos.checkers.linearizability import check
from security_domain.encoding import canonical, encode
from tests.fuzz.keys import ec_key, rsa_key
from tests.fuzz.target import Parser, Target, as_text

_ISSUER, _GUID = "https://issuer.example.test", "6f1f7ac5-8b5c-4b8e-9a3e-0d1b1a2f3c4d"
_SIGNING_KEY = ECKey.import_key(ec_key(0), {"kid": "key"})
_HEADER = {"alg": "ES256", "kid": "key", "typ": "JWT"}
_DIRECTORY = tempfile.TemporaryDirectory()
_KEY_SET = Path(_DIRECTORY.name) / "keys.json"
_KEY_SET.write_text(json.dumps({"keys": [_SIGNING_KEY.as_dict(private=False)]}))
_BEARERS = TokenVerifier(TokenSettings("", _ISSUER, "pool", str(_KEY_SET), ""), IssuerKeys(str(_KEY_SET), ""))
_ATTESTATION = AttestationVerifier([AttestationAuthority(_ISSUER, str(_KEY_SET), "")])
_CLAIMS = {"iss": _ISSUER, "aud": "pool", "exp": 2**33, "nbf": 1, "iat": 1, "oid": _GUID, "groups": [_GUID]}
_NOTE = Note(Checkpoint(origin("a" * 32, 0, "b" * 32), 1, bytes(32), 1, bytes(32)), ("\u2014 name AAAA",))


def _token(claims: bytes) -> str:
    return jws.serialize_compact(_HEADER, claims, _SIGNING_KEY)


def _token_with_header(header: bytes) -> str:
    return f"{encode(header)}.{_token(canonical(_CLAIMS)).partition('.')[2]}"


def _attestation_claims() -> list[bytes]:
    key = {**RSAKey.import_key(rsa_key(0)).as_dict(private=False), "kid": "key", "key_ops": ["encrypt"]}
    return [canonical({**_CLAIMS, "x-ms-runtime": {"keys": [key]}})]


def _signed_header() -> list[bytes]:
    return [json.dumps(_HEADER, separators=(",", ":")).encode()]


def _proofs() -> list[bytes]:
    signers = (SignerKey("name", bytes(32), b"certificate"),)
    shown = (Inclusion(0, "{}", (bytes(32),)), Consistency(1, bytes(32), (bytes(32),)))
    return [Proof(_NOTE, signers, one).render() for one in shown]


def _note(data: bytes) -> tuple[str, int]:
    checkpoint = Note.parse(as_text(data)).checkpoint
    return checkpoint.pool_id, checkpoint.partition


def _plans() -> list[bytes]:
    plans = Path(plan.__file__).with_name("plans").glob("*.yaml")
    return [min((path.read_bytes() for path in plans), key=len)]


def _history_lines() -> list[bytes]:
    calls = [
        (["create", True], ["ok", "v1"]),
        (["get"], ["ok", "v1", True]),
        (["update", False], None),
        (["list"], ["present", "v1", True]),
        (["sign"], ["error", "KEY_NOT_USABLE"]),
    ]
    common = {"process": 1, "key": "key", "invoked_at": 3}
    return [
        canonical({**common, "returned_at": result and 4, "operation": operation, "result": result})
        for operation, result in calls
    ]


def _check_history(line: bytes) -> None:
    header = canonical({"format_version": history.FORMAT_VERSION, "seed": 1, "replay_command": "command"})
    recorded = history.read(io.BytesIO(b"\n".join([header, _history_lines()[0], line])))
    check(recorded.operations, key_life_cycle.KEY_LIFE_CYCLE, limit_seconds=0.02)


_TOKEN_BYTES = limits.TOKEN_BYTES_MAX
TARGET = Target(
    "tokens, audit files, ceremony plans and chaos histories",
    [
        Parser(
            "bearer token",
            lambda data: _BEARERS.verify(data.decode("latin-1")),
            (Unauthenticated,),
            lambda: [_token(canonical(_CLAIMS)).encode()],
            _TOKEN_BYTES,
        ),
        Parser(
            "token header",
            lambda data: _BEARERS.verify(_token_with_header(data)),
            (Unauthenticated,),
            _signed_header,
            _TOKEN_BYTES,
        ),
        Parser(
            "token claims",
            lambda data: _BEARERS.verify(_token(data)),
            (Unauthenticated,),
            lambda: [canonical(_CLAIMS)],
            _TOKEN_BYTES,
        ),
        Parser(
            "attestation claims",
            lambda data: _ATTESTATION.verify(_token(data)),
            (KeyReleaseRefused,),
            _attestation_claims,
            _TOKEN_BYTES,
        ),
        Parser("audit checkpoint", _note, (CheckpointInvalid,), lambda: [_NOTE.text.encode()]),
        Parser("audit proof", Proof.parse, (ProofRefused,), _proofs),
        Parser(
            "audit header",
            lambda data: files.Header.parse(data, "file"),
            (files.Unreadable,),
            lambda: [files.Header("log", 1, (bytes(32),), 2).line()],
        ),
        Parser("ceremony plan", plan.parse_plan, (plan.PlanRefused,), _plans, 4096, fixed_seconds=1.0),
        Parser("chaos history", _check_history, (history.InvalidHistory,), _history_lines),
    ],
)
