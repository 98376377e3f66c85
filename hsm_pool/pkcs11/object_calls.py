"""Handlers for the object management and key management functions."""

from __future__ import annotations

import secrets
from collections import deque
from dataclasses import replace
from typing import Final

from hsm_pool.errors import DecryptionFailed
from hsm_pool.pkcs11 import changes, new_keys, public_operations, restrictions
from hsm_pool.pkcs11.application import SESSION_OBJECT_BYTES_MAX, Application, Session
from hsm_pool.pkcs11.constants import Attribute, KeyType, MechanismFlag, ObjectClass, ReturnValue
from hsm_pool.pkcs11.encoding import EMPTY, TEMPLATES, RequestedMechanism, Space, Template, Value
from hsm_pool.pkcs11.key_templates import bytes_attribute, class_of
from hsm_pool.pkcs11.mechanisms import require_mechanism
from hsm_pool.pkcs11.objects import TokenObject, public_attributes, size_of, with_defaults
from hsm_pool.pkcs11.open_objects import parse_public_object
from hsm_pool.pkcs11.operations import rsa_algorithm
from hsm_pool.pkcs11.refusals import Refused

_NO_HANDLE: Final = ReturnValue.OBJECT_HANDLE_INVALID
_RESPONSE_BYTES_MAX: Final = 2 * SESSION_OBJECT_BYTES_MAX


def create_object(application: Application, session: int, template: Template) -> tuple[int]:
    own = application.session(session)
    restrictions.check_template(template)
    return (_create(application, own, template),)


def _create(application: Application, session: Session, template: Template) -> int:
    kind = class_of(template)
    _check_size(template)
    application.check_capacity()
    user = application.user(session)
    if template.get(Attribute.TOKEN) or kind is ObjectClass.PRIVATE_KEY or _encrypts(template):
        _check_writable(session, template)
        return application.register(session, user.add(template))
    attributes = _secret_key(template) if kind is ObjectClass.SECRET_KEY else template
    if kind not in _WITH_VALUE:
        attributes = parse_public_object(template)
    hidden = frozenset({Attribute.VALUE} if _is_value_hidden(template) else ())
    created = TokenObject(
        f"session {secrets.token_hex(16)}", with_defaults({Attribute.TOKEN: False} | attributes), hidden
    )
    return application.register(session, created)


def _check_size(template: Template) -> None:
    if size_of(template) > SESSION_OBJECT_BYTES_MAX:
        raise Refused(ReturnValue.DEVICE_MEMORY)


def _encrypts(template: Template) -> bool:
    """Return whether a template is for an AES key that may encrypt or decrypt, and so must be in the pool."""
    uses = template.get(Attribute.ENCRYPT) or template.get(Attribute.DECRYPT)
    return bool(uses) and template.get(Attribute.KEY_TYPE) == KeyType.AES


def _secret_key(template: Template) -> Template:
    value = bytes_attribute(template, Attribute.VALUE)
    if not value or Attribute.KEY_TYPE not in template:
        raise Refused(ReturnValue.TEMPLATE_INCOMPLETE)
    if template.get(Attribute.VALUE_LEN, len(value)) != len(value):
        raise Refused(ReturnValue.TEMPLATE_INCONSISTENT)
    return {**template, Attribute.VALUE_LEN: len(value)}


def copy_object(application: Application, session: int, handle: int, template: Template) -> tuple[int]:
    """A pool key is never duplicated. This call can only convert it from a session key to a token object."""
    own = application.session(session)
    found = application.object(own, handle, _NO_HANDLE)
    template = changes.to_copy(found, template)
    _check_writable(own, template)
    if not found.is_key:
        # The original is copyable, but a copy that becomes a key in the pool is not.
        inherited = {kind: value for kind, value in found.attributes.items() if kind != Attribute.COPYABLE}
        return (_create(application, own, inherited | template),)
    token_object = application.user(own).change(found, template)
    for item in application.sessions_at(own.token.slot):  # it is no longer a session object
        item.handles.discard(handle)
    return (application.handle(own, token_object),)


def destroy_object(application: Application, session: int, handle: int) -> tuple[()]:
    own = application.session(session)
    item = application.object(own, handle, _NO_HANDLE)
    if not item.is_destroyable:
        raise Refused(ReturnValue.ACTION_PROHIBITED)
    if not item.is_session_object:
        _check_writable(own, item.attributes)
        if public_half := application.user(own).delete(item):
            application.handle(own, public_half)
    elif item.is_key:
        application.user(own).delete_session_key(item)
    application.forget([handle])
    return ()


def get_object_size(application: Application, session: int, handle: int) -> tuple[int]:
    return (size_of(application.object(application.session(session), handle, _NO_HANDLE).attributes),)


def get_attribute_value(
    application: Application, session: int, handle: int, wanted: list[tuple[int, int]]
) -> tuple[list[tuple[int, Value | None]], int]:
    """Handle C_GetAttributeValue. Attributes that cannot be returned are listed without a value."""
    item = application.object(application.session(session), handle, _NO_HANDLE)
    if not wanted:  # p11-kit's client aborts the program on a response without attributes
        raise Refused(ReturnValue.ARGUMENTS_BAD)
    # A request may name one large attribute many times.
    if sum(len(item.get_bytes(kind)) for kind, _ in wanted) > _RESPONSE_BYTES_MAX:
        raise Refused(ReturnValue.DEVICE_MEMORY)
    result = ReturnValue.OK
    values: list[tuple[int, Value | None]] = []
    for kind, space in wanted:
        value = None if kind in item.secret else item.attributes.get(kind)
        if isinstance(value, bytes) and 0 < space < len(value):
            values.append((kind, None))
            result = ReturnValue.BUFFER_TOO_SMALL
            continue
        if kind in TEMPLATES:  # older files may have one, as bytes that a newer client cannot decode
            value = None
        values.append((kind, value))
        if value is None and result is not ReturnValue.ATTRIBUTE_SENSITIVE:
            hidden = kind in item.secret
            result = ReturnValue.ATTRIBUTE_SENSITIVE if hidden else ReturnValue.ATTRIBUTE_TYPE_INVALID
    return values, result


def set_attribute_value(application: Application, session: int, handle: int, template: Template) -> tuple[()]:
    own = application.session(session)
    item = application.object(own, handle, _NO_HANDLE)
    template = changes.to_set(item, template)
    if item.is_session_object and not item.key_name:
        changed = replace(item, attributes=item.attributes | template)
        _check_size(changed.attributes)
    else:
        _check_writable(own, item.attributes)
        changed = application.user(own).change(item, template)
    application.handle(own, changed)
    return ()


def find_objects_init(application: Application, session: int, template: Template) -> tuple[()]:
    """Before login, token objects are found only if the server was started with --public-client."""
    own = application.session(session)
    if own.found is not None:
        raise Refused(ReturnValue.OPERATION_ACTIVE)
    session_objects = application.session_objects(own.token.slot).items()
    handles = [handle for handle, item in session_objects if not item.key_name and item.matches(template)]
    if application.is_logged_in(own.token):
        others = application.user(own).find(template)
        handles += [application.handle(own, item) for item in others if application.is_visible(item)]
    elif public := application.tokens.public_user(own.token):
        handles += [application.handle(own, item) for item in public.find_public(template)]
    own.found = deque(handles)
    return ()


def find_objects(application: Application, session: int, count: int) -> tuple[list[int]]:
    own = application.session(session)
    if own.found is None:
        raise Refused(ReturnValue.OPERATION_NOT_INITIALIZED)
    return ([own.found.popleft() for _ in range(min(count, len(own.found)))],)


def find_objects_final(application: Application, session: int) -> tuple[()]:
    own = application.session(session)
    if own.found is None:
        raise Refused(ReturnValue.OPERATION_NOT_INITIALIZED)
    own.found = None
    return ()


def generate_key(
    application: Application, session: int, mechanism: RequestedMechanism, template: Template
) -> tuple[int]:
    own = application.session(session)
    require_mechanism(mechanism.number, MechanismFlag.GENERATE)
    new = _plan_generation(application, own, mechanism, template, {})
    return (application.register(own, application.user(own).generate(new)[0]),)


def generate_key_pair(
    application: Application, session: int, mechanism: RequestedMechanism, public: Template, private: Template
) -> tuple[int, int]:
    own = application.session(session)
    require_mechanism(mechanism.number, MechanismFlag.GENERATE_KEY_PAIR)
    new = _plan_generation(application, own, mechanism, private, public)
    user = application.user(own)
    key, *halves = user.generate(new)
    if halves:
        public_handle = application.register(own, halves[0])
    else:
        names = {kind: key.attributes[kind] for kind in (Attribute.LABEL, Attribute.ID)}
        material = public_attributes(key.get_bytes(Attribute.PUBLIC_KEY_INFO))
        try:
            public_handle = _create(application, own, names | material | public)
        except (Refused, OSError):
            user.delete_session_key(key)  # a failed call creates no object
            raise
    return public_handle, application.register(own, key)


def _plan_generation(
    application: Application,
    session: Session,
    mechanism: RequestedMechanism,
    private: Template,
    public: Template,
) -> new_keys.NewKey:
    for template in (public, private):
        restrictions.check_template(template)
        _check_writable(session, template)
    application.check_capacity()
    application.user(session)
    return new_keys.to_generate(mechanism.number, private, public)


def wrap_key(
    application: Application,
    session: int,
    mechanism: RequestedMechanism,
    wrapping: int,
    handle: int,
    space: int,
) -> tuple[bytes | Space]:
    """Handle C_WrapKey.

    Keys stored in the pool cannot be wrapped. The key to wrap must be a secret key that the application
    supplied, and the wrapping key must be an RSA public key.
    """
    own = application.session(session)
    require_mechanism(mechanism.number, MechanismFlag.WRAP)
    item = application.object(own, handle, ReturnValue.KEY_HANDLE_INVALID)
    key = application.key(own, wrapping, mechanism.number, ReturnValue.WRAPPING_KEY_HANDLE_INVALID)
    if item.key_name or Attribute.VALUE in item.secret:
        raise Refused(ReturnValue.KEY_UNEXTRACTABLE)
    # No wrapping key is trusted: only a security officer could mark one.
    if item.get(Attribute.CLASS) != ObjectClass.SECRET_KEY or item.get(Attribute.WRAP_WITH_TRUSTED):
        raise Refused(ReturnValue.KEY_NOT_WRAPPABLE)
    if key.get(Attribute.KEY_TYPE) != KeyType.RSA or key.get(Attribute.CLASS) != ObjectClass.PUBLIC_KEY:
        raise Refused(ReturnValue.WRAPPING_KEY_TYPE_INCONSISTENT)
    if not key.get(Attribute.WRAP, default=False):
        raise Refused(ReturnValue.KEY_FUNCTION_NOT_PERMITTED)
    restrictions.check_dates(key)
    needed = public_operations.signature_bytes(key)
    if space == EMPTY or space < needed:
        return (Space(needed),)
    return (public_operations.encrypt(key, mechanism, item.get_bytes(Attribute.VALUE)),)


def unwrap_key(
    application: Application,
    session: int,
    mechanism: RequestedMechanism,
    handle: int,
    wrapped: bytes,
    template: Template,
) -> tuple[int]:
    """Import the unwrapped secret key into the pool, or keep it in memory as a session object."""
    own = application.session(session)
    require_mechanism(mechanism.number, MechanismFlag.UNWRAP)
    key = application.key(own, handle, mechanism.number, ReturnValue.UNWRAPPING_KEY_HANDLE_INVALID)
    if key.get(Attribute.KEY_TYPE) != KeyType.RSA or key.get(Attribute.CLASS) != ObjectClass.PRIVATE_KEY:
        raise Refused(ReturnValue.UNWRAPPING_KEY_TYPE_INCONSISTENT)
    if (
        template.get(Attribute.CLASS, ObjectClass.SECRET_KEY) != ObjectClass.SECRET_KEY
        or Attribute.VALUE in template
    ):
        raise Refused(ReturnValue.TEMPLATE_INCONSISTENT)
    restrictions.check_template(template)
    if len(wrapped) != public_operations.signature_bytes(key):
        raise Refused(ReturnValue.WRAPPED_KEY_LEN_RANGE)
    try:
        value = application.user(own).pool.unwrap_key(key.key_name, rsa_algorithm(mechanism), wrapped)
    except DecryptionFailed:
        raise Refused(ReturnValue.WRAPPED_KEY_INVALID) from None
    length = template.get(Attribute.VALUE_LEN, len(value))
    if length != len(value):
        raise Refused(ReturnValue.WRAPPED_KEY_INVALID)
    attributes: Template = {
        Attribute.CLASS: ObjectClass.SECRET_KEY,
        Attribute.KEY_TYPE: KeyType.GENERIC_SECRET,
        **template,
        Attribute.VALUE: value,
        Attribute.VALUE_LEN: len(value),
    }
    return (_create(application, own, attributes),)


def _check_writable(session: Session, template: Template) -> None:
    if template.get(Attribute.TOKEN) and not session.writes:
        raise Refused(ReturnValue.SESSION_READ_ONLY)


def _is_value_hidden(template: Template) -> bool:
    """Return whether a template describes a secret key or data object whose value must not be revealed."""
    sensitive, extractable = template.get(Attribute.SENSITIVE), template.get(Attribute.EXTRACTABLE, True)
    return class_of(template) in _WITH_VALUE and (bool(sensitive) or not extractable)


_WITH_VALUE: Final = (ObjectClass.SECRET_KEY, ObjectClass.DATA)
