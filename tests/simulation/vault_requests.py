"""Performs the operations of the reference models through the product's vault services."""

from __future__ import annotations

import base64
import hashlib
import json
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from hsm_pool.errors import CertificateNotFound
from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.core.certificates import certificates as statuses
from hsm_pool.partition.core.commands import SetIssuer
from hsm_pool.partition.core.model import Curve, KeyType
from hsm_pool.partition.core.objects.ids import ObjectKind
from hsm_pool.partition.deadline import Deadline
from hsm_pool.partition.services.keys.crypto import Crypto, Use
from hsm_pool.partition.services.keys.key_creation import KeyCreation, KeyKind, NewKey
from hsm_pool.partition.services.pipeline.authorization import authorize
from hsm_pool.partition.services.pipeline.call import Call, ObjectReference
from hsm_pool.partition.services.pipeline.mutations import Request
from hsm_pool.partition.services.vaults.certificates import CertificateOptions, Certificates, FoundCertificate
from hsm_pool.partition.services.vaults.secrets import NewSecret, Secrets
from hsm_pool.partition.services.vaults.vaults import NewVault, Vaults
from hsm_pool.tools.chaos.checkers.certificate_parts import fingerprint, mismatches
from hsm_pool.tools.chaos.checkers.signatures import is_signature
from hsm_pool.tools.chaos.external_ca import ExternalCA
from hsm_pool.tools.chaos.workloads.certificates import new_policy, policy_fields, policy_update
from tests.simulation.partition import CALLER, DIGEST

VAULT = "vault"
_CERTIFICATES = "/mhsm.certificates.v1.CertificateService"
_METHODS = {
    "rotate": "/mhsm.security_domain.v1.SecurityDomainService/RotateKeyEncryptionKey",
    "create-vault": "/mhsm.vaults.v1.VaultService/CreateVault",
    "create-key": "/mhsm.keys.v1.KeyService/CreateKey",
    "sign": "/mhsm.crypto.v1.CryptoService/Sign",
    "set-secret": "/mhsm.secrets.v1.SecretService/SetSecret",
    "get-secret": "/mhsm.secrets.v1.SecretService/GetSecret",
    "create": f"{_CERTIFICATES}/CreateCertificate",
    "merge": f"{_CERTIFICATES}/MergeCertificate",
    "cancel": f"{_CERTIFICATES}/UpdateCertificateOperation",
    "get-operation": f"{_CERTIFICATES}/GetCertificateOperation",
    "get": f"{_CERTIFICATES}/GetCertificate",
    "update-policy": f"{_CERTIFICATES}/UpdateCertificatePolicy",
    "set-issuer": f"{_CERTIFICATES}/SetIssuer",
    "get-issuer": f"{_CERTIFICATES}/GetIssuer",
}
_RULES = {verb: authorize(CALLER, method) for verb, method in _METHODS.items()}
_STATUSES = {
    statuses.IN_PROGRESS: "pending",
    statuses.COMPLETED: "completed",
    statuses.CANCELLED: "cancelled",
}


def new_call(verb: str, record: Operation, deadline: Deadline) -> Call:
    """Return the request context of a method."""
    vault = "" if verb in {"rotate", "create-vault"} else VAULT
    return Call(CALLER, _RULES[verb], record, deadline, vault=vault)


@dataclass(slots=True)
class Ledger:
    """What the partitions have acknowledged, including responses that did not reach their client."""

    ca: ExternalCA = field(default_factory=ExternalCA)
    requests: dict[str, x509.CertificateSigningRequest] = field(default_factory=dict)
    """The CSRs, by the fingerprint of their key."""
    versions: dict[str, tuple[str, str]] = field(default_factory=dict)
    """For each version id, its object and what it holds: a secret's value or a certificate's fingerprint."""


class VaultServices:
    """Serves one request on one partition. Each object is named after its kind."""

    def __init__(
        self, partition: Any, ledger: Ledger, request_id: bytes | None, record: Operation, deadline: Deadline
    ) -> None:
        self._partition, self._ledger = partition, ledger
        self._request_id, self._record, self._deadline = request_id, record, deadline
        self._certificates = Certificates(partition)

    def perform(self, name: str, operation: tuple[Any, ...]) -> tuple[Any, ...]:
        """Return the operation's result in the form of the object's model."""
        handlers = {
            "vault": self._vault,
            "key": self._key,
            "secret": self._secret,
            "certificate": self._certificate,
            "issuer": self._issuer,
        }
        return ("ok", *handlers[name](operation))

    def _call(self, verb: str) -> Call:
        return new_call(verb, self._record, self._deadline)

    def _request(self, operation: tuple[Any, ...], respond: Callable[[Any], Any]) -> Request[Any]:
        return Request(
            key=lambda: self._request_id,
            digest=hashlib.sha256(repr(operation).encode()).digest(),
            render=respond,
            encode=lambda response: json.dumps(response).encode(),
            decode=json.loads,
        )

    def _vault(self, operation: tuple[Any, ...]) -> list[str]:
        if operation == ("verify",):
            self._certificates.vault(self._call("get-issuer"))
            return [
                problem for item in list(self._ledger.versions.items()) for problem in self._verify(*item)
            ]
        new = NewVault(VAULT, administrators=CALLER.principals)
        Vaults(self._partition).create(
            self._call("create-vault"), new, self._request(operation, lambda _: "")
        )
        return []

    def _verify(self, version_id: str, acknowledged: tuple[str, str]) -> list[str]:
        """Decrypt an acknowledged version, and describe how it differs from what was acknowledged."""
        name, content = acknowledged
        if name == "key":
            self._sign(name, version_id)
            return []
        if name == "secret":
            return [] if self._value(name, version_id) == content.encode() else ["a secret has another value"]
        call = self._call("get")
        leaf = self._certificates.get(
            call, call.select_object(name, version_id, kind=ObjectKind.CERTIFICATE)
        ).leaf
        key = x509.load_der_x509_certificate(leaf).public_key()
        key_der = key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
        problems = mismatches(leaf, key_der, self._value(name, version_id))
        if fingerprint(key) != content:
            problems.append("a version has another certificate")
        if not is_signature(key_der, DIGEST, self._sign(name, version_id).results[0]):
            problems.append("a certificate's key signs with another private key")
        return problems

    def _sign(self, name: str, version_id: str = "") -> Any:
        call = self._call("sign")
        return Crypto(self._partition).sign(
            call, Use(call.select_object(name, version_id), "ES256"), [DIGEST]
        )

    def _value(self, name: str, version_id: str = "") -> bytes:
        call = self._call("get-secret")
        return (
            Secrets(self._partition, compatibility=None)
            .get(call, call.select_object(name, version_id, kind=ObjectKind.SECRET))[1]
            .reveal()
        )

    def _key(self, operation: tuple[Any, ...]) -> list[str]:
        if operation == ("sign",):
            return [self._sign("key").version.version_id]
        call, queues = self._call("create-key"), None
        version_id = KeyCreation(self._partition, queues).create(
            call,
            NewKey(call.select_object("key")),
            KeyKind(KeyType.EC, Curve.P256),
            self._request(operation, lambda reply: reply.version.version_id),
        )
        self._ledger.versions[version_id] = "key", ""
        return [version_id]

    def _secret(self, operation: tuple[Any, ...]) -> list[str]:
        if operation == ("get",):
            return [self._value("secret").decode()]
        call, value = self._call("set-secret"), operation[1]
        version_id = Secrets(self._partition, compatibility=None).set(
            call,
            NewSecret(call.select_object("secret", kind=ObjectKind.SECRET)),
            value.encode(),
            self._request(operation, lambda reply: reply.version.version_id),
        )
        self._ledger.versions[version_id] = "secret", value
        return []

    def _certificate(self, operation: tuple[Any, ...]) -> list[str]:
        service, call = self._certificates, self._call(operation[0])
        reference: ObjectReference = call.select_object("certificate", kind=ObjectKind.CERTIFICATE)
        request = self._request(operation, lambda reply: self._summary(service.open_reply(reply)))
        match operation:
            case ("create", external, subject, months):
                policy = new_policy(external=external, subject=subject, months=months)
                found = self._acknowledge(
                    service.create(call, reference, CertificateOptions(policy), request)
                )
                return [found["pending"] or found["issued"]]
            case ("merge", key):
                chain = [base64.b64encode(self._ledger.ca.issue(self._ledger.requests[key])).decode()]
                self._acknowledge(service.merge(call, reference, chain, CertificateOptions(), request))
                return []
            case ("cancel",):
                service.change_operation(call, reference, request)
                return []
            case ("update-policy", index, value):
                return service.update_policy(call, reference, policy_update(index, value), request)["fields"]
            case ("get-operation",):
                found = self._summary(service.operation(call, reference))
                return [found["status"], found["pending"]]
        found = self._summary(service.get(call, reference))
        return [found["issued"], *found["fields"]]

    def _summary(self, found: FoundCertificate) -> dict[str, Any]:
        assert found.shared.pending
        status, pending, issued = _STATUSES[found.shared.pending.status], "", ""
        if found.chain:
            issued = fingerprint(x509.load_der_x509_certificate(found.leaf).public_key())
        elif status == "pending":
            request = x509.load_der_x509_csr(found.request)
            pending = fingerprint(request.public_key())
            self._ledger.requests[pending] = request
        fields = list(policy_fields(json.loads(found.shared.policy)))
        version_id = found.version.version_id
        return {
            "version": version_id,
            "status": status,
            "pending": pending,
            "issued": issued,
            "fields": fields,
        }

    def _acknowledge(self, summary: dict[str, Any]) -> dict[str, Any]:
        if summary["issued"]:
            self._ledger.versions[summary["version"]] = "certificate", summary["issued"]
        return summary

    def _issuer(self, operation: tuple[Any, ...]) -> list[str]:
        service, call = self._certificates, self._call(operation[0])
        if operation == ("get-issuer",):
            return _issuer_fields(service.vault(call))
        _, index, value = operation
        fields = {"org_details": {"id": value}} if index else {"credentials": {"account_id": value}}
        change = SetIssuer(service.now_ms(), VAULT, "issuer", fields, default_provider="Test")
        request = self._request(operation, lambda reply: _issuer_fields(reply.vault))
        return service.change_vault(call, change, request)


def _issuer_fields(vault: Any) -> list[str]:
    if "issuer" not in vault.issuers:
        raise CertificateNotFound("the issuer does not exist")
    issuer = json.loads(vault.issuers["issuer"])
    return [issuer.get("credentials", {}).get("account_id", ""), issuer.get("org_details", {}).get("id", "")]
