"""Validates the secrets, keys and certificates in a seed, using the same rules that the pool enforces."""

from __future__ import annotations

import base64
import os
import re
import stat
from collections.abc import Callable, Collection, Mapping
from contextvars import ContextVar
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from cryptography.hazmat.primitives.serialization import load_der_private_key

from hsm_pool import limits
from hsm_pool.client import jwk, key_material, real_clock
from hsm_pool.common.azure.request_schema import Field
from hsm_pool.common.azure.secret_properties import PROPERTIES, SecretProperties
from hsm_pool.common.keys import algorithms
from hsm_pool.common.keys.key_kinds import Curve, KeyOperation, KeyType
from hsm_pool.common.secret import SecretBytes
from hsm_pool.partition.core.certificates import certificate_policy, certificate_requests
from hsm_pool.partition.core.certificates.certificate_policy_fields import POLICY
from hsm_pool.partition.core.model import RotationPolicy
from hsm_pool.partition.core.objects import rotation
from hsm_pool.partition.core.objects.ids import ObjectKind
from hsm_pool.partition.crypto import key_generation
from hsm_pool.partition.pki import certificate_files
from hsm_pool.seed import mistakes, secret_files
from hsm_pool.seed.document import Node
from hsm_pool.seed.model import Certificate, Entry, Key, Object, Secret
from security_domain import saved_text

REFERENCED_BYTES_MAX: Final = 64 * 1024 * 1024
VERSIONS_MAX: Final = 10
"""A reset restores all versions of an object in one transaction."""
_ENCODING_OVERHEAD: Final = 4
"""Factor by which base64 and UTF-16 can make a file larger than its content."""

_NAME: Final = re.compile(rf"[0-9a-zA-Z-]{{1,{limits.KEY_ID_LENGTH_MAX}}}")
_VERSION: Final = re.compile(r"[0-9a-f]{32}")
_ATTRIBUTES: Final = ("enabled", "not_before", "expires", "tags", "version")
_CURVES: Final = {curve.azure_name: curve for curve in Curve if curve}
_KEY_TYPES: Final[Mapping[str, tuple[KeyType, Curve, int]]] = {
    "RSA": (KeyType.RSA, Curve.NONE, 2048),
    **{f"RSA-{size}": (KeyType.RSA, Curve.NONE, size) for size in algorithms.RSA_SIZES_BITS},
    "EC": (KeyType.EC, Curve.P256, 256),
    **{name: (KeyType.EC, curve, curve.size_bits) for name, curve in _CURVES.items()},
    "oct": (KeyType.OCT, Curve.NONE, 256),
    **{f"oct-{size}": (KeyType.OCT, Curve.NONE, size) for size in algorithms.OCT_SIZES_BITS},
}
_HSM: Final = re.compile(r"-hsm\b", re.IGNORECASE)
_OPERATIONS: Final = {
    operation.azure_name: operation for operation in KeyOperation if operation < KeyOperation.IMPORT
}
_ROTATION: Final = ("time_after_create", "time_before_expiry", "expiry_time")
_ISSUED: Final = ("subject", "dns_names", "key_type", "valid_months")
_IMPORTED: Final = ("file", "key_file", "password")
_POLICY_SECTIONS: Final = ("key_props", "secret_props", "x509_props", "lifetime_actions", "issuer")
_POLICY: Final = Field(dict, fields={name: POLICY[name] for name in _POLICY_SECTIONS})


FOREIGN_READER: Final[ContextVar[Callable[..., Any] | None]] = ContextVar("reader", default=None)
"""Calls ``testing.plugin.host_files.read`` on a container's host, if seeds come from there."""


def read_start(file: Path, size: int) -> bytes:
    """Return at most ``size`` bytes of a seed, or of a file that it refers to."""
    if reader := FOREIGN_READER.get():
        return bytes(reader(name=str(file), size=size)[0])
    with file.open("rb") as stream:
        return stream.read(size)


class Files:
    """Reads the files that a seed refers to. Relative paths are resolved against ``directory``."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.foreign_variables: dict[str, str] = {}
        self._bytes_left = REFERENCED_BYTES_MAX

    def read(self, path: Node, bytes_max: int, *, is_template: bool = False) -> bytes:
        """Return the content of a regular file."""
        try:
            file = self.directory / path.text()
            content: bytes
            if reader := FOREIGN_READER.get():  # it joins the paths, which may be those of Windows
                content, variables = reader(
                    name=path.text(), size=bytes_max + 1, seed_file=path.source, is_template=is_template
                )
                self.foreign_variables |= variables
            elif stat.S_ISREG(os.stat(file).st_mode):  # noqa: PTH116 - opening a pipe would block
                content = read_start(file, bytes_max + 1)
            else:
                raise path.error("must be a regular file")
        except OSError as error:
            cause = mistakes.path_cause(path.text()) if isinstance(error, FileNotFoundError) else ""
            raise path.error(f"cannot read the file: {cause or error.strerror}") from None
        except ValueError:
            raise path.error("must be a valid path") from None
        if len(content) > bytes_max:
            raise path.error(f"the file is larger than {bytes_max} bytes")
        self._bytes_left -= len(content)
        if self._bytes_left < 0:
            raise path.error(f"a seed's files must not exceed {REFERENCED_BYTES_MAX >> 20} MiB in total")
        return content


def versions(
    validate: Callable[[Node, str, str, Files], Object], node: Node, vault: str, name: str, files: Files
) -> Object:
    """Validate an object's entry, or its list of entries with one for each version, oldest first."""
    if not node.is_list:
        return validate(node, vault, name, files)
    _check_name(node, name)
    items = node.items()
    if not items or not all(item.is_mapping and "version" in item.entries() for item in items):
        expected = "a list with one mapping for each version, each with a 'version' field"
        if validate is secret:
            raise node.error(
                f"must be a string, or {expected}: put a value that starts with [ or {{ in quotes"
            )
        raise node.error(f"must be a mapping, or {expected}")
    if len(items) > VERSIONS_MAX:
        raise node.error(f"a list must have at most {VERSIONS_MAX} versions")
    found: dict[str, Object] = {}
    for item in items:
        version = validate(item, vault, name, files)
        if version.entry.version in found:
            raise item.error("duplicate version")
        if "rotation" in item.entries() and item is not items[-1]:
            raise item.error("'rotation' applies to the whole key, so it must be in the last version")
        found[version.entry.version] = version
    *older, newest = found.values()
    return replace(newest, entry=replace(newest.entry, older_versions=tuple(older)))


def secret(node: Node, vault: str, name: str, files: Files) -> Secret:
    """Validate a secret's entry, which is either just its value or a mapping of fields."""
    _check_name(node, name)
    known = ("value", "file", *(declared.name for declared in PROPERTIES), *_ATTRIBUTES)
    fields = (
        node.fields(known, "put a value that starts with { in quotes") if node.is_mapping else {"value": node}
    )
    if ("value" in fields) == ("file" in fields):
        raise node.error("a secret must have either a 'value' or a 'file' field, but not both")
    if file := fields.get("file"):
        with file.checking():
            text = saved_text.decode(files.read(file, _ENCODING_OVERHEAD * limits.SECRET_BYTES_MAX))
        line = text.removesuffix("\n").removesuffix("\r")
        value = text if "\n" in line else line
    else:
        value = fields["value"].secret_text()
    if len(value.encode()) > limits.SECRET_BYTES_MAX:
        raise node.error(f"the value is larger than {limits.SECRET_BYTES_MAX} bytes")
    properties = {}
    for declared in PROPERTIES:
        if given := fields.get(declared.name):
            properties[declared.name] = given.text()
            if len(given.text()) > declared.length_max:
                raise given.error(f"must be at most {declared.length_max} characters")
    return Secret(_entry(node, vault, name, fields, ObjectKind.SECRET), value, SecretProperties(**properties))


def secrets_in_file(node: Node, vault: str, files: Files) -> list[Secret]:
    """Return the secrets of a dotenv, JSON or YAML file in the format that ``mhsm secret import`` reads."""
    content = files.read(node, secret_files.FILE_BYTES_MAX)
    with node.checking():
        found = secret_files.parse(content, secret_files.detect_format(node.text(), content))
    node.warnings.extend(secret_files.warnings_of(found, node.where))
    secrets = []
    for item in found:
        where = f"{node.where}: line {item.line}"
        entry = Entry(where, vault, item.name, enabled=True, not_before=None, expires=None, tags={})
        secrets.append(Secret(entry, item.value))
    return secrets


def key(node: Node, vault: str, name: str, files: Files) -> Key:
    """Validate a key's entry, which is either just its type, such as RSA, or a mapping of fields."""
    _check_name(node, name)
    known = ("type", "file", "encoding", "operations", "rotation", *_ATTRIBUTES)
    fields = node.fields(known) if node.is_mapping or node.is_null else {"type": node}
    if ("type" in fields) == ("file" in fields):
        raise node.error("a key must have either a 'type' field, such as RSA or P-256, or a 'file' field")
    listed = fields["operations"].items() if "operations" in fields else []
    operations = tuple(_OPERATIONS[item.choice(_OPERATIONS)] for item in listed)
    material = public_key_der = b""
    if file := fields.get("file"):
        content = files.read(file, _ENCODING_OVERHEAD * limits.IMPORT_BYTES_MAX)
        encoding = fields["encoding"].choice(key_material.ENCODINGS) if "encoding" in fields else None
        with file.checking():
            parsed = key_material.material_of(content, encoding)
            if parsed.is_jwk and not operations:
                operations = tuple(jwk.operations(content))
            (material,) = parsed.material.values()
            is_symmetric = "key_bytes" in parsed.material
            importer = key_generation.import_symmetric if is_symmetric else key_generation.import_pkcs8
            imported = importer(SecretBytes(material))
        key_type, curve, size_bits = imported.key_type, imported.curve, imported.size_bits
        public_key_der = imported.public_key_der
    elif "encoding" in fields:
        raise fields["encoding"].error("this field is allowed only with the 'file' field")
    else:
        key_type, curve, size_bits = _key_type(fields["type"], _KEY_TYPES)
    operations = tuple(dict.fromkeys(operations)) or algorithms.default_key_operations(key_type, size_bits)
    with fields.get("operations", node).checking():
        algorithms.check_key_operations(key_type, size_bits, operations)
    policy = _rotation(fields["rotation"], vault) if "rotation" in fields else None
    entry = _entry(node, vault, name, fields, ObjectKind.KEY)
    if policy and rotation.lacks_expiry(policy[1], newest_expires=entry.expires is not None):
        where = fields["rotation"].where
        node.warnings.append(f"{where}: {rotation.NO_EXPIRY}; set 'expires', or use 'time_after_create'")
    return Key(entry, key_type, curve, size_bits, operations, policy, material, public_key_der)


def certificate(node: Node, vault: str, name: str, files: Files) -> Certificate:
    """Validate a certificate's entry, which describes a self-signed certificate or names a file to import."""
    _check_name(node, name)
    fields = node.fields((*_ISSUED, *_IMPORTED, "policy", "enabled", "tags", "version"))
    is_imported = "file" in fields
    for other in _ISSUED if is_imported else _IMPORTED:
        if other in fields:
            raise fields[other].error(
                f"this field is {'not allowed' if is_imported else 'allowed only'} with the 'file' field"
            )
    entry = _entry(node, vault, name, fields, ObjectKind.CERTIFICATE)
    given = _policy_value(fields["policy"], _POLICY) if "policy" in fields else {}
    if is_imported:
        return _imported_certificate(entry, fields, given, files)
    with node.checking():
        policy = certificate_requests.new_policy(
            certificate_policy.merge_documents(given, _policy(fields, given))
        )
    if policy.issuer.name != certificate_policy.SELF:
        raise fields["policy"].error(
            "the issuer must be Self (self-signed); to import any other certificate, use the 'file' field"
        )
    return Certificate(entry, certificate_policy.as_document(policy))


def _check_name(node: Node, name: str) -> None:
    if not _NAME.fullmatch(name):
        raise node.name_error(
            f"a name must have 1-{limits.KEY_ID_LENGTH_MAX} ASCII letters, digits or hyphens"
        )


def _key_type(node: Node, names: Collection[str]) -> tuple[KeyType, Curve, int]:
    """Look up one of ``names``. Azure's -HSM suffix and its older name for P-256K are also accepted."""
    given = _HSM.sub("", node.text(), count=1).lower().replace("secp256k1", "p-256k")
    for name in names:
        if name.lower() == given:
            return _KEY_TYPES[name]
    raise node.error(f"must be one of {', '.join(names)}, with or without -HSM")


def _entry(node: Node, vault: str, name: str, fields: Mapping[str, Node], kind: ObjectKind) -> Entry:
    not_before, expires = (_time(fields[end]) if end in fields else None for end in ("not_before", "expires"))
    if not_before and expires and expires <= not_before:
        raise fields["expires"].error("the expiry time must be later than 'not_before'")
    tags = fields["tags"].entries() if "tags" in fields else {}
    if len(tags) > limits.TAGS_MAX:
        raise fields["tags"].error(f"at most {limits.TAGS_MAX} tags are allowed")
    for tag, value in tags.items():
        if not tag or max(len(tag), len(value.text())) > kind.tag_length_max:
            raise value.name_error(
                f"a tag name must not be empty, and tag names and values must be at most "
                f"{kind.tag_length_max} characters"
            )
    enabled = fields["enabled"].flag() if "enabled" in fields else True
    texts = {tag: value.text() for tag, value in tags.items()}
    version = ""
    if "version" in fields:
        version = fields["version"].text().lower()
        if not _VERSION.fullmatch(version):
            raise fields["version"].error("must be 32 hexadecimal digits: the last part of the object's URL")
    return Entry(node.where, vault, name, enabled, not_before, expires, texts, version)


def _time(node: Node) -> datetime:
    """Parse an ISO 8601 date or time, and truncate it to whole seconds. UTC is assumed if it has no zone."""
    try:
        parsed = datetime.fromisoformat(node.text())
        moment = parsed.astimezone(UTC) if parsed.tzinfo else parsed.replace(tzinfo=UTC)
    except (ValueError, OverflowError):
        raise node.error("must be a date or a time, such as 2030-01-31 or 2030-01-31T12:00:00Z") from None
    if moment.timestamp() < 1:
        raise node.error("must be later than 1970-01-01")
    return moment.replace(microsecond=0)


def _rotation(node: Node, vault: str) -> tuple[str, str, str]:
    fields = node.fields(_ROTATION)
    after, before, expiry = (fields[name].text() if name in fields else "" for name in _ROTATION)
    with node.checking():
        rotation.checked(RotationPolicy(after, before, expiry), in_vault=bool(vault))
    return after, before, expiry


def _policy(fields: Mapping[str, Node], given: Mapping[str, Any]) -> dict[str, Any]:
    """Convert the shorthand fields of a certificate's seed entry to Azure's certificate policy JSON.

    The shorthand fields are ``subject``, ``dns_names``, ``key_type`` and ``valid_months``. ``given`` is the
    entry's explicit ``policy`` field. If it has no issuer, the issuer defaults to Self. If it has no subject,
    the subject defaults to the first DNS name, provided that the name fits in a common name.
    """
    x509: dict[str, Any] = {}
    policy: dict[str, Any] = {"x509_props": x509} | (
        {} if "issuer" in given else {"issuer": {"name": "Self"}}
    )
    if "dns_names" in fields and (names := [item.text() for item in fields["dns_names"].items()]):
        x509["sans"] = {"dns_names": names}
        if "subject" not in given.get("x509_props", {}) and len(names[0]) <= 64:  # RFC 5280, ub-common-name
            x509["subject"] = f"CN={names[0]}"
    if "subject" in fields:
        x509["subject"] = fields["subject"].text()
    if "valid_months" in fields:
        x509["validity_months"] = fields["valid_months"].number(1, 1200)
    if "key_type" in fields:
        asymmetric = [name for name, kind in _KEY_TYPES.items() if kind[0] is not KeyType.OCT]
        key_type, curve, size_bits = _key_type(fields["key_type"], asymmetric)
        policy["key_props"] = {"kty": key_type.azure_name, "key_size": size_bits}
        if _HSM.search(fields["key_type"].text()):
            policy["key_props"]["kty"] += "-HSM"
        if curve:
            policy["key_props"]["crv"] = curve.azure_name
    return policy


def _policy_value(node: Node, declared: Field) -> Any:
    """Convert one field of a seed's certificate policy, and any nested fields, to Azure's JSON.

    Scalars in a seed are parsed as strings, so the declared type determines how a scalar is converted.
    """
    if declared.type is int:
        return node.number(0, 2**31 - 1)
    if declared.type is bool:
        return node.flag()
    if declared.type is str:
        return [item.text() for item in node.items()] if node.is_list else node.text()
    if declared.repeated:
        return [_policy_value(item, replace(declared, repeated=False)) for item in node.items()]
    given = node.fields(declared.fields)
    return {name: _policy_value(value, declared.fields[name]) for name, value in given.items()}


def _imported_certificate(
    entry: Entry, fields: Mapping[str, Node], given: Mapping[str, Any], files: Files
) -> Certificate:
    bytes_max = _ENCODING_OVERHEAD * limits.CERTIFICATE_BYTES_MAX
    parts = [files.read(fields[name], bytes_max) for name in ("file", "key_file") if name in fields]
    password = fields["password"].text() if "password" in fields else ""
    with fields["file"].checking(fields.get("password")):
        content = "\n".join(map(saved_text.decode, parts)).encode() if len(parts) > 1 else parts[0]
        found = certificate_files.parse_import(
            base64.b64encode(content).decode(),
            password,
            keep_order=False,
            now_ms=int(real_clock.time() * 1000),
        )
    with fields.get("policy", fields["file"]).checking():
        policy = certificate_files.derived_policy(found, given)
    # Decrypted here, because a slow key derivation would count against the deadline of the request.
    private_key: Any = load_der_private_key(
        found.key.material.reveal(), None, unsafe_skip_rsa_key_validation=True
    )
    encode = (
        certificate_files.as_pem if found.content_type == certificate_policy.PEM else certificate_files.as_pfx
    )
    file = encode(private_key, found.chain).reveal()
    return Certificate(entry, certificate_policy.as_document(policy), file, found.leaf, tuple(found.chain))
