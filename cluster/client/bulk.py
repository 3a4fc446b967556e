"""Bulks: many writes or many gets that are submitted together, with one future and a result for each.

Theory of operation. A bulk costs very little per operation: there is one call, one completion and
one callback. Its entries are packed together, and the answer to many puts is usually one run
(`node.kv.outcomes`). Otherwise its operations are like any others. Each has its own sequence number
and outcome, is applied at most once, and can fail alone. A bulk is not atomic;
`node.kv.commands.batch` is. The results of gets stay as they arrived until the caller looks at them:
most of the time of a single get goes into objects for its call, its future and its result.

A `BulkPart` is the part of a bulk that is sent together. It waits in the queue of a pipeline like a
`Pending`. It is split if a request is full, or if only some of its entries must be sent again.

A *place* is the index of an operation in its bulk. A *stamp* is what lets the nodes recognize a repeated write: the
session, the sequence number, and `acked_below`, below which the client needs no more answers.
"""

from abc import ABC, abstractmethod
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import accumulate, chain, count
from operator import itemgetter
from typing import Any, Final, Self, final, overload, override

from cluster.client.types import ClientError, Completion, GetResult, Ticket
from node.kv.commands import (
    EncodeError,
    Opcode,
    Operation,
    check_bytes,
    check_operations,
    entry_header,
    pack_header,
    put_sizes,
)
from node.kv.model import KeyValue
from node.kv.outcomes import Outcome, Outcomes
from node.limits import KEY_BYTES_MAX

BULK_OPERATIONS_MAX: Final = 1 << 16
"""Operations in one bulk: as many as a client can hold (`ClientConfig.pending_operations_max`)."""
QUERY_BYTES: Final = 64
"""The size of a query for the limit on pending bytes."""
_PUT: Final = int(Opcode.PUT)


def _pick[T](items: Sequence[T], places: Sequence[int]) -> Sequence[T]:
    """Return the items at the indexes `places`. They are usually a `range`, for which a cheap slice is enough."""
    if isinstance(places, range):
        return items[places.start : places.stop]
    return [items[place] for place in places]


class Listed(ABC):
    """Operations or gets that are submitted together. `sizes` has the size of each in bytes."""

    __slots__ = ("sizes",)

    def __init__(self, sizes: Sequence[int]) -> None:
        if not 0 < len(sizes) <= BULK_OPERATIONS_MAX:
            raise EncodeError(
                f"a bulk must have 1 to {BULK_OPERATIONS_MAX} operations, not {len(sizes)}"
            )
        self.sizes = sizes

    def __len__(self) -> int:
        return len(self.sizes)

    @abstractmethod
    def keys(self, place: int) -> Sequence[bytes]:
        """Return the keys that one operation uses."""


class KeyList(Listed):
    """Keys to get. Raises TypeError or EncodeError if one is invalid."""

    __slots__ = ("_keys",)

    def __init__(self, keys: Iterable[bytes]) -> None:
        self._keys = list(keys)
        if set(map(type, self._keys)) != {bytes}:  # much faster than checking each key
            check_bytes(*self._keys)
        # Every get counts with the same nominal size towards the client's limit on pending bytes.
        super().__init__([QUERY_BYTES] * len(self._keys))
        lengths = set(map(len, self._keys))
        if min(lengths) == 0 or max(lengths) > KEY_BYTES_MAX:
            raise EncodeError(f"a key must have 1 to {KEY_BYTES_MAX} bytes")

    @override
    def keys(self, place: int) -> Sequence[bytes]:
        """Return the keys that the operation at `place` uses."""
        return (self._keys[place],)

    def queries(self, places: Sequence[int]) -> list[list[object]]:
        """Return the queries at `places`, in the format of a READ request."""
        # 1 is the code of a get.
        return [[1, key] for key in _pick(self._keys, places)]


class Writes(Listed):
    """Writes that are submitted together."""

    __slots__ = ()

    @abstractmethod
    def entries(self, places: Sequence[int], stamp: tuple[int, int, int]) -> Iterator[bytes]:
        """Yield the entries at `places` in pieces. `stamp` is (session, first seq, acked_below)."""

    def all_keys(self) -> Sequence[bytes]:
        """Return the keys of all operations."""
        return [key for place in range(len(self)) for key in self.keys(place)]


class PutList(Writes):
    """Puts, given as pairs of key and value. Raises TypeError or EncodeError if a pair is invalid."""

    __slots__ = ("_keys", "_values")

    def __init__(self, pairs: Iterable[tuple[bytes, bytes]]) -> None:
        pairs = list(pairs)
        wrong_lengths = set(map(len, pairs)) - {2}
        if wrong_lengths:
            raise TypeError("put_many takes pairs: (key, value)")
        self._keys = list(map(itemgetter(0), pairs))
        self._values = list(map(itemgetter(1), pairs))
        super().__init__(put_sizes(self._keys, self._values))

    @override
    def all_keys(self) -> Sequence[bytes]:
        """Return the key of each put."""
        return self._keys

    @override
    def keys(self, place: int) -> Sequence[bytes]:
        """Return the keys that the operation at `place` uses."""
        return (self._keys[place],)

    @override
    def entries(self, places: Sequence[int], stamp: tuple[int, int, int]) -> Iterator[bytes]:
        """Encode the puts at `places` as log entries, and yield the header, the key and the value of each.

        `stamp` is (session, first seq, acked_below). The puts get consecutive sequence numbers.
        """
        session, first_seq, acked_below = stamp
        keys = _pick(self._keys, places)
        values = _pick(self._values, places)
        # The zeros are the flags and the length of the expected value, which a put does not use.
        headers = [
            pack_header(_PUT, 0, key_len, 0, session, seq, acked_below)
            for key_len, seq in zip(map(len, keys), count(first_seq), strict=False)
        ]
        return chain.from_iterable(zip(headers, keys, values, strict=True))


class OperationList(Writes):
    """Operations of any kind."""

    __slots__ = ("_operations",)

    def __init__(self, operations: Iterable[Operation]) -> None:
        self._operations = tuple(operations)
        check_operations(self._operations)
        super().__init__([operation.size for operation in self._operations])

    @override
    def keys(self, place: int) -> Sequence[bytes]:
        """Return the keys that the operation at `place` uses."""
        return self._operations[place].keys

    @override
    def entries(self, places: Sequence[int], stamp: tuple[int, int, int]) -> Iterator[bytes]:
        """Yield the header and the body of each entry at `places`. `stamp` is (session, first seq, acked_below)."""
        session, first_seq, acked_below = stamp
        for seq, operation in enumerate(_pick(self._operations, places), first_seq):
            yield entry_header(operation, session, seq, acked_below)
            yield from operation.body


class GetResults(Collection[GetResult]):
    """Answers to gets as they arrived: `[revision, item | None]`. Iterating decodes them."""

    __slots__ = ("_fields",)

    def __init__(self, fields: Sequence[list[object]]) -> None:
        """Keep the raw results of a READ reply. Raises ValueError if one of them is not the answer to a get."""
        if set(map(len, fields)) - {2}:  # the answer to a get has two fields
            raise ValueError("the answer is for a different kind of query")
        self._fields: Sequence[Any] = fields

    @override
    def __len__(self) -> int:
        return len(self._fields)

    @override
    def __contains__(self, result: object) -> bool:
        return any(result == own for own in self)

    @override
    def __iter__(self) -> Iterator[GetResult]:
        for revision, item in self._fields:
            yield GetResult(revision, None if item is None else KeyValue(*item))


class BulkResult[R](Sequence[R]):
    """One result per operation, in the order of submission: an `Outcome`, or a `GetResult`.

    Reading the result of a failed operation raises its error. `errors` has all errors by position.
    """

    __slots__ = ("_chunks", "_found", "_length", "errors")

    def __init__(
        self,
        length: int,
        chunks: Sequence[tuple[Sequence[int], Collection[R]]],
        errors: Mapping[int, ClientError],
    ) -> None:
        """Each of `chunks` has the positions of some successful operations, and their results in the same order."""
        self._length = length
        self._chunks = chunks
        self._found: dict[int, R] | None = None
        """The results by position. The first lookup builds this from `_chunks`."""
        self.errors = errors

    def check(self) -> Self:
        """Raise the error of the first operation that failed. Return the result if none did."""
        if self.errors:
            raise self.errors[min(self.errors)]
        return self

    @override
    def __len__(self) -> int:
        return self._length

    @overload
    def __getitem__(self, place: int) -> R: ...

    @overload
    def __getitem__(self, place: slice) -> list[R]: ...

    @override
    def __getitem__(self, place: int | slice) -> R | list[R]:
        """Return the result of one operation or of a slice. Raises the error of an operation that has failed."""
        if isinstance(place, slice):
            return [self[position] for position in range(*place.indices(self._length))]
        position = place + self._length if place < 0 else place
        if not 0 <= position < self._length:
            raise IndexError(
                f"operation {place} is out of range; there are {self._length} operations"
            )
        error = self.errors.get(position)
        if error is not None:
            raise error
        if self._found is None:  # built on first use: most callers only check for errors
            self._found = {
                position: result
                for positions, results in self._chunks
                for position, result in zip(positions, results, strict=True)
            }
        return self._found[position]


class Bulk:
    """The state of one bulk until all its operations have ended."""

    __slots__ = ("_chunks", "_errors", "_left", "deadline", "listed", "submitted", "ticket")

    def __init__(self, ticket: Ticket, listed: Listed, submitted: int, deadline: int) -> None:
        self.ticket = ticket
        self.listed = listed
        self.submitted = submitted
        self.deadline = deadline
        self._left = len(listed)
        """How many operations have not ended yet."""
        self._chunks: list[tuple[Sequence[int], Collection[Outcome | GetResult]]] = []
        """For each answered part: the places of its operations, and their results."""
        self._errors: dict[int, ClientError] = {}
        """By place."""

    def succeeded(self, places: Sequence[int], results: Outcomes | GetResults) -> Completion | None:
        """Add results. Return the completion if they were the last."""
        self._chunks.append((places, results))
        return self._ended(len(places))

    def failed(self, places: Sequence[int], error: ClientError) -> Completion | None:
        """Add an error for some operations. Return the completion if they were the last."""
        self._errors.update(dict.fromkeys(places, error))
        return self._ended(len(places))

    def _ended(self, count: int) -> Completion | None:
        """Count operations as ended. Return the bulk's completion if they were the last."""
        self._left -= count
        assert self._left >= 0, "an operation ends once"
        if self._left:
            return None
        return Completion(self.ticket, BulkResult(len(self.listed), self._chunks, self._errors))


@final
class BulkPart:
    """Operations of one bulk and one group that wait or travel together."""

    __slots__ = ("bulk", "count", "deadline", "is_expired", "places", "size", "submitted")

    def __init__(self, bulk: Bulk, places: Sequence[int]) -> None:
        self.bulk = bulk
        self.places = places
        self.count = len(places)
        self.size = sum(_pick(bulk.listed.sizes, places))
        self.submitted = bulk.submitted
        self.deadline = bulk.deadline
        self.is_expired = False
        """Whether the operations have failed at their deadline, but still have their positions in a request."""

    @property
    def sizes(self) -> Sequence[int]:
        """Size of each entry in bytes."""
        return _pick(self.bulk.listed.sizes, self.places)

    def entries(self, stamp: tuple[int, int, int]) -> Iterator[bytes]:
        """Yield the entries of writes in pieces, with session and sequence numbers."""
        assert isinstance(self.bulk.listed, Writes)
        return self.bulk.listed.entries(self.places, stamp)

    def queries(self) -> list[list[object]]:
        """Return the queries of gets, in the format of a READ request."""
        assert isinstance(self.bulk.listed, KeyList)
        return self.bulk.listed.queries(self.places)

    def fitting(self, operations: int, room: int) -> int:
        """Return how many of this part's operations, counted from the first, fit into a request.

        The request can take `operations` more operations and `room` more bytes.
        """
        if self.count <= operations and self.size <= room:
            return self.count
        running_sizes = accumulate(self.sizes[:operations])
        return sum(1 for total in running_sizes if total <= room)

    def cut(self, count: int) -> tuple[BulkPart, BulkPart]:
        """Split after `count` operations."""
        return BulkPart(self.bulk, self.places[:count]), BulkPart(self.bulk, self.places[count:])
