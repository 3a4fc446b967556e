"""The Merkle tree of RFC 6962 §2.1, with the checks of its proofs from RFC 9162 §2.1.3 and §2.1.4."""

from collections.abc import Callable, Sequence
from hashlib import sha256
from typing import Final

BLOCK_LEAVES: Final = 256
"""The tree keeps only the roots of blocks of this size, and what is above: half a byte for each leaf."""
EMPTY_ROOT: Final = sha256().digest()


def leaf_hash(entry: bytes) -> bytes:
    """Return the hash of a leaf. The first byte keeps leaves and inner nodes apart."""
    return sha256(b"\0" + entry).digest()


def _node_hash(left: bytes, right: bytes) -> bytes:
    return sha256(b"\1" + left + right).digest()


def _root_of(level: Sequence[bytes]) -> bytes:
    """Return the Merkle root of a list of hashes, by hashing them in pairs, level by level.

    A last hash without a partner moves up to the next level unchanged.
    """
    while len(level) > 1:
        parents = list(map(_node_hash, level[::2], level[1::2], strict=False))
        if len(level) % 2:
            parents.append(level[-1])
        level = parents
    return level[0]


def _middle(start: int, end: int) -> int:
    """Return where a subtree divides: its left part is the largest power of two below its size."""
    exponent = (end - start - 1).bit_length() - 1
    return start + (1 << exponent)


class MerkleTree:
    """A tree that only grows. Leaves count from 0."""

    def __init__(self, read_block: Callable[[int], list[bytes]], block: int = BLOCK_LEAVES) -> None:
        """Start with no leaves. To save memory, the tree keeps only the root of each complete block of leaves.

        `block` is the number of leaves in a block, a power of two. When a proof needs the leaf hashes of the
        complete block number n, the tree calls `read_block(n)`.
        """
        self.size = 0
        self._read_block = read_block
        self._block = block
        self._newest: list[bytes] = []
        """The leaves behind the last complete block."""
        self._complete: dict[int, list[bytes]] = {}
        """The roots of the complete subtrees of each width, from left to right."""

    def extend(self, leaves: Sequence[bytes]) -> None:
        """Append leaf hashes. For each block that becomes complete, store its root and drop its leaves from memory."""
        self.size += len(leaves)
        self._newest += leaves
        # Round down to whole blocks. The leaves after those stay in `_newest`.
        complete_leaves = len(self._newest) - len(self._newest) % self._block
        for start in range(0, complete_leaves, self._block):
            self._add_subtree(self._block, _root_of(self._newest[start : start + self._block]))
        del self._newest[:complete_leaves]

    def root(self, size: int) -> bytes:
        """Return the root that the tree had with `size` leaves."""
        assert 0 <= size <= self.size
        return self._subtree(0, size) if size else EMPTY_ROOT

    def prove_inclusion(self, leaf: int, size: int) -> list[bytes]:
        """Return the proof that leaf number `leaf` is in the tree of the first `size` leaves (RFC 6962 §2.1.1).

        The proof is the hashes of the siblings on the way from the leaf up to the root.
        """
        assert 0 <= leaf < size <= self.size
        path = []
        start, end = 0, size
        while end - start > 1:
            sibling, start, end = self._descend(leaf, start, end)
            path.append(sibling)
        return path[::-1]

    def prove_consistency(self, earlier: int, size: int) -> list[bytes]:
        """Return the hashes which prove that the tree of `size` leaves extends the tree of its first `earlier` leaves.

        They are ordered from the bottom up, as in RFC 6962 §2.1.2.
        """
        assert 0 <= earlier <= size <= self.size
        path = []
        start, end = 0, size
        while 0 < earlier < end:  # descend to the subtree that ends where the earlier tree ends
            # `earlier - 1` is the number of the earlier tree's last leaf.
            sibling, start, end = self._descend(earlier - 1, start, end)
            path.append(sibling)
        # The proof includes the root of that subtree, unless it starts at leaf 0. Then it is the whole earlier
        # tree, whose root the verifier already has.
        if start:
            path.append(self._subtree(start, end))
        return path[::-1]

    def _add_subtree(self, width: int, root: bytes) -> None:
        """Store the root of a complete subtree of `width` leaves. If it completes a pair, store the parent too."""
        level = self._complete.setdefault(width, [])
        level.append(root)
        if len(level) % 2 == 0:
            self._add_subtree(2 * width, _node_hash(*level[-2:]))

    def _descend(self, leaf: int, start: int, end: int) -> tuple[bytes, int, int]:
        """Split the subtree over the leaves from `start` to before `end`, and step into the child that contains `leaf`.

        Returns the root of the other child, and the start and end of the chosen one.
        """
        middle = _middle(start, end)
        if leaf < middle:
            return self._subtree(middle, end), start, middle
        return self._subtree(start, middle), middle, end

    def _subtree(self, start: int, end: int) -> bytes:
        """Return the root of the subtree over the leaves from `start` to before `end`.

        The root of a complete subtree of one block or more is stored. Any other subtree that is wider than a block
        is split in two. One within a block is computed from its leaves.
        """
        width = end - start
        if width in self._complete:
            # The subtrees of one width lie side by side, so this division gives the number of ours.
            return self._complete[width][start // width]
        if width > self._block:
            middle = _middle(start, end)
            return _node_hash(self._subtree(start, middle), self._subtree(middle, end))
        block, first = divmod(start, self._block)
        is_incomplete_block = block == self.size // self._block
        leaves = self._newest if is_incomplete_block else self._read_block(block)
        return _root_of(leaves[first : first + width])


def is_included(hashed: bytes, leaf: int, path: Sequence[bytes], tree: tuple[int, bytes]) -> bool:
    """Tell whether the sibling hashes in `path` prove that `hashed` is the hash of leaf number `leaf` in `tree`.

    `tree` is the number of leaves and the root.
    """
    size, root = tree
    if not 0 <= leaf < size:
        return False
    roots = _climb(hashed, leaf, size - 1, path)
    if roots is None:
        return False
    _, computed_root = roots
    return computed_root == root


def is_consistent(
    earlier: tuple[int, bytes], later: tuple[int, bytes], path: Sequence[bytes]
) -> bool:
    """Tell whether the hashes in `path` prove that the tree `later` begins with all leaves of the tree `earlier`.

    Each tree is given as (number of leaves, root). A valid path reproduces both roots (RFC 9162 §2.1.4.2).
    """
    earlier_size, earlier_root = earlier
    later_size, later_root = later
    if not path:  # only the same tree and the empty tree need no proof
        return earlier in (later, (0, EMPTY_ROOT))
    if not 0 < earlier_size < later_size:
        return False
    if earlier_size.bit_count() == 1:  # the earlier tree is a complete subtree, which proofs omit
        path = [earlier_root, *path]
    # The path starts at the largest complete subtree that ends with the earlier tree's last leaf.
    node = earlier_size - 1
    last = later_size - 1
    # Go up while the node is a right child. `node` and `last` are the numbers, within the current level, of this
    # node and of the later tree's last node.
    while node & 1:
        node >>= 1
        last >>= 1
    return _climb(path[0], node, last, path[1:]) == (earlier_root, later_root)


def _climb(start: bytes, node: int, last: int, path: Sequence[bytes]) -> tuple[bytes, bytes] | None:
    """Compute two roots by combining the hash `start` with the sibling hashes in `path`, from the bottom up.

    `start` belongs to node number `node` of its level, and `last` is the number of the last node in that level. The
    first result uses only left siblings, so it is the root of the tree that ends with this node. The second is the
    root of the whole tree. Returns None if the path is too long or too short.
    """
    prefix_root = start
    whole_root = start
    for sibling in path:
        if last == 0:
            return None  # the path continues above the root
        is_right_child = node & 1
        # The last node of a level has no sibling on its right. It moves up until it is a right child.
        if is_right_child or node == last:  # the sibling is on the left
            prefix_root = _node_hash(sibling, prefix_root)
            whole_root = _node_hash(sibling, whole_root)
            while not node & 1:  # skip the levels in which the last node has no sibling
                node >>= 1
                last >>= 1
        else:
            whole_root = _node_hash(whole_root, sibling)
        node >>= 1
        last >>= 1
    if last != 0:
        return None  # the path ends below the root
    return prefix_root, whole_root
