"""Signed heads and proofs of the ledger. A reader checks them without the ledger.

A hash chain alone proves nothing against its owner, who can compute it again. A reader must keep a head, and
later demand the proof that the ledger continues it.

A *head* is the number of entries in the ledger and the root of their Merkle tree.
"""

from typing import Annotated

import msgspec

from node.engines.entries import LedgerEntry, pack_leaf


class SignedHead(msgspec.Struct, frozen=True):
    """The number of entries and the root of their tree, with an Ed25519 signature."""

    size: Annotated[int, msgspec.Meta(ge=0)]
    root: bytes
    public_key: bytes
    signature: bytes

    @classmethod
    def sign(cls, size: int, root: bytes, secret: bytes) -> SignedHead:
        """Return the head of a tree with this size and root, signed with the 32-byte Ed25519 `secret`."""
        from nacl.signing import SigningKey

        key = SigningKey(secret)
        return cls(size, root, bytes(key.verify_key), key.sign(_message(size, root)).signature)

    @property
    def tree(self) -> tuple[int, bytes]:
        """Size and root."""
        return self.size, self.root

    def is_signed(self) -> bool:
        """Tell whether the owner of `public_key` has signed this head."""
        from nacl.exceptions import CryptoError
        from nacl.signing import VerifyKey

        try:
            VerifyKey(self.public_key).verify(_message(*self.tree), self.signature)
        except CryptoError:
            return False
        return True


class Proof(msgspec.Struct, frozen=True):
    """A head, the entry of a key with its path, and the path from an earlier head."""

    head: SignedHead
    entry: LedgerEntry | None
    inclusion: list[bytes]
    consistency: list[bytes]

    def flaw(self, earlier: SignedHead | None = None) -> str:
        """Verify the proof. Return a text that describes the first failed check, or an empty text if all pass.

        The head must have a valid signature, and the entry, if there is one, must be in the head's tree. If an
        `earlier` head is given, the ledger must still begin with the entries of that head.
        """
        from node.engines.merkle import is_consistent, is_included, leaf_hash

        if not self.head.is_signed():
            return "the signature of the head is wrong"
        if (entry := self.entry) is not None:
            leaf = pack_leaf(entry.id, entry.key, entry.data, entry.timestamp, entry.link)
            if not is_included(leaf_hash(leaf), entry.id, self.inclusion, self.head.tree):
                return f"entry {entry.id} is not in the ledger"
        if earlier and not is_consistent(earlier.tree, self.head.tree, self.consistency):
            return (
                f"the ledger does not begin with the {earlier.size:,} entries of the earlier head"
            )
        return ""


def _message(size: int, root: bytes) -> bytes:
    return b"raftdeck ledger head %d %s" % (size, root)
