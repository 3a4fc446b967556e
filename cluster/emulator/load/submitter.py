"""Turns the due operations of a load into puts and gets, and tells the observer and the load of their ends.

A "bulk" is a group of operations in one call of `put_many` or `get_many`; the other operations are "singles".
The due time of an operation (`due`, in ns) is the moment from which its latency counts.
"""

import random
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from itertools import chain, islice
from typing import TYPE_CHECKING, Any, Protocol, cast

from cluster.emulator.load.plan import OUTSTANDING_MAX, LoadPlan
from cluster.emulator.load.puts import PutSink, Writable, sink_of, tell_listener
from cluster.emulator.load.tally import Ended

if TYPE_CHECKING:
    from cluster.client.api import Client, TaggedPut
    from cluster.client.bulk import BulkResult
    from cluster.client.future import ClientFuture
    from cluster.client.types import ClientError, GetResult
    from cluster.emulator.load.timing import WriteTiming
    from node.kv.outcomes import Outcome


class Observer(Protocol):
    """Is told about every operation. Called on the caller's thread and on the client's. Must not block."""

    def submitted(self, key: bytes, value: bytes | None) -> Any:
        """Called just before a put, or a get (value None), is submitted.

        `answered` gets the returned value.
        """

    def answered(self, operation: Any, answer: Outcome | GetResult | ClientError) -> None:
        """Called when an operation has ended."""


_Tag = tuple[int, Any, int | None]
"""An operation outside a bulk: its bytes, what the observer returned for it, and its due time (None: not timed)."""


class Submitter:
    """Submits a load's operations to the client. One thread at a time calls `submit`; answers come on the client's thread."""

    def __init__(
        self,
        client: Client | PutSink | Writable,
        plan: LoadPlan,
        on_end: Callable[[Ended], None],
        *,
        observer: Observer | None,
        timing: WriteTiming | None,
    ) -> None:
        """`on_end` gets the operations that have ended. `client` must be a `Client` only if the plan has reads or bulks."""
        self._client = cast("Client", client)
        self._sink = sink_of(client)
        self._plan = plan
        self._on_end = on_end
        self._observer = observer
        self._timing = timing
        self._items = plan.workload.rounds()
        self._rng = random.Random(plan.seed)
        self._readable_keys = list(plan.existing)
        self.bulk = plan.fitting_bulk
        """The operations that each due time stands for."""
        self.dues_max = self._sink.puts_max if self.bulk == 1 else 1
        """How many due times one call of `submit` may get."""
        self.submitted = 0
        self.submitted_bytes = 0
        self.reads = 0
        self.is_exhausted = False
        """Whether the workload has no more items."""

    def submit(self, dues: Iterable[int], count: int, bytes_max: int) -> None:
        """Submit `count` gets or `count` puts for each due time in `dues`.

        If `count` is 1, the puts are collected and sent in one call. Collecting stops when they reach `bytes_max`.
        """
        plan = self._plan
        observer = self._observer
        puts: list[TaggedPut] = []
        puts_bytes = 0
        try:
            for due in dues:
                if plan.read_percent and self._draws_read():
                    self._get(count, due)
                    continue
                if count > 1:
                    self._put_bulk(count, due)
                    continue
                key, value = next(self._items)
                if plan.read_percent:
                    self._note_readable([key])
                size = len(key) + len(value)
                operation = None if observer is None else observer.submitted(key, value)
                puts.append((key, value, (size, operation, due)))  # the triple is its `_Tag`
                puts_bytes += size
                if puts_bytes >= bytes_max:
                    break
        finally:  # even if the workload has failed: the observer expects answers to the puts so far
            if puts:
                self._sink.put_each(puts, plan.timeout_s, self._singles_ended)
                self.submitted += len(puts)
                self.submitted_bytes += puts_bytes

    def _draws_read(self) -> bool:
        """Decide at random whether the next operation or bulk reads."""
        return bool(self._readable_keys) and self._rng.randrange(100) < self._plan.read_percent

    def _note_readable(self, keys: Iterable[bytes]) -> None:
        """Remember written keys for later gets to choose from. The list stops growing at `OUTSTANDING_MAX` keys."""
        if len(self._readable_keys) < OUTSTANDING_MAX:
            self._readable_keys += keys

    def _get(self, count: int, due: int) -> None:
        """Submit gets of `count` random keys as a bulk, or a single get if `LoadPlan.reads_apart` is set."""
        plan = self._plan
        if plan.reads_apart:
            # Single gets share requests. Bulks of one would each take a place in the client's window.
            key = self._rng.choice(self._readable_keys)
            operation = None if self._observer is None else self._observer.submitted(key, None)
            future: ClientFuture[Any] = self._client.get_nowait(key, plan.timeout_s, mode=plan.mode)
            # The `_Tag` has no bytes and no due time, because only the observer times this get.
            callback = partial(tell_listener, self._singles_ended, (0, operation, None))
        else:
            keys = self._rng.choices(self._readable_keys, k=count)
            operations = self._announce((key, None) for key in keys)
            future = self._client.get_many_nowait(keys, plan.timeout_s, mode=plan.mode)
            callback = partial(self._bulk_ended, Ended(count), (), operations, due)
        self.submitted += count
        self.reads += count
        future.add_done_callback(callback)

    def _put_bulk(self, count: int, due: int) -> None:
        """Submit the next `count` items of the workload as a bulk."""
        items = list(islice(self._items, count))
        if not items:
            self.is_exhausted = True
            return
        if self._plan.read_percent:
            self._note_readable(item.key for item in items)
        operations = self._announce(items)
        future = self._client.put_many_nowait(items, self._plan.timeout_s)
        size = sum(map(len, chain.from_iterable(items)))
        self.submitted += len(items)
        self.submitted_bytes += size
        ended = Ended(len(items), size)
        future.add_done_callback(partial(self._bulk_ended, ended, items, operations, due))

    def _announce(self, pairs: Iterable[tuple[bytes, bytes | None]]) -> list[Any]:
        """Tell the observer about the operations of a bulk. Return what it returns for them."""
        if self._observer is None:
            return []
        return [self._observer.submitted(key, value) for key, value in pairs]

    def _singles_ended(self, answers: Sequence[tuple[_Tag, Any]]) -> None:
        """Pass the answers of singles to the observer, and report them to `on_end` as one `Ended`. A `PutListener`."""
        observer = self._observer
        timing = self._timing
        now = time.monotonic_ns()
        ended = Ended(len(answers))
        acked_by_due = ended.acked_by_due
        for (size, operation, due), answer in answers:
            if observer is not None:
                observer.answered(operation, answer)
            ended.size += size
            if isinstance(answer, Exception):
                ended.errors.append(answer)
                ended.failed_bytes += size
            elif due is not None:
                acked_by_due[due] = acked_by_due.get(due, 0) + 1
                if timing is not None:
                    timing.ended[answer.revision] = (due, now)
        self._on_end(ended)

    def _bulk_ended(
        self,
        ended: Ended,
        items: Sequence[tuple[bytes, bytes]],
        operations: Sequence[Any],
        due: int,
        future: ClientFuture[BulkResult[Any]],
    ) -> None:
        """Pass the answers of a finished bulk to the observer, add them to `ended`, and report that to `on_end`.

        `items` are the keys and values of puts; empty for gets. `operations` are what the observer returned for them.
        """
        bulk_error = future.exception()
        # The errors by index in the bulk. If the bulk has failed as a whole, every operation has that error.
        errors: Mapping[int, ClientError] = (
            dict.fromkeys(range(ended.count), bulk_error) if bulk_error else future.result().errors
        )
        if self._observer is not None:
            for index, operation in enumerate(operations):
                answer = errors.get(index) or future.result()[index]
                self._observer.answered(operation, answer)
        ended.errors += errors.values()
        if items:  # add up the keys and values of the failed puts
            ended.failed_bytes = sum(len(part) for index in errors for part in items[index])
        if len(errors) < ended.count:
            ended.acked_by_due[due] = ended.count - len(errors)
        self._on_end(ended)
