"""Finds, creates, updates and deletes a PKCS #11 token's objects on behalf of a logged-in pool client."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from hsm_pool import limits
from hsm_pool.errors import (
    KeyExists,
    KeyNotFound,
    KeySoftDeleted,
    ManagedByCertificate,
    PermissionDenied,
    PurgeProtected,
    VaultNotFound,
)
from hsm_pool.pkcs11 import key_templates, new_keys, read_back
from hsm_pool.pkcs11.constants import Attribute, ObjectClass, ReturnValue
from hsm_pool.pkcs11.key_tags import PRIVATE_TAGS, PUBLIC_TAGS
from hsm_pool.pkcs11.objects import (
    LABEL_TAG,
    PUBLIC_DESTROYED,
    PUBLIC_TAG,
    SESSION_TAG,
    TokenObject,
    certificate_attributes,
    id_of,
    labels_of,
    objects_of,
)
from hsm_pool.pkcs11.open_objects import parse_public_object
from hsm_pool.pkcs11.public_halves import Replacements
from hsm_pool.pkcs11.refusals import Refused

if TYPE_CHECKING:
    from hsm_pool.client.pool import Pool
    from hsm_pool.pkcs11.encoding import Template
    from hsm_pool.pkcs11.kept_objects import StoredObjects
    from hsm_pool.pkcs11.session_keys import SessionKeys
    from hsm_pool.pkcs11.signatures import Signatures
    from mhsm.keys.v1 import keys_pb2

_NAME: Final = re.compile(rf"[0-9A-Za-z-]{{1,{limits.KEY_ID_LENGTH_MAX}}}")
_KEYS: Final = (ObjectClass.PUBLIC_KEY, ObjectClass.PRIVATE_KEY, ObjectClass.SECRET_KEY)
_PUBLIC_CLASSES: Final = (ObjectClass.PUBLIC_KEY, ObjectClass.CERTIFICATE)
_TRIES_MAX: Final = 3


@dataclass(frozen=True, slots=True)
class User:
    """A pool client that is logged in to a token. ``vault`` is "" for the Managed HSM."""

    name: str
    pool: Pool
    vault: str
    stored: StoredObjects
    signatures: Signatures
    session_keys: SessionKeys

    def find(self, template: Template) -> Iterator[TokenObject]:
        """Yield the objects in the pool and in the token's files that match a template."""
        wanted = template.get(Attribute.CLASS)
        is_stored = wanted is None or wanted in _PUBLIC_CLASSES
        stored = list(self.stored) if is_stored else []
        if wanted is None or wanted in _KEYS:
            replacements = Replacements(stored)
            for key in self._keys(template):
                yield from (
                    item
                    for item in objects_of(key)
                    if item.matches(template) and not replacements.hides(item)
                )
        if self.vault and is_stored and wanted != ObjectClass.PUBLIC_KEY:
            yield from (item for item in self._certificates() if item.matches(template))
        yield from (item for item in stored if item.matches(template))

    def find_public(self, template: Template) -> list[TokenObject]:
        """Return the token objects that an application may see before login.

        This method sends a request to the pool for each object class, and the pool authorizes and audits that
        request. If the pool denies access to a class, its objects are omitted and the search still succeeds.
        The search must not fail, because programs search all tokens in turn and give up at the first error.
        """
        items: list[TokenObject] = []
        for kind in _PUBLIC_CLASSES:
            if template.get(Attribute.CLASS, kind) != kind:
                continue
            with contextlib.suppress(PermissionDenied):
                if kind is ObjectClass.CERTIFICATE and not self.vault:  # these are all files
                    next(self.pool.list_keys(1), None)
                items += list(self.find({**template, Attribute.CLASS: kind}))
        return [item for item in items if not item.is_private and not item.is_session_object]

    def _keys(self, template: Template) -> Iterator[keys_pb2.Key]:
        """Yield the pool keys that may match a search template.

        The label of a private or secret key is normally its name. So a search for such a key reads only the
        key that CKA_LABEL names. It lists all keys if no key has that name, or if that key has a label tag,
        which signals that other keys may have the same label (see :meth:`_share_label`). A public key can
        have any label, so every other search lists all keys, if the client is allowed to.
        """
        label = key_templates.bytes_attribute(template, Attribute.LABEL)
        named = self._key_without_label_tag(label.decode(errors="replace"))
        if named:
            yield named
            if template.get(Attribute.CLASS) in (ObjectClass.PRIVATE_KEY, ObjectClass.SECRET_KEY):
                return
        try:
            for key in self.pool.list_keys(vault=self.vault):
                is_new = not named or key.name != named.name
                if is_new and (Attribute.LABEL not in template or label in labels_of(key)):
                    yield key
        except PermissionDenied:
            if not named:  # otherwise the client's role is limited to this key
                raise

    def _key_without_label_tag(self, name: str) -> keys_pb2.Key | None:
        if _NAME.fullmatch(name):
            with contextlib.suppress(KeyNotFound, KeySoftDeleted):
                key = self.pool.get_key(f"{self._prefix}keys/{name}")
                if LABEL_TAG not in key.tags:
                    return key
        return None

    def _certificates(self) -> Iterator[TokenObject]:
        for listed in self.pool.list_certificates(self.vault):
            found = self.pool.get_certificate(listed.name)  # list results omit the certificate's DER
            # A certificate and its key have the same version.
            name = found.name.split("/")[3]
            attributes: Template = {
                Attribute.TOKEN: True,
                Attribute.PRIVATE: False,
                Attribute.MODIFIABLE: True,
                Attribute.DESTROYABLE: False,
                Attribute.LABEL: found.tags.get(LABEL_TAG, name).encode(),
                Attribute.ID: id_of(found.name, found.tags),
                Attribute.UNIQUE_ID: found.name.encode(),
            }
            yield TokenObject(
                f"certificate {found.name}", certificate_attributes(found.certificate_der) | attributes
            )

    def generate(self, new: new_keys.NewKey) -> list[TokenObject]:
        """Generate a key in the pool and return its objects, the private or secret key first."""
        return self._create(new, self.pool.create_key)

    def _create(self, new: new_keys.NewKey, create: Callable[..., keys_pb2.Key]) -> list[TokenObject]:
        """Create a key in the pool. If its name is already taken, add a random suffix and try again."""
        name = key_templates.name_for(new.label)
        for _ in range(_TRIES_MAX):
            arguments = new.arguments(name)
            tags = arguments["tags"]
            if SESSION_TAG in tags:
                tags[SESSION_TAG] = self.session_keys.tag_for(self.name, self.vault)
            self._share_label(tags, name)
            try:
                return objects_of(create(name, must_not_exist=True, vault=self.vault, **arguments))
            except KeyExists:
                name = key_templates.with_random_suffix(name)
        raise Refused(ReturnValue.DEVICE_ERROR)

    def add(self, template: Template) -> TokenObject:
        """Import a key or a certificate into the token."""
        match key_templates.class_of(template):
            case ObjectClass.PRIVATE_KEY | ObjectClass.SECRET_KEY:
                return self._create(new_keys.to_import(template), self.pool.import_key)[0]
            case ObjectClass.CERTIFICATE | ObjectClass.PUBLIC_KEY:
                return self.stored.add(parse_public_object(template))
            case _:
                # A data object would be stored unencrypted on disk.
                raise Refused(ReturnValue.ATTRIBUTE_VALUE_INVALID)

    def _share_label(self, tags: dict[str, str], name: str) -> None:
        """Keep the key ``name`` findable if its label is the name of another key.

        A search for that label would read only the other key. So this method adds a label tag to the other
        key, which makes the search list all keys.
        """
        label = tags.get(LABEL_TAG, "")
        if label != name and (other := self._key_without_label_tag(label)):
            own_label = other.name.split("/")[-3]  # names ignore case, but labels do not
            self.pool.update_key(other.name, tags={**other.tags, LABEL_TAG: own_label})

    def change(self, found: TokenObject, template: Template) -> TokenObject:
        """Store an object's changed attributes. This can turn a session key into a token object."""
        if not found.key_name:
            if not found.identity.startswith("kept "):
                raise Refused(ReturnValue.ATTRIBUTE_READ_ONLY)
            changed = replace(found, attributes=found.attributes | template)
            self.stored.write(changed)
            return changed
        key = self.pool.get_key(found.key_name)
        name = key.name.split("/")[-3]
        if found.is_key:
            tags = key_templates.tags_for(template, name, PRIVATE_TAGS.updated(key.tags, template))
            for public in objects_of(key)[1:]:
                if not public.is_modifiable:  # it must not follow the private key's label and ID
                    tags |= key_templates.public_tags_for(public.attributes)
        else:
            tags = PUBLIC_TAGS.updated(key.tags, template) | key_templates.public_tags_for(template)
        key.tags.clear()
        key.tags.update(tags)
        read_back.check(template, _same_object(found, key).attributes)
        self._share_label(tags, name)
        return _same_object(found, self.pool.update_key(key.name, tags=tags))

    def delete(self, found: TokenObject) -> TokenObject | None:
        """Delete an object from the token.

        If the object is a private key and its public key stays on the token, return that public key object.
        Otherwise return None. A key in the pool is only soft-deleted, and can be recovered like any other
        key.
        """
        if found.is_key:
            return self._keep_public_half(self.pool.delete_key(_without_version(found.key_name)).key)
        if found.key_name:
            with contextlib.suppress(KeyNotFound, KeySoftDeleted):  # the private half was destroyed first
                self._hide_public_half(self.pool.get_key(found.key_name))
        elif found.get(Attribute.CLASS) == ObjectClass.PUBLIC_KEY:
            self._hide_replaced_by(found)
        self.stored.remove(found)
        return None

    def _keep_public_half(self, deleted: keys_pb2.Key) -> TokenObject | None:
        if PUBLIC_TAG in deleted.tags or SESSION_TAG in deleted.tags:
            return None
        for half in objects_of(deleted)[1:]:
            if not Replacements(self.stored).hides(half):
                # The private key is gone, so a full store must not make the call fail.
                with contextlib.suppress(Refused, OSError):
                    return self.stored.add(half.attributes, half.identity)
        return None

    def _hide_public_half(self, key: keys_pb2.Key) -> None:
        self.pool.update_key(key.name, tags={**key.tags, PUBLIC_TAG: PUBLIC_DESTROYED})

    def _hide_replaced_by(self, stored: TokenObject) -> None:
        """Keep a pool key's public key object hidden after the application's own copy of it is deleted.

        The token derives a public key object from each key pair in the pool. If the application has stored
        its own copy of that public key, ``stored``, the copy hides the derived object. The copy is about to
        be deleted, so this method marks the derived object as destroyed. Otherwise the derived object would
        reappear in searches.
        """
        material, replacements = stored.get_bytes(Attribute.PUBLIC_KEY_INFO), Replacements([stored])
        with contextlib.suppress(PermissionDenied, ManagedByCertificate):
            for key in [
                key for key in self.pool.list_keys(vault=self.vault) if key.public_key_der == material
            ]:
                if any(replacements.hides(half) and half.is_destroyable for half in objects_of(key)):
                    self._hide_public_half(key)

    def delete_session_key(self, key: TokenObject) -> None:
        """Delete a session key, and purge it if permitted, so that soft-deleted keys do not fill the pool."""
        self.pool.delete_key(_without_version(key.key_name))
        with contextlib.suppress(PermissionDenied, PurgeProtected):
            self.pool.purge_deleted_key(_without_version(key.key_name))

    def delete_orphaned_keys(self, tag: str) -> None:
        """Delete and purge the session keys that a server left behind. ``tag`` identifies that server."""
        with contextlib.suppress(PermissionDenied, PurgeProtected, VaultNotFound):
            for key in list(self.pool.list_keys(vault=self.vault)):
                if key.tags.get(SESSION_TAG) == tag:
                    self.pool.delete_key(_without_version(key.name))
            for deleted in list(self.pool.list_deleted_keys(vault=self.vault)):
                if deleted.key.tags.get(SESSION_TAG) == tag:
                    self.pool.purge_deleted_key(_without_version(deleted.key.name))

    @property
    def _prefix(self) -> str:
        return f"vaults/{self.vault}/" if self.vault else ""


def _same_object(found: TokenObject, key: keys_pb2.Key) -> TokenObject:
    for item in objects_of(key):
        if item.identity == found.identity:
            return item
    raise Refused(ReturnValue.OBJECT_HANDLE_INVALID)  # another application has destroyed this half


def _without_version(name: str) -> str:
    return name.partition("/versions/")[0]
