"""G7: a Merkle tree and its proofs are valid only for the right indexes and sizes."""

from __future__ import annotations

import pytest

from hsm_pool.partition.audit.tree import ProofRefused, Tree, leaf_hash, verify_consistency, verify_inclusion

LEAVES = [leaf_hash(bytes([index])) for index in range(8)]


def _tree(size):
    tree = Tree()
    for leaf in LEAVES[:size]:
        tree.append(leaf)
    return tree


@pytest.mark.parametrize("lengths", [(32,), (32, 32, 32), (32, 31)], ids=str)
def test_a_frontier_must_match_the_tree_size(lengths):
    assert Tree(3, LEAVES[:2]).size == 3
    with pytest.raises(ValueError, match="frontier"):
        Tree(3, [bytes(length) for length in lengths])


@pytest.mark.parametrize("size", [0, 4])
@pytest.mark.parametrize("method", ["root", "frontier", "forget", "inclusion_proof", "consistency_proof"])
def test_a_position_outside_the_tree_is_rejected(method, size):
    for position in (size + 1, -1):
        with pytest.raises(ValueError):
            getattr(_tree(size), method)(position)


@pytest.mark.parametrize(
    ("index", "claimed_index", "claimed_size"), [(0, 2, 2), (1, -1, 2), (1, 0, 1), (0, 0, 3)]
)
def test_an_inclusion_proof_for_another_position_is_rejected(index, claimed_index, claimed_size):
    """In each case, the hashes still lead to the root."""
    tree = _tree(2)
    proof = tree.inclusion_proof(index)
    verify_inclusion(LEAVES[index], index, 2, proof, tree.root())
    with pytest.raises(ProofRefused):
        verify_inclusion(LEAVES[index], claimed_index, claimed_size, proof, tree.root())


@pytest.mark.parametrize(
    ("old_size", "size", "claimed_old_size", "claimed_size"), [(3, 4, 7, 4), (7, 8, 3, 4), (1, 2, 1, 3)]
)
def test_a_consistency_proof_for_other_sizes_is_rejected(old_size, size, claimed_old_size, claimed_size):
    """In each case, the hashes still lead to both roots."""
    tree = _tree(size)
    proof = tree.consistency_proof(old_size)
    verify_consistency(old_size, tree.root(old_size), size, tree.root(), proof)
    with pytest.raises(ProofRefused):
        verify_consistency(claimed_old_size, tree.root(old_size), claimed_size, tree.root(), proof)


def test_an_empty_consistency_proof_is_rejected():
    tree = _tree(4)
    with pytest.raises(ProofRefused):
        verify_consistency(3, tree.root(3), 4, tree.root(), ())
