"""Names the item that failed a batch of cryptographic operations."""

from __future__ import annotations

from hsm_pool.errors import RequestError


def locate(error: RequestError, index: int, count: int) -> None:
    """Add the item's index to an error. A single operation is a batch of one, whose error is not changed."""
    if count > 1:
        error.message = f"the item at index {index} of the batch failed: {error.message}"
        error.args = (error.message,)
        error.metadata["item"] = str(index)
