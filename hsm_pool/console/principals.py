"""Converts between the names of principals and their IDs."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cache

from hsm_pool.common.audit.audit_record import TOKEN_PREFIX
from hsm_pool.common.guids import GUID
from hsm_pool.data_directory.development_client import PRINCIPAL_NAME
from hsm_pool.errors import InvalidField

_CONTROLLER = "fabric"
"""The only caller in the audit log without a prefix."""


class Principals:
    """The names of a pool's principals.

    Args:
        ids: Maps each named principal to an object ID or to client/NAME.
        read_labels: Returns the labels of the directory's principals by object ID. They are not unique, so
            they are displayed but not accepted as input. It is called at most once, and only if needed.
    """

    def __init__(self, ids: Mapping[str, str], read_labels: Callable[[], Mapping[str, str]] = dict) -> None:
        self.ids = ids
        self._labels = cache(read_labels)
        self._names = {id_: name for name, id_ in ids.items() if GUID.fullmatch(id_)}

    def label(self, principal: str) -> str:
        """Return the name for a principal ID or an audited caller, or the argument if it has no name."""
        object_id = principal.removeprefix(TOKEN_PREFIX)
        if object_id in self._names or not GUID.fullmatch(object_id):
            return self.input_for(principal)
        return self._labels().get(object_id, principal)

    def input_for(self, principal: str) -> str:
        """Like :meth:`label`, but return only a name that forms accept."""
        return self._names.get(principal.removeprefix(TOKEN_PREFIX), principal)

    def callers(self, text: str) -> list[str]:
        """Return the callers in the audit log that a filter stands for.

        A name stands for both the bearer token and the client certificate, because --as selects either.
        """
        principal = self.ids.get(text, text)
        found = [TOKEN_PREFIX + principal.lower() if GUID.fullmatch(principal) else principal]
        if not PRINCIPAL_NAME.fullmatch(text) or GUID.fullmatch(text) or text == _CONTROLLER:
            return found
        return list(dict.fromkeys([*(found if text in self.ids else []), f"client/{text}"]))


def require_id(text: str, field: str) -> str:
    """Return ``text``, or raise InvalidField if it is a name instead of an ID.

    An unknown name is not converted, because a typing error would give a role to the wrong principal.
    """
    if PRINCIPAL_NAME.fullmatch(text) and not GUID.fullmatch(text):
        raise InvalidField(
            f"no principal is named {text}: use a name from a seed file or from mhsm run --as, "
            "an object ID, or client/NAME",
            field=field,
        )
    return text
