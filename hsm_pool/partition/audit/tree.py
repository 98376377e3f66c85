"""Merkle tree of an append-only log and its proofs (RFC 6962 section 2.1, RFC 9162 section 2.1).

The tree caches the roots of complete subtrees, so computing a root or a proof costs O(log n). To save memory,
``forget`` drops the nodes that are needed only for proofs about old records. To append a record, the tree
needs only its *frontier*: the roots of the largest complete subtrees that together cover all leaves.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence

EMPTY_ROOT = hashlib.sha256(b"").digest()
HASH_BYTES = 32


class Forgotten(LookupError):
    """A root hash or proof cannot be computed, because the old tree nodes that it needs were discarded."""


class ProofRefused(Exception):
    """A proof is malformed or does not verify."""


def leaf_hash(record: bytes) -> bytes:
    return hashlib.sha256(b"\x00" + record).digest()


def _inner(left: bytes, right: bytes) -> bytes:
    return hashlib.sha256(b"\x01" + left + right).digest()


def _split(count: int) -> int:
    """Return the largest power of two that is less than ``count``."""
    return 1 << ((count - 1).bit_length() - 1)


class Tree:
    """The Merkle tree of a log that already has ``size`` leaves and their ``frontier``. Not thread-safe."""

    def __init__(self, size: int = 0, frontier: Sequence[bytes] = ()) -> None:
        if len(frontier) != size.bit_count() or any(len(root) != HASH_BYTES for root in frontier):
            raise ValueError("the frontier must have one 32-byte hash for each set bit of the tree size")
        self.size = size
        levels = max(1, size.bit_length())
        # _levels[k] holds the roots of subtrees with 2**k leaves, starting at index _firsts[k].
        self._levels: list[list[bytes]] = [[] for _ in range(levels)]
        self._firsts = [_first_remembered(size, level) for level in range(levels)]
        roots = list(frontier)
        for level in range(levels):
            if size >> level & 1:
                self._levels[level].append(roots.pop())

    def append(self, leaf: bytes) -> None:
        node = leaf
        self._levels[0].append(node)
        self.size += 1
        level, count = 0, self.size
        while not count & 1:
            nodes = self._levels[level]
            node = _inner(nodes[-2], nodes[-1])
            level, count = level + 1, count >> 1
            if level == len(self._levels):
                self._levels.append([])
                self._firsts.append(0)
            self._levels[level].append(node)

    def root(self, size: int | None = None) -> bytes:
        """Return the root hash that the tree had with ``size`` leaves. By default, return the current root.

        Raises:
            Forgotten: :meth:`forget` dropped a node that this root needs.
        """
        size = self._resolve_size(size)
        return self._root(0, size) if size else EMPTY_ROOT

    def frontier(self, size: int | None = None) -> tuple[bytes, ...]:
        """Return the frontier of the first ``size`` leaves, or of all, with the largest subtree first."""
        size = self._resolve_size(size)
        return tuple(
            self._node(level, (size >> level) - 1)
            for level in reversed(range(size.bit_length()))
            if size >> level & 1
        )

    def forget(self, size: int) -> None:
        """Free memory by dropping nodes that are needed only for proofs about the first ``size`` leaves."""
        size = self._resolve_size(size)
        for level, nodes in enumerate(self._levels):
            first = _first_remembered(size, level)
            if first > self._firsts[level]:
                del nodes[: first - self._firsts[level]]
                self._firsts[level] = first

    def inclusion_proof(self, index: int, size: int | None = None) -> tuple[bytes, ...]:
        """Return a proof that the leaf at ``index`` is in the tree of ``size`` leaves.

        RFC 6962 calls this the audit path, PATH(m, D[n]).

        Raises:
            Forgotten: :meth:`forget` dropped a node that the proof needs.
        """
        size = self._resolve_size(size)
        if not 0 <= index < size:
            raise ValueError(f"the leaf index must be less than the tree size {size}, got {index}")
        path: list[bytes] = []
        start, end = 0, size
        while end - start > 1:
            middle = start + _split(end - start)
            if index < middle:
                path.append(self._root(middle, end))
                end = middle
            else:
                path.append(self._root(start, middle))
                start = middle
        return tuple(reversed(path))

    def consistency_proof(self, old_size: int, size: int | None = None) -> tuple[bytes, ...]:
        """Return a proof that the tree of ``size`` leaves extends the tree of ``old_size`` leaves.

        RFC 6962 calls this PROOF(m, D[n]).

        Raises:
            Forgotten: :meth:`forget` dropped a node that the proof needs.
        """
        size = self._resolve_size(size)
        if not 0 <= old_size <= size:
            raise ValueError(f"the old tree size must be 0 to {size}, got {old_size}")
        if old_size in {0, size}:
            return ()
        proof: list[bytes] = []
        start, end, whole = 0, size, True
        while old_size != end:
            middle = start + _split(end - start)
            if old_size <= middle:
                proof.append(self._root(middle, end))
                end = middle
            else:
                proof.append(self._root(start, middle))
                start, whole = middle, False
        if not whole:
            proof.append(self._root(start, end))
        return tuple(reversed(proof))

    def _resolve_size(self, size: int | None) -> int:
        if size is None:
            return self.size
        if not 0 <= size <= self.size:
            raise ValueError(f"the tree size must be 0 to {self.size}, got {size}")
        return size

    def _root(self, start: int, end: int) -> bytes:
        """Combine the complete subtrees of a range, from the smallest, which is the rightmost."""
        root = b""
        while end > start:
            level = ((end - start) & (start - end)).bit_length() - 1
            end -= 1 << level
            node = self._node(level, end >> level)
            root = _inner(node, root) if root else node
        return root

    def _node(self, level: int, number: int) -> bytes:
        position = number - self._firsts[level]
        if position < 0:
            raise Forgotten
        return self._levels[level][position]


def _first_remembered(size: int, level: int) -> int:
    """Return the index of the leftmost node at ``level`` that is needed to append to ``size`` leaves."""
    return (size >> level) - (size >> level & 1)


def verify_inclusion(leaf: bytes, index: int, size: int, proof: Sequence[bytes], root: bytes) -> None:
    """Verify that the hash ``leaf`` is at position ``index`` in the tree whose root hash is ``root``.

    The algorithm is from RFC 9162 section 2.1.3.2.
    """
    if not 0 <= index < size:
        raise ProofRefused(f"the leaf index must be less than the tree size {size}, got {index}")
    position, last, node = index, size - 1, leaf
    for sibling in proof:
        if last == 0:
            raise ProofRefused("the inclusion proof is too long")
        if position & 1 or position == last:
            node = _inner(sibling, node)
            while not position & 1 and position:
                position, last = position >> 1, last >> 1
        else:
            node = _inner(node, sibling)
        position, last = position >> 1, last >> 1
    if last or node != root:
        raise ProofRefused("the inclusion proof does not match the record and the root hash")


def verify_consistency(
    old_size: int, old_root: bytes, size: int, root: bytes, proof: Sequence[bytes]
) -> None:
    """Check that one tree is a prefix of another (RFC 9162 section 2.1.4.2)."""
    if not 0 <= old_size <= size:
        raise ProofRefused(f"the old tree size must be 0 to {size}, got {old_size}")
    if old_size in {0, size}:
        if proof or old_root != (EMPTY_ROOT if old_size == 0 else root):
            raise ProofRefused("two trees of the same size have different roots")
        return
    nodes = list(proof)
    if not old_size & (old_size - 1):
        nodes.insert(0, old_root)
    if not nodes:
        raise ProofRefused("the consistency proof is empty")
    position, last = old_size - 1, size - 1
    while position & 1:
        position, last = position >> 1, last >> 1
    old_node = node = nodes[0]
    for sibling in nodes[1:]:
        if last == 0:
            raise ProofRefused("the consistency proof is too long")
        if position & 1 or position == last:
            old_node, node = _inner(sibling, old_node), _inner(sibling, node)
            while not position & 1 and position:
                position, last = position >> 1, last >> 1
        else:
            node = _inner(node, sibling)
        position, last = position >> 1, last >> 1
    if last or old_node != old_root or node != root:
        raise ProofRefused("the newer tree is not an extension of the older one")
