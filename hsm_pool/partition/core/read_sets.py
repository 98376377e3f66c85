"""Optimistic concurrency control: a write commits only if the records that it read are unchanged."""

from __future__ import annotations

from collections.abc import Mapping

from hsm_pool.errors import KeyChanged
from hsm_pool.partition.core.model import Record, RecordName
from hsm_pool.partition.core.state import View

ReadSet = Mapping[RecordName, Record | None]
"""The records that were read, by name. None stands for a record that did not exist."""


def validate(view: View, read_set: ReadSet) -> None:
    """Check that the view still has the records of a read set.

    Records are compared by value, because a partition that reloads the store creates new objects.

    Raises:
        KeyChanged: A record was created, changed or deleted.
    """
    if any(view.get(name) != record for name, record in read_set.items()):
        raise KeyChanged("another request changed the same object at the same time: try again")
