"""Stores PKCS #11 attributes in a key's tags when the pool has no field for them.

PKCS #11 treats the private and the public key of a pair as two objects, but the pool stores them as one key
with one set of tags. The two objects therefore use different tag names.
"""

from __future__ import annotations

import base64
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from hsm_pool import limits
from hsm_pool.pkcs11.constants import UNAVAILABLE, Attribute, ReturnValue
from hsm_pool.pkcs11.encoding import Template
from hsm_pool.pkcs11.refusals import Refused

_SUBJECT_TAGS: Final = ("subject", "subject-2", "subject-3")
"""The tags that store a key's CKA_SUBJECT in base64. Together they hold 576 bytes."""


@dataclass(frozen=True, slots=True)
class HalfTags:
    """Converts between PKCS #11 attributes and the tags of the pool key that stores them.

    One instance serves private and secret keys, and another serves public keys.

    ``flags`` maps each word of the "flags" tag to the attribute value that it stands for.
    """

    prefix: str
    flags: Mapping[str, tuple[Attribute, bool]]

    def updated(self, tags: Mapping[str, str], template: Template) -> dict[str, str]:
        """Return a copy of a key's tags that also stores the attributes in ``template``.

        Boolean attributes are stored as words in the "flags" tag. A word is removed if the template
        gives its attribute the opposite value.

        Raises:
            Refused: The subject or the list of mechanisms is too long.
        """
        words = {word for word in self._get(tags, "flags").split() if word not in self.flags}
        current = self.attributes(tags) | template
        words |= {word for word, (kind, value) in self.flags.items() if current.get(kind) is value}
        changes = {"flags": " ".join(sorted(words))}
        if isinstance(mechanisms := template.get(Attribute.ALLOWED_MECHANISMS), list):
            changes["mechanisms"] = " ".join(f"{mechanism:x}" for mechanism in mechanisms)
        if isinstance(subject := template.get(Attribute.SUBJECT), bytes):
            rest = base64.b64encode(subject).decode()
            for name in _SUBJECT_TAGS[:-1]:
                changes[name], rest = rest[: limits.TAG_LENGTH_MAX], rest[limits.TAG_LENGTH_MAX :]
            changes[_SUBJECT_TAGS[-1]] = rest
        if any(len(value) > limits.TAG_LENGTH_MAX for value in changes.values()):
            raise Refused(ReturnValue.ATTRIBUTE_VALUE_INVALID)
        result = dict(tags)
        for name, value in changes.items():
            if value or name == "mechanisms":  # an empty list must read back, and a missing one does not
                result[self.prefix + name] = value
            else:
                result.pop(self.prefix + name, None)
        return result

    def attributes(self, tags: Mapping[str, str]) -> Template:
        """Return the attributes stored in ``tags``.

        Invalid values do not raise an error, because users can edit tags through the other APIs.
        """
        words = self._get(tags, "flags").split()
        template: Template = {kind: value for word, (kind, value) in self.flags.items() if word in words}
        if f"{self.prefix}mechanisms" in tags:
            mechanisms = self._get(tags, "mechanisms").split()
            template[Attribute.ALLOWED_MECHANISMS] = [_mechanism(word) for word in mechanisms]
        if encoded := "".join(self._get(tags, name) for name in _SUBJECT_TAGS):
            try:
                template[Attribute.SUBJECT] = base64.b64decode(encoded)
            except ValueError:
                template[Attribute.SUBJECT] = b""
        return template

    def _get(self, tags: Mapping[str, str], name: str) -> str:
        return tags.get(self.prefix + name, "")


def _mechanism(word: str) -> int:
    """Parse a hexadecimal mechanism number. Invalid text gives UNAVAILABLE, which no mechanism has."""
    try:
        number = int(word, 16)
    except ValueError:
        return UNAVAILABLE
    return number if 0 <= number < UNAVAILABLE else UNAVAILABLE


def _uses(*kinds: Attribute) -> dict[str, tuple[Attribute, bool]]:
    """Return the flags of permissions that a key can have although the pool has no operation for them."""
    return {kind.name.lower().replace("_", "-"): (kind, True) for kind in kinds}


_COMMON_FLAGS: Final = {
    "undestroyable": (Attribute.DESTROYABLE, False),
    "uncopyable": (Attribute.COPYABLE, False),
    "unmodifiable": (Attribute.MODIFIABLE, False),
    **_uses(Attribute.DERIVE, Attribute.VERIFY),
}
PRIVATE_TAGS: Final = HalfTags(
    "pkcs11-",
    {
        **_COMMON_FLAGS,
        **_uses(Attribute.SIGN, Attribute.SIGN_RECOVER, Attribute.DECRYPT, Attribute.UNWRAP),
        "wrap-with-trusted": (Attribute.WRAP_WITH_TRUSTED, True),
        # The value stays hidden with these, because the key is not extractable and its use needs a login.
        "not-sensitive": (Attribute.SENSITIVE, False),
        "not-private": (Attribute.PRIVATE, False),
    },
)
PUBLIC_TAGS: Final = HalfTags(
    "pkcs11-public-",
    {
        **_COMMON_FLAGS,
        **_uses(Attribute.VERIFY_RECOVER, Attribute.ENCRYPT, Attribute.WRAP),
        "private": (Attribute.PRIVATE, True),
    },
)
