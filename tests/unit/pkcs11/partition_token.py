"""A token whose keys are in one partition, in this process: its services and its core, but no store."""

from __future__ import annotations

import threading
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any, TypeVar

from hsm_pool.client.calls import Call
from hsm_pool.client.methods import Methods
from hsm_pool.common.secret import SecretBytes
from hsm_pool.partition.api.grpc.crypto_service import CryptoService
from hsm_pool.partition.api.grpc.key_service import KeyService
from hsm_pool.partition.crypto.key_generation import KeyGenerator
from hsm_pool.partition.services.keys.crypto import Crypto
from hsm_pool.partition.services.keys.key_creation import KeyCreation
from hsm_pool.partition.services.keys.keys import Keys
from hsm_pool.partition.services.objects.objects import Objects
from hsm_pool.partition.services.pipeline.load_shedding import CallQueues
from hsm_pool.pkcs11.application import Application
from hsm_pool.pkcs11.constants import ReturnValue
from hsm_pool.pkcs11.kept_objects import StoredObjects
from hsm_pool.pkcs11.refusals import Refused
from hsm_pool.pkcs11.server import handle_request
from hsm_pool.pkcs11.session_keys import SessionKeys
from hsm_pool.pkcs11.signatures import Signatures
from hsm_pool.pkcs11.tokens import Token, Tokens
from hsm_pool.pkcs11.user import User
from tests.support.pkcs11_caller import HANDSHAKE, Caller
from tests.support.served import Served, call_of

T = TypeVar("T")
PIN = b"right"
WHO = "client/tester"
_NOTHING: Any = None


class PartitionPool(Methods):
    """A client of the partition that passes messages directly to its services, without a network."""

    def __init__(self) -> None:
        self.served = Served()
        self.served.replica.clock.observe_renewal(1, time.time_ns() // 1_000_000)
        for role in ("Crypto User", "Crypto Officer"):
            self.served.assign_role(WHO, role, "/")
        partition: Any = SimpleNamespace(serving=lambda: self.served.serving, key_generator=KeyGenerator())
        self._services = {
            "mhsm.keys.v1.KeyService": KeyService(
                Objects(partition, _NOTHING),
                Keys(partition, _NOTHING),
                KeyCreation(partition, CallQueues()),
                _NOTHING,
                _NOTHING,
            ),
            "mhsm.crypto.v1.CryptoService": CryptoService(Crypto(partition), _NOTHING, _NOTHING),
        }
        self._lock = threading.Lock()

    def unary_unary(self, path: str, *_: Any, **__: Any) -> Any:
        """Return a method, as a channel does."""
        service, method = path.strip("/").split("/")
        return lambda request: getattr(self._services[service], method)(request, call_of(WHO, path))

    stream_stream = unary_unary

    def _run(self, call: Call[T]) -> T:
        with self._lock:
            return call.parse(getattr(call.stub(self), call.method)(call.request))


class PartitionTokens:
    """Replaces ``Tokens``."""

    def __init__(self, directory: Path) -> None:
        self.pool = PartitionPool()
        keys = SessionKeys(directory / "sessions")
        self.user = User("tester", self.pool, "", StoredObjects(directory), Signatures(self.pool), keys)  # type: ignore[arg-type]
        self._token = Token(0, "", "0")
        self.public_client = ""

    def key_names(self) -> set[str]:
        """Return the names of all keys in the pool, including deleted ones."""
        left = [*self.pool.list_keys(), *(one.key for one in self.pool.list_deleted_keys())]
        return {key.name.split("/")[1] for key in left}

    def all(self, **_: bool) -> list[Token]:
        return [self._token]

    def at(self, slot: int, **_: bool) -> Token:
        if slot:
            raise Refused(ReturnValue.SLOT_ID_INVALID)
        return self._token

    def login(self, _: Token, pin: SecretBytes) -> User:
        if pin.reveal() != PIN:
            raise Refused(ReturnValue.PIN_INCORRECT)
        return self.user

    def public_user(self, _: Token) -> User | None:
        return self.user if self.public_client else None


def program(tokens: PartitionTokens | Tokens) -> tuple[Caller, Application]:
    """Return an initialized application's caller and its server-side state."""
    application = Application(tokens)  # type: ignore[arg-type]
    call = Caller(lambda data: handle_request(application, SecretBytes(data)))
    call("Initialize", HANDSHAKE, 0, b"")
    return call, application
