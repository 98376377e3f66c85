"""Finds the token and the key that a URI selects. An error shows URIs that would select one."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Any

import pkcs11
from pkcs11 import Attribute, KeyType, ObjectClass, TokenFlag

from hsm_pool.cli.security_domain.token_errors import errors_for
from hsm_pool.cli.security_domain.token_uri import TokenUri, unpad
from security_domain.errors import KeyUnavailable, TokenMissing

_LISTED_MAX = 10


@contextmanager
def found_token(uri: TokenUri) -> Iterator[Any]:
    """Initialize the module, and yield the one token that matches. Raise TokenMissing if there is none.

    Modules cache what they read from a card, so only a new initialization notices every swap. Finalizing the
    module afterwards also lets the next URI name it by another path.
    """
    try:
        library = pkcs11.lib(uri.module_path)
    except pkcs11.PKCS11Error as error:
        raise KeyUnavailable(
            f"cannot load the PKCS #11 module {uri.module_path}: {str(error) or type(error).__name__}",
            "check module-path and the module's configuration; a card's module also needs pcscd",
        ) from None
    try:
        yield _select_token(library, uri)
    finally:
        with suppress(pkcs11.PKCS11Error):
            library.finalize()


def token_name(token: Any) -> str:
    return f"token '{unpad(token.label)}' (serial {unpad(token.serial.decode(errors='replace'))})"


def _select_token(library: Any, uri: TokenUri) -> Any:
    tokens = []
    with errors_for(f"cannot list the tokens of {uri.module_path}"):
        for slot in library.get_slots(token_present=True):
            with suppress(pkcs11.TokenNotPresent, pkcs11.TokenNotRecognised, pkcs11.DeviceRemoved):
                tokens.append(slot.get_token())
    present = {
        token: _attributes(library, token) for token in tokens if token.flags & TokenFlag.TOKEN_INITIALIZED
    }
    matches = [token for token, attributes in present.items() if uri.token <= attributes.items()]
    if len(matches) == 1:
        return matches[0]

    def uri_of(token: Any) -> str:
        names = ["token", "serial"]
        if [token_name(other) for other in present].count(token_name(token)) > 1:
            names.append("slot-id")
        return replace(uri, token=frozenset((name, present[token][name]) for name in names)).canonical()

    if matches:
        first = present[matches[0]]
        names = [name for name in first if any(present[token][name] != first[name] for token in matches)]
        raise KeyUnavailable(
            f"{len(matches)} tokens match the URI; they differ in {', '.join(names)}",
            _choices("use one of these URIs", list(map(uri_of, matches))),
        )
    if not present:
        raise TokenMissing("no token matches the URI; the module has no tokens", "insert the token")
    differing = {token: sorted(name for name, _ in uri.token - present[token].items()) for token in present}
    closest = sorted(present, key=lambda token: len(differing[token]))[:_LISTED_MAX]
    differences = [f"{token_name(token)} differs in {', '.join(differing[token])}" for token in closest]
    raise TokenMissing(
        f"no token matches the URI; {'; '.join(differences)}",
        _choices("insert the token, or use the URI of one that is present", list(map(uri_of, closest))),
    )


def _attributes(library: Any, token: Any) -> dict[str, str]:
    attributes = {
        "token": token.label,
        "serial": token.serial.decode(errors="surrogateescape"),
        "manufacturer": token.manufacturer_id,
        "model": token.model,
        "slot-id": str(token.slot.slot_id),
        "slot-description": token.slot.slot_description,
        "slot-manufacturer": token.slot.manufacturer_id,
        "library-description": library.library_description,
        "library-manufacturer": library.manufacturer_id,
        "library-version": ".".join(map(str, library.library_version)),
    }
    return {name: unpad(value) for name, value in attributes.items()}


def select_key(session: Any, uri: TokenUri) -> Any:
    """Return the one RSA private key that matches, or raise KeyUnavailable."""
    name = token_name(session.token)
    selected = _private_keys(session, uri.label, uri.key_id)
    if not selected and uri.other_key_id:
        selected = _private_keys(session, uri.label, uri.other_key_id)
    matches = _rsa_keys(selected)
    if len(matches) == 1:
        return matches[0]

    def uris_of(keys: list[Any]) -> list[str]:
        return [replace(uri, label=key.label, key_id=key.id).canonical() for key in keys]

    if matches:
        uris = uris_of(matches)
        remedy = _choices("use one of these URIs", uris)
        if len(set(uris)) < len(uris):
            remedy += "\nkeys with the same object and id must first be renamed with the token's own tools"
        raise KeyUnavailable(f"{name} has {len(matches)} RSA private keys that match the URI", remedy)
    missing = f"{name} has no RSA private key that matches the URI"
    keys = _rsa_keys(_private_keys(session, None, None))
    if selected:
        missing += "; the key that matches is not an RSA key"
    elif keys:
        keys.sort(key=lambda key: len(_differences(key, uri.label, uri.key_id)))
        missing += f"; the closest differs in {', '.join(_differences(keys[0], uri.label, uri.key_id))}"
    if not keys:
        raise KeyUnavailable(
            missing, "generate an RSA key on it; a PIV slot also needs the key's certificate"
        )
    hint = "use the URI of one of its RSA keys"
    if uri.key_id and uri.key_id not in [key.id for key in keys]:
        hint += "; each byte of an id needs its own '%', as in id=%73%31"
    raise KeyUnavailable(missing, _choices(hint, uris_of(keys)))


def _private_keys(session: Any, label: str | None, key_id: bytes | None) -> list[Any]:
    # The library cannot search for an empty value, so the results are compared too.
    template = {name: value for name, value in ((Attribute.LABEL, label), (Attribute.ID, key_id)) if value}
    keys = list(session.get_objects({Attribute.CLASS: ObjectClass.PRIVATE_KEY, **template}))
    return [key for key in keys if not _differences(key, label, key_id)]


def _rsa_keys(keys: list[Any]) -> list[Any]:
    rsa_keys = []
    for key in keys:
        with suppress(ValueError):  # the library does not know a vendor's key types
            if key.key_type == KeyType.RSA:
                rsa_keys.append(key)
    return rsa_keys


def _differences(key: Any, label: str | None, key_id: bytes | None) -> list[str]:
    differences = ["object"] if label is not None and key.label != label else []
    return [*differences, "id"] if key_id is not None and key.id != key_id else differences


def _choices(hint: str, uris: list[str]) -> str:
    return "\n".join([f"{hint}:", *(f"'{uri}'" for uri in uris[:_LISTED_MAX])])
