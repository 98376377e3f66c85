"""Validates the ``issuers`` section of a seed, with the rules that apply when keys are registered."""

from __future__ import annotations

from typing import Final

from hsm_pool.cloud.graph import federation
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.seed.document import Node
from hsm_pool.seed.model import Issuer
from hsm_pool.seed.object_schema import Files
from security_domain import saved_json
from security_domain.errors import UnreadableFile

_ISSUERS_MAX: Final = 100
_FILE_BYTES_MAX: Final = 1024 * 1024


def issuers(section: Node, files: Files) -> tuple[Issuer, ...]:
    """Return the issuers of a mapping from each issuer's URL to the file with its JSON Web Key Set."""
    entries = section.entries()
    if len(entries) > _ISSUERS_MAX:
        raise section.error(f"a seed must have at most {_ISSUERS_MAX} issuers")
    return tuple(_issuer(url, node, files) for url, node in entries.items())


def _issuer(url: str, node: Node, files: Files) -> Issuer:
    if node.is_mapping or node.is_list:
        raise node.error("must be the path of a file with a JSON Web Key Set")
    try:
        key_set = saved_json.load(files.read(node, _FILE_BYTES_MAX))
    except UnreadableFile as error:
        raise node.error(f"the file must be a JSON Web Key Set, but {error}") from None
    if not isinstance(key_set, dict) or "keys" not in key_set:
        raise node.error("the file must be a JSON Web Key Set, which is an object with the field keys")
    with node.checking():
        federation.checked_issuer(JsonFields({"issuer": url}))
        keys = federation.public_keys(JsonFields(key_set))
    return Issuer(where=node.where, url=url, keys=tuple(keys))
