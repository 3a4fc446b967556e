"""Finds the sequencer of a partition.

The router asks the node that has answered last, and follows its redirect. If that fails, it asks all nodes at
once. They keep the question for a while. So a new sequencer answers as soon as it is ready, and a frozen node
costs no time.
"""

from collections.abc import Callable, Collection
from typing import Final

from cluster.client.dlog.errors import FINAL
from node.dlog.loop import Loop, Replies, only
from node.dlog.messages import Failed, Locate, Place, Reply, Request
from node.dlog.refusals import Problem
from wal.common.quantities import MS, SECOND

WAIT_MS: Final = 500
_SAYS_LITTLE: Final = (Problem.SILENT, Problem.UNREACHABLE, Problem.NOT_SEQUENCER)


class Router:
    """Remembers each partition's sequencer, the node that assigns its offsets. Partitions are given by their ids."""

    def __init__(self, loop: Loop, nodes: Callable[[], Collection[int]]) -> None:
        self.loop = loop
        self.nodes = nodes
        """Returns the cluster's current nodes."""
        self.sequencers: dict[int, int] = {}
        """By partition id: the node that is believed to be its sequencer."""
        self.reached: dict[int, int] = {}
        """An offset that each partition has reached."""

    async def locate(
        self,
        partition: int,
        offset: int | None,
        deadline: int,
        *,
        committed: bool = False,
        is_producer: bool = False,
    ) -> Place | Failed:
        """Ask for a partition's bounds, and for the epoch (one sequencer's stretch of the log) that holds `offset`.

        If the offset is not written yet, the node waits briefly for it. With `committed`, it waits until no open
        transaction precedes the offset. `is_producer` says that the caller will read no records.
        """
        wait_ms = max(0, min(WAIT_MS, (deadline - self.loop.now) // MS))
        reply = await self.ask(Locate(partition, offset, wait_ms, committed, is_producer), deadline)
        assert isinstance(reply, Place | Failed)
        if isinstance(reply, Place):
            self.reached[partition] = reply.released
        return reply

    async def ask(self, request: Request, deadline: int, timeout: int = SECOND) -> Reply:
        """Send a request to the partition's sequencer, and repeat it until it succeeds or the deadline has passed.

        The request must be safe to repeat. Of several failures, the most informative one is returned.
        """
        partition = request.partition
        backoff = MS
        best_failure = None
        while True:
            known = self.sequencers.get(partition)
            nodes = self.nodes() if known is None else [known]
            replies = await self.loop.ask_all(nodes, request, timeout, _is_decided)
            for node, reply in replies.items():
                if not isinstance(reply, Failed):
                    # Other nodes can answer with a `Place` too. Remember the node only if it is the sequencer.
                    if not isinstance(reply, Place) or reply.sequencer:
                        self.sequencers[partition] = node
                    return reply
                # "Silent", "unreachable" and "not the sequencer" never replace an earlier failure, which may say
                # more.
                if best_failure is None or reply.problem not in _SAYS_LITTLE:
                    best_failure = reply
                self.failed(partition, node, reply)
            assert best_failure is not None, "a cluster has nodes"
            if best_failure.problem in FINAL or self.loop.now >= deadline:
                return best_failure
            await self.loop.sleep(backoff)
            backoff = min(2 * backoff, 100 * MS)

    def failed(self, partition: int, node: int, failure: Failed) -> None:
        """Forget a sequencer that has failed a request, and follow its redirect if it gave one."""
        if self.sequencers.get(partition) == node:
            del self.sequencers[partition]
            # After NOT_READY no sequencer is ready yet, so the next attempt asks all nodes.
            if failure.leader and failure.problem is not Problem.NOT_READY:
                self.sequencers[partition] = failure.leader


def _is_decided(replies: Replies) -> bool:
    """Tell whether one reply is a success or a final refusal, so that further replies would change nothing."""
    failures = only(Failed, replies).values()
    # With fewer failures than replies, at least one reply is a success.
    return len(failures) < len(replies) or any(failure.problem in FINAL for failure in failures)
