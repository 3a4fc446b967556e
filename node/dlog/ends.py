"""Answers the readers that ask, or wait, for the end of a partition. `sequencers` may change while they wait.

They learn only of durable records (`node.dlog.syncs`).

The *sequencer* is the node that assigns a partition's offsets. Records below its `released` offset are
acknowledged, and below its `stable` offset no transaction is open either. The *checkpoint* is an earlier released
offset that all nodes know through Raft.
"""

from collections.abc import Mapping
from typing import Final

from node.dlog import messages as m
from node.dlog.host import Host
from node.dlog.refusals import Problem, RefusalError
from node.dlog.sequencer import Sequencer
from wal.common.quantities import MS, SECOND

_READY_NS: Final = SECOND // 2
"""`Follow` waits this long for a new sequencer to finish its recovery."""


async def locate(host: Host, sequencers: Mapping[int, Sequencer], request: m.Locate) -> m.Place:
    """Wait until the requested offset can be read, and return the partition's bounds and the offset's epoch.

    The sequencer answers up to the released offset, and other nodes up to the checkpoint. Every node waits,
    because it may become the sequencer meanwhile. Raises `RefusalError`.
    """
    known = host.partitions.get(request.partition)
    offset = request.offset
    if known is None:
        raise RefusalError(Problem.NOT_SEQUENCER)

    def is_in_checkpoint() -> bool:
        checkpoint = known.state.checkpoint
        end = checkpoint.stable if request.committed else checkpoint.offset
        return offset is not None and offset < end

    def has_answer() -> bool:
        """Tell whether this node can answer now, as the sequencer or from the checkpoint."""
        sequencer = sequencers.get(request.partition)
        if sequencer is not None and sequencer.knows_end:
            end = sequencer.stable if request.committed else sequencer.released
            # Wait if the offset is the next to be released, or is held back by an open transaction. An offset
            # beyond the end of the partition is answered at once.
            must_wait = offset is not None and end <= offset <= sequencer.released
            return not must_wait or known.state.ended
        return is_in_checkpoint()

    is_answerable = await host.loop.until(has_answer, known.changed, request.wait_ms * MS)
    state = known.state
    sequencer = sequencers.get(request.partition)
    # The sequencer may tell a reader its end only after a sync. If the checkpoint already covers the requested
    # offset, answer from the checkpoint instead, whose records are durable.
    has_unsynced = sequencer is not None and not sequencer.syncs.has(sequencer.released)
    if has_unsynced and is_answerable and is_in_checkpoint() and not request.is_producer:
        sequencer = None  # a reader of older records need not wait for a sync
    if sequencer is not None and sequencer.knows_end:
        released = sequencer.released
        sequencer_node = host.node
        oldest = sequencer.oldest
        if not request.is_producer:
            await sequencer.syncs.require(released)
    elif is_answerable:
        # Answer from the checkpoint. Node 0 tells the client that the answer is not from the sequencer.
        released = state.checkpoint.offset
        sequencer_node = 0
        oldest = next(iter(state.checkpoint.open), None)
    elif sequencer is not None:
        raise RefusalError(Problem.NOT_READY, sequencer.problem)
    else:
        raise RefusalError(Problem.NOT_SEQUENCER)
    epoch = None if offset is None else state.epoch_at(offset)
    return m.Place(state.start, released, epoch, host.members, state.ended, sequencer_node, oldest)


async def follow(host: Host, sequencers: Mapping[int, Sequencer], request: m.Follow) -> m.Ends:
    """Answer a long poll: return the partition's term, start and end once they differ from `request.seen`.

    After `request.wait_ms`, return them even if they are unchanged. Before answering, make the reported records
    durable, and with `request.confirm` prove by a Raft commit that this node still leads. Raises `RefusalError` if
    this node is not the sequencer, or has not finished its recovery.
    """
    sequencer = sequencers.get(request.partition)
    if sequencer is None:
        raise RefusalError(Problem.NOT_SEQUENCER)
    known = host.partitions[request.partition]

    def is_deposed() -> bool:
        return sequencers.get(request.partition) is not sequencer

    def has_news() -> bool:
        version = sequencer.term, known.state.start, sequencer.released
        return is_deposed() or version != request.seen

    await host.loop.until(
        lambda: is_deposed() or sequencer.knows_end, known.changed, _READY_NS + host.loop.slack_ns
    )
    # This is the long poll. The wait above only gave a new sequencer time to finish its recovery.
    await host.loop.until(has_news, known.changed, request.wait_ms * MS)
    if is_deposed():
        raise RefusalError(Problem.NOT_SEQUENCER)
    if not sequencer.knows_end:
        raise RefusalError(Problem.NOT_READY, sequencer.problem)
    ends = sequencer.ends()
    if request.confirm:
        await sequencer.confirm_term(request.wait_ms * MS)
    await sequencer.syncs.require(ends.released)
    return ends
