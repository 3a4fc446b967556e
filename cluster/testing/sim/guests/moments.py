"""Recognises the moments for which a fault can wait, without knowing what a program's messages mean.

Code that seldom runs has most of the bugs, and a fault at a random time almost never meets it. So the first few
messages of each type are moments, and so are the first few times that a node uses `wal` in a new way.
"""

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import Final

from cluster.external.maelstrom.addresses import INIT_CLIENT
from cluster.external.maelstrom.journal import Sent
from cluster.external.maelstrom.rules import Claim
from cluster.external.maelstrom.wire import WAL, Envelope, Head
from cluster.testing.sim.guests.context import Run
from wal.faults.draws import draw

Output = Sequence[tuple[Envelope, Head]]
"""The messages that a node has written in one step."""
_FEW: Final = 4
"""The nth event of a kind is rare with the odds 16 : n²: the fourth in half of the runs, and the fortieth in 1%."""
_PATTERN_MAX: Final = 4
"""Requests to `wal` that are compared. Without a limit, every size of a batch would be a new pattern."""
_SNAPSHOT: Final = re.compile("snap|install", re.IGNORECASE)
_REPLY: Final = re.compile(r"reply|resp|result|(ok|res|ack)$", re.IGNORECASE)


class Moments:
    """Follows the steps of all nodes in one run."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._counts = Counter[tuple[str, ...]]()

    def of_step(self, cause: Sent | None, output: Output) -> Iterator[str]:
        """Yield what a step is, in the words of `schedule.MOMENTS` and `TRANSFERS`. A tick has no cause."""
        source, kind = (cause.src, cause.kind) if cause else ("", "tick")
        writes = [head.kind for message, head in output if is_wal_operation(message, head)]
        sent = {head.kind: None for message, head in output if message.dest in self._run.numbers}
        if (source, kind) == (INIT_CLIENT, "init"):
            yield "start"
        if (source, kind) == (WAL, "sync_ok"):
            yield "synced"
        if writes and cause and cause.sender:
            yield "store"
        if "sync" in writes:
            yield "sync"
        if "truncate" in writes:
            yield "repair"
        if any(map(_is_snapshot, sent)):
            yield "snapshot-send"
        if cause and cause.sender and _is_snapshot(kind):
            yield "snapshot-receive"
        if cause and cause.sender and self._is_rare("receive", kind):
            yield "rare-receive"
        if writes and self._is_rare("write", kind, *writes[:_PATTERN_MAX]):
            yield "rare-write"
        yield from ("rare-send" for each in sent if self._is_rare("send", each))

    def _is_rare(self, *event: str) -> bool:
        count = self._counts[event] = self._counts[event] + 1
        return draw(self._run.plan.seed, count, self._run.heap.now) % (_FEW**2 + count**2) < _FEW**2


@lru_cache(maxsize=256)
def _is_snapshot(kind: str) -> bool:
    return bool(_SNAPSHOT.search(kind)) and not _REPLY.search(kind)


def is_wal_operation(message: Envelope, head: Head) -> bool:
    """Tell whether a message changes or syncs the node's log."""
    return message.dest == WAL and head.type != "read"


def changes(before: Claim | None, claim: Claim) -> Iterator[str]:
    """Yield what has happened between two statuses of a node: any of `schedule.CHANGES`, "repair", "voters"."""
    if before is None or before.life != claim.life:
        before = Claim(claim.node, claim.life, 0, "follower", claim.term, claim.vote, 0, claim.last)
    if claim.role != "follower" and (claim.role, claim.term) != (before.role, before.term):
        yield claim.role
    is_for_other = claim.vote not in (None, 0, claim.node)
    if is_for_other and (claim.vote, claim.term) != (before.vote, before.term):
        yield "vote"
    if (claim.last or 0) > (before.last or 0):
        yield "append"
    if claim.last is not None and claim.last < (before.last or 0):
        yield "repair"
    if claim.role == "leader" and (claim.commit or 0) > (before.commit or 0):
        yield "commit"
    if before.voters and claim.voters != before.voters:
        yield "voters"
