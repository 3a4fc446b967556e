"""Lets the retry of a large write wait for the batch that already has it. Pure.

A client repeats a write after 250 ms. Its session makes a second entry harmless, but on a narrow link each copy
would take as long as the first, and delay all later writes. The same holds for any write while a policy
limits the batches (`node.runtime.backlog`), and while commits are slow: retries could then grow the log faster than a
slow disk stores it.
"""

from collections import deque
from typing import Final

import msgspec

from node.kv.commands import ENTRY_HEADER_BYTES, SESSION_NONCE, Opcode, unpack_header
from node.limits import KIB
from node.raft.types import Buffer
from node.wire.client import LENGTH_BYTES, WriteRequest

LARGE_BYTES: Final = 4 * KIB
"""A smaller write is simply appended again. It takes 33 ms at 125 kB/s."""
SLOW_NS: Final = 200_000_000
"""While a batch has waited so long for its commit, clients are about to repeat small writes too."""
_RETRIES_MAX: Final = 16
"""Of one write. Older attempts get no answer; the client needs only one."""

WriteKey = tuple[int, int, int]
"""Session, first sequence number and count. The opening of a session has its nonce in the middle."""


def _key_of(request: WriteRequest, bytes_min: int = 0) -> WriteKey | None:
    """Return the key that identifies a write and all its retries, from the header of its first entry.

    The key is the session, the first sequence number and the number of entries. A request that opens a session is
    identified by its nonce. Return None if the entries are smaller than `bytes_min`, or have no such identity.
    """
    start = LENGTH_BYTES * request.count
    if len(request.body) - start < max(bytes_min, ENTRY_HEADER_BYTES):
        return None
    opcode, _, _, _, session, seq, _ = unpack_header(request.body, start)
    if opcode == Opcode.OPEN_SESSION and request.count == 1:
        nonce = request.body[start + ENTRY_HEADER_BYTES :]
        return (0, int.from_bytes(nonce), 1) if len(nonce) == SESSION_NONCE.size else None
    return (session, seq, request.count) if session else None


class _Noted(msgspec.Struct, frozen=True):
    """A pending write, with the client and request id of each retry that waits for it."""

    body: Buffer
    retries: deque[tuple[bytes, int]]


class Retries:
    """The noted writes of one group that are accepted and not answered yet."""

    def __init__(self) -> None:
        self.pending: dict[WriteKey, _Noted] = {}

    def expect(self, request: WriteRequest, *, bytes_min: int = LARGE_BYTES) -> WriteKey | None:
        """Remember an accepted write, so that its retries can wait for it, and return its key.

        Return None if the write is smaller than `bytes_min`, has no key, or its key is already in use. Otherwise
        the caller must call `take` with the key when it answers the write.
        """
        key = _key_of(request, bytes_min)
        if key is None or key in self.pending:
            return None
        self.pending[key] = _Noted(request.body, deque(maxlen=_RETRIES_MAX))
        return key

    def join(self, request: WriteRequest) -> bool:
        """If this request repeats a pending write, register it to get the same answer. Return whether it does."""
        key = _key_of(request)
        noted = self.pending.get(key) if key else None
        if noted is None or bytes(noted.body) != bytes(request.body):
            return False
        noted.retries.append((request.client, request.request_id))
        return True

    def take(self, key: WriteKey) -> deque[tuple[bytes, int]]:
        """Forget a write, and return client and request id of its retries."""
        return self.pending.pop(key).retries
