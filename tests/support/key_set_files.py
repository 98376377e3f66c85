"""A file of the owner's that is replaced in each usual way, and an issuer that keeps its key set in one."""

from __future__ import annotations

import http.client
import json
import shutil
import ssl
import time
from contextlib import closing
from pathlib import Path

from joserfc import jwt
from joserfc.jwk import ECKey

from hsm_pool.client.pool import Pool
from hsm_pool.errors import KeyReleaseRefused, MHSMError, Unauthenticated
from mhsm.keys.v1 import keys_pb2
from tests.support import released_keys
from tests.support.mock_issuer import HSM, OID
from tests.support.running_pool import until

ISSUER = "https://issuer.example"
WAYS = ("in place", "rename", "link", "parent", "parent link")
SECONDS = 30
"""Far below the five minutes for which a partition caches the key set of a URL."""


def replace_file(file: Path, content: bytes, way: str) -> None:
    """Every new file and directory is private, and each link is absolute."""
    parent = file.parent
    fresh = parent.with_name(f"{parent.name}-{time.monotonic_ns()}")
    fresh.mkdir(0o700)
    new = fresh / file.name
    new.touch(0o600)
    new.write_bytes(content)
    link = fresh / "link"
    if way == "in place":
        file.write_bytes(content)
    elif way == "rename":
        new.replace(file)
    elif way == "link":
        link.symlink_to(new)
        link.replace(file)
    else:
        parent.unlink() if parent.is_symlink() else shutil.rmtree(parent)
        fresh.rename(parent) if way == "parent" else parent.symlink_to(fresh)


class FileIssuer:
    """Issues bearer tokens and attestation tokens. Its files are in the new directory ``home``."""

    def __init__(self, home: Path) -> None:
        home.mkdir(0o700)
        self.file = home / "keys/set.json"
        self.file.parent.mkdir()
        self.rotate("rename")
        descriptions = {
            "--token-issuer": {"issuer": ISSUER, "audience": HSM},
            "--attestation-authority": {"issuer": released_keys.AUTHORITY},
        }
        options = []
        for option, fields in descriptions.items():
            file = home / f"{option[2:]}.json"
            file.write_text(json.dumps(fields | {"keys": "keys/set.json"}))
            options += [option, str(file)]
        self.options = (*options, "--administrator", OID)
        self.authority_options = tuple(options[2:])

    def rotate(self, way: str) -> None:
        self.key = ECKey.generate_key("P-256", auto_kid=True)
        replace_file(self.file, json.dumps({"keys": [self.key.as_dict(private=False)]}).encode(), way)

    def token(self) -> str:
        claims = {"iss": ISSUER, "aud": HSM, "oid": OID, "exp": int(time.time()) + 3600}
        return jwt.encode({"alg": "ES256", "kid": self.key.kid}, claims, self.key)

    def attestation(self) -> str:
        return released_keys.token(self.key, key_id=self.key.kid, iat=None, exp=int(time.time()) + 3600)


def sign_ins(connection, token: str) -> list[bool | None]:
    """Return whether each partition accepts a token over gRPC and over REST, or None for another error."""
    found = []
    for entry in connection.partitions:
        with Pool(connection, token=token, partition=entry.index) as client:
            found.append(_succeeds(lambda: list(client.list_role_assignments()), Unauthenticated))
        found.append(_signs_in_over_rest(entry.rest_endpoint, connection.client_ca_file, token))
    return found


def _signs_in_over_rest(endpoint: str, ca_file: str, token: str) -> bool | None:
    context = ssl.create_default_context(cafile=ca_file)
    with closing(http.client.HTTPSConnection(endpoint, timeout=SECONDS, context=context)) as connection:
        connection.request("GET", "/keys?api-version=7.5", headers={"Authorization": f"Bearer {token}"})
        # An administrator may not list keys.
        return {401: False, 403: True}.get(connection.getresponse().status)


def create_releasable_key(client: Pool) -> None:
    policy = keys_pb2.KeyReleasePolicy(data=released_keys.policy().data)
    attributes = keys_pb2.KeyAttributes(exportable=True)
    client.create_key(
        "released", key_type="EC", curve="P-256", key_attributes=attributes, release_policy=policy
    )


def releases(connection, attestation: str) -> list[bool | None]:
    found = []
    for entry in connection.partitions:
        with Pool(connection, "application", partition=entry.index) as client:
            found.append(_succeeds(lambda: client.release_key("released", attestation), KeyReleaseRefused))
    return found


def _succeeds(call, denial) -> bool | None:
    try:
        call()
    except MHSMError as error:
        return False if isinstance(error, denial) else None
    return True


def await_all(check, connection, token: str, *, accepted: bool) -> None:
    until(lambda: set(check(connection, token)) == {accepted}, SECONDS, lambda: str(check(connection, token)))


def check_rotation(connection, issuer: FileIssuer, way: str, checks=(sign_ins, releases)) -> None:
    """The old tokens go first, so that no unknown key makes a partition read the key set."""

    def tokens():
        return [(check, issuer.token() if check is sign_ins else issuer.attestation()) for check in checks]

    old = tokens()
    for check, token in old:
        await_all(check, connection, token, accepted=True)
    issuer.rotate(way)
    for accepted, pairs in ((False, old), (True, tokens())):
        for check, token in pairs:
            await_all(check, connection, token, accepted=accepted)
