"""Requests and replies of the distributed log. Nodes and clients use the same ones.

A message travels as two parts: msgpack `[request id, message]`, and its payload, which is not copied.
"""

from collections.abc import Sequence
from typing import Annotated, Any, Final, Literal, override

import msgspec
from msgspec.structs import replace

from node.dlog.catalog import LogSpec
from node.dlog.epochs import Epoch
from node.dlog.producers import Open, ProducerState
from node.dlog.records import Head, Natural, Nodes, Origin, Value
from node.dlog.refusals import Problem
from node.dlog.status import PartitionSnapshot
from node.raft.types import Buffer

HEADS_MAX: Final = 512
"""In the answer to `Describe` or `Read`."""
WAIT_MS_MAX: Final = 10_000
Total = Literal["size", "appended_ms", "time_ms", "dated_ms"]


class Request(Value, frozen=True, tag=True):
    """Every request is about one partition."""

    partition: Natural


class Reply(Value, frozen=True, tag=True):
    """Every request gets the reply that its text names, or `Failed`."""


# ---- from a client to a sequencer ---------------------------------------------------------


class Append(Request, frozen=True):
    """Add a batch. `Done` has its offset."""

    origin: Origin
    crc: int
    payload: Any = None
    tried_from: Natural | None = None
    """If an earlier try may be in the log: an offset below which it cannot be."""
    is_next: bool = False
    """The sender knows that no earlier batch is on its way. Then an unknown producer may have any sequence."""
    codec: Annotated[int, msgspec.Meta(ge=0, le=12)] = 0
    """See `Head.codec`."""
    is_early: bool = False
    """The sender does not wait for the write quorum, so the reply may be `Numbered`."""
    at: Natural | None = None
    """The only offset that the batch may get."""


class Locate(Request, frozen=True, omit_defaults=True):
    """Ask for the `Place` of a record, and wait for it. Below the checkpoint, any node answers.

    Without an offset, only the sequencer answers, and at once.
    """

    offset: Natural | None = None
    wait_ms: Annotated[int, msgspec.Meta(ge=0, le=WAIT_MS_MAX)] = 0
    committed: bool = False
    """Whether to wait until the record is below the last stable offset."""
    is_producer: bool = False
    """The sender reads no records, so they need not be durable (`node.dlog.syncs`)."""


class Follow(Request, frozen=True):
    """Ask for the `Ends` of a partition. Only its sequencer answers, and any other node refuses at once."""

    seen: tuple[int, int, int] | None = None
    """The `Ends.version` that the sender knows. The answer waits for another one, for `wait_ms` at most."""
    wait_ms: Annotated[int, msgspec.Meta(ge=0, le=WAIT_MS_MAX)] = 0
    confirm: bool = False
    """Answer only after a Raft commit has proved that the sequencer has no successor."""


class FindTime(Request, frozen=True):
    """`Done` has an offset before which all records are older."""

    time_ms: Natural
    with_markers: bool = False
    """Whether the markers before it must be older too. A marker has the time of its append."""


class Trim(Request, frozen=True):
    """Give up the records below an offset, but none of an open transaction. `Done` has the new start."""

    offset: Natural


class EndEpoch(Request, frozen=True):
    """Begin a new epoch, unless `term` is over. `Done` only says that the work has begun."""

    term: int
    accept_loss: bool = False
    """Do not wait for nodes that have left the cluster."""
    drain: bool = False
    """First answer the batches in flight (`node.dlog.handover`)."""


class Inspect(Request, frozen=True):
    """Ask for a `PartitionReport`. The sequencer gives it in any phase."""


class ListProducers(Request, frozen=True):
    """Ask for the `ProducerList`."""


# ---- to a storage node --------------------------------------------------------------------


class Span(Request, frozen=True):
    """Names the released offsets of one epoch with start ≤ offset < end."""

    epoch: int
    start: int
    end: int


class Describe(Span, frozen=True):
    """Ask for the `Heads` of the batches that the node has."""


class Sync(Describe, frozen=True):
    """As `Describe`, but first make those batches durable, even while syncs are off."""


class Search(Span, frozen=True):
    """`Done` has the end of the last batch whose total is below `limit`; without one, `start`."""

    total: Total
    limit: int


class Read(Request, frozen=True):
    """Ask for `Batches` by their first offsets. The answer may have fewer."""

    epoch: int
    offsets: Annotated[list[int], msgspec.Meta(max_length=HEADS_MAX)]


class CountUnlisted(Request, frozen=True):
    """`Done` has the number of partitions that the node stores, but the catalog lacks. `partition` is not used."""


class Compact(Request, frozen=True):
    """Compact the node's copies now, at least those below `offset`; then `Done`."""

    offset: Natural


class Store(Request, frozen=True):
    """Make a batch durable; then `Done`. `term` is the sender's. In a recovery it is above `head.epoch`.

    While syncs are off, the reply is `Buffered`, except in a recovery.
    """

    term: Natural
    head: Head
    payload: Any = None


class Seal(Request, frozen=True):
    """Refuse all senders below `term` from now on. Then sync, and tell all `Heads` of `epoch` from `start` on."""

    term: Natural
    epoch: int
    start: int


class Probe(Request, frozen=True):
    """Answer `Done` after a durable write, if there is room for a batch of `size` bytes. The partition is unused."""

    size: Natural = 0


class Canvass(Request, frozen=True):
    """Probe all nodes for at most `wait_ns`, and tell your `Reach`. The partition is unused."""

    wait_ns: Natural
    size: Natural = 0


# ---- replies ------------------------------------------------------------------------------


class Done(Reply, frozen=True):
    """The request has succeeded."""

    offset: int = 0


class Buffered(Done, frozen=True):
    """A node has written a batch, but not synced it. Only sequencers get this."""


class Numbered(Reply, frozen=True):
    """A batch has its offset, but no write quorum yet. It is lost if its epoch ends at or below that offset."""

    epoch: int
    offset: int
    end: int
    released: int


class Failed(Reply, frozen=True):
    """The request has failed."""

    problem: Problem
    detail: str = ""
    leader: int = 0
    """The node that may be the sequencer."""
    log: LogSpec | None = None
    """With CLOSED: the log with its new partitions."""

    @override
    def __str__(self) -> str:
        return f"{self.problem}: {self.detail}" if self.detail else str(self.problem)


class Place(Reply, frozen=True):
    """The partition has the offsets from `start` to `released`. The one that was asked for is in `epoch`."""

    start: int
    released: int
    epoch: Epoch | None
    members: Nodes
    ended: bool
    sequencer: int
    """0 if another node answers. Then `start` and `released` may be too low."""
    oldest: Open | None = None
    """The oldest open transaction."""

    @property
    def stable(self) -> int:
        """The last stable offset."""
        return self.released if self.oldest is None else max(self.start, self.oldest.offset)


class Ends(Reply, frozen=True):
    """The sequencer of `term` has the offsets from `start` to `released`."""

    term: int
    start: int
    released: int
    oldest: Open | None
    """The oldest open transaction."""
    time_ms: int
    """No record or marker has had a higher time. The one with this time may be trimmed."""
    epochs: tuple[tuple[int, int], ...]
    """Number and first offset of the epochs that have records. The last one is always `term`."""

    @property
    def version(self) -> tuple[int, int, int]:
        """It changes whenever a field does."""
        return self.term, self.start, self.released

    @property
    def stable(self) -> int:
        """The last stable offset."""
        return self.released if self.oldest is None else max(self.start, self.oldest.offset)

    def epoch_at(self, offset: int) -> int:
        """Return the epoch of an offset from `start` to `released`."""
        begun = (number for number, first in reversed(self.epochs) if first <= offset)
        return next(begun, self.epochs[0][0])


class ProducerList(Reply, frozen=True):
    """The producers that a partition remembers, and their open transactions."""

    producers: tuple[ProducerState, ...]
    opened: tuple[Open, ...]


class Heads(Reply, frozen=True):
    """In the order of their offsets. With `more`, the node has further ones."""

    heads: list[Head]
    more: bool = False
    trimmed_to: int = 0


class Batches(Reply, frozen=True):
    """The payloads follow each other without gaps."""

    heads: list[Head]
    payload: Any = None


class Reach(Reply, frozen=True):
    """What a node could use as a sequencer."""

    storing: Nodes
    """The nodes that have answered its `Probe`."""
    has_catalog: bool
    """Whether it could confirm its copy of group 0."""
    lagging: tuple[int, ...]
    """The groups in which it lacks a leader, or committed entries."""


class PartitionReport(Reply, frozen=True, tag="Report"):
    """A partition, as its sequencer sees it."""

    now: PartitionSnapshot
    epochs: tuple[Epoch, ...]
    members: Nodes
    began_ns: dict[str, int]
    """When each phase began, on the node's monotonic clock."""


ClientRequest = (
    Append
    | Locate
    | Follow
    | FindTime
    | Trim
    | EndEpoch
    | Inspect
    | ListProducers
    | Describe
    | Sync
    | Search
    | Read
    | Compact
    | CountUnlisted
)
_Replies = (
    Done | Numbered | Failed | Place | Ends | ProducerList | Heads | Batches | PartitionReport
)
_WITH_PAYLOAD: Final = (Append, Store, Batches)
_BETWEEN_NODES = Store | Seal | Probe | Canvass | Buffered | Reach
_DECODER: Final = msgspec.msgpack.Decoder(tuple[int, ClientRequest | _BETWEEN_NODES | _Replies])


def encode(number: int, message: Request | Reply) -> tuple[Buffer, Buffer]:
    """Return the two parts of a message. A reply has the `number` of its request."""
    if isinstance(message, _WITH_PAYLOAD):
        return msgspec.msgpack.encode((number, replace(message, payload=None))), message.payload
    return msgspec.msgpack.encode((number, message)), b""


def refuse_read(parts: Sequence[Buffer]) -> Sequence[Buffer]:
    """Replace an encoded reply that carries records (`Batches`) with a small BUSY failure.

    This saves memory when too many replies wait to be sent, and the client asks again. Any other message, or one
    that cannot be decoded, is returned unchanged.
    """
    try:
        number, reply = decode(*parts)
    except ValueError:  # a relayed reply is not checked
        return parts
    return encode(number, Failed(Problem.BUSY)) if isinstance(reply, Batches) else parts


def decode(first: Buffer, payload: Buffer) -> tuple[int, Request | Reply]:
    """Decode the two parts that `encode` made, and return the request number and the message.

    Raises ValueError if the first part is malformed. The payload is attached unchecked, so the caller must verify
    it.
    """
    try:
        number, message = _DECODER.decode(first)
    except (msgspec.DecodeError, RecursionError, OverflowError, TypeError) as error:
        raise ValueError(f"a malformed message: {error}") from None
    if isinstance(message, _WITH_PAYLOAD):
        return number, replace(message, payload=payload)
    return number, message
