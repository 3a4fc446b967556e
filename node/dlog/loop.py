"""Runs coroutines that talk to nodes: replies and the time go in, requests come out.

Recovery, repair and reading are dialogues of several steps. As coroutines they can be read from top to
bottom. This is not asyncio: it has no clock, socket or thread. So the turn of a node and the simulator can
drive it, and the same input always has the same result. Times are in ns.
"""

from collections import deque
from collections.abc import Callable, Coroutine, Generator, Iterable, Iterator
from functools import partial
from heapq import heappop, heappush
from itertools import count
from typing import Any, Final, NamedTuple

from node.dlog.messages import Failed, Reply, Request
from node.dlog.refusals import Problem
from node.raft.types import FOREVER
from wal.common.quantities import MS, SECOND

Task = Coroutine[Any, Any, object]
Replies = dict[int, Reply]
"""By node, in the order of their arrival."""

_SILENT: Final = Failed(Problem.SILENT)
LATE_NS: Final = 600 * SECOND
"""The longest time that a batch may travel: 5 MiB at 10 kB/s."""
_POLL_AGAIN_NS: Final = 250 * MS


def growing_timeouts(first: int = 250 * MS) -> Iterator[int]:
    """Yield the timeout of each attempt. It doubles up to 4 s, because a disk or a link may only be slow."""
    timeout = first
    while True:
        yield timeout
        timeout = min(2 * timeout, 4 * SECOND)


def only[R: Reply](kind: type[R], replies: Replies) -> dict[int, R]:
    """Return the replies of one kind."""
    return {node: reply for node, reply in replies.items() if isinstance(reply, kind)}


class Future[T]:
    """A value for which a coroutine can wait."""

    __slots__ = ("_callbacks", "done", "value")
    value: T

    def __init__(self) -> None:
        self.done = False
        self._callbacks: list[Callable[[T], object]] = []

    def set(self, value: T) -> None:
        """Set the value, and run the callbacks. Only the first call counts."""
        if not self.done:
            self.done = True
            self.value = value
            for callback in self._callbacks:
                callback(value)
            self._callbacks.clear()

    def then(self, callback: Callable[[T], object]) -> None:
        """Call `callback` with the value as soon as it is set."""
        if self.done:
            callback(self.value)
        else:
            self._callbacks.append(callback)

    def __await__(self) -> Generator[Future[T], None, T]:
        if not self.done:
            yield self
        return self.value


class Signal:
    """Tells the coroutines in `Loop.until` that their conditions may have changed."""

    def __init__(self) -> None:
        self.waiting: dict[Future[None], Callable[[], object]] = {}
        """For each waiting coroutine: the future that wakes it, and the condition that it waits for."""

    def fire(self) -> None:
        """Wake the waiting coroutines whose condition holds."""
        for future, condition in self.waiting.items():
            if condition():
                future.set(None)


class _Timer(NamedTuple):
    """The timeout of a request or a sleep. Timers are ordered by `check_at`."""

    check_at: int
    number: int
    timeout_at: int
    """The original end of the timeout. `check_at` moves beyond it while the timeout is extended."""
    bytes_ahead: int
    """The bytes that were in flight when the request was sent."""


class Loop:
    """The coroutines of one node or client. An exception in one of them leaves `run`."""

    def __init__(
        self,
        send: Callable[[int, int, Request], None],
        first_number: int = 1,
        is_crossing: Callable[[int], bool] = lambda _: False,
    ) -> None:
        """Create a loop that sends each request by calling `send(node, number, request)`.

        Requests are numbered from `first_number` on. Choose it above the numbers of any earlier process, so that a
        late reply to that process matches no request. `is_crossing(node)` tells whether a message to or from the
        node is still crossing a slow link. While one is, the timeouts of requests to that node are extended.
        """
        self.now = 0
        self.allowance_ns: Callable[[int], int] | None = None
        """On emulated hardware: how much longer a reply may take, with so many bytes under way."""
        self._bytes_asked = 0
        """The payload bytes of the requests that are still in flight, or of their expected replies."""
        self._send = send
        self._is_crossing = is_crossing
        self._numbers = count(first_number)
        self.tasks: dict[Task, object] = {}
        """The running coroutines, each with the owner by which `cancel` selects it."""
        self._ready: deque[Task] = deque()
        """The coroutines that `run` can continue now."""
        self._timers: list[_Timer] = []
        self._pending: dict[int, tuple[int | None, Future[Any]]] = {}
        """By number: the node that was asked (None for a timer), and who waits."""

    def __del__(self) -> None:
        """Close the coroutines, because Python warns about one that never began."""
        self.cancel()

    def __len__(self) -> int:
        return len(self.tasks)

    # ---- for the driver -------------------------------------------------------------------

    @property
    def next_deadline(self) -> int:
        """The time at which `run` next has work: now if a coroutine is ready, or else the earliest pending timer."""
        timers = self._timers
        while timers and timers[0].number not in self._pending:
            heappop(timers)  # its request was answered
        if self._ready:
            return self.now
        return timers[0].check_at if timers else FOREVER

    def run(self, now: int) -> None:
        """Expire the timers that are due, and run all coroutines that can continue."""
        self.now = now
        while self._timers and self._timers[0].check_at <= now:
            self._expire(heappop(self._timers))
        while self._ready:
            task = self._ready.popleft()
            if task not in self.tasks:
                continue  # it was cancelled
            try:
                # Run the coroutine until it awaits a `Future`. It becomes ready again when that future is set.
                awaited = task.send(None)
            except StopIteration:
                del self.tasks[task]
            else:
                awaited.then(partial(self._resume, task))

    def _expire(self, timer: _Timer) -> None:
        """End a sleep, or fail a request with `Problem.SILENT` unless its timeout can be extended."""
        if timer.number not in self._pending:
            return
        node, future = self._pending[timer.number]
        extension_ns = 0 if node is None else self._extension_ns(node, timer)
        if extension_ns:
            heappush(self._timers, timer._replace(check_at=self.now + extension_ns))
        else:
            del self._pending[timer.number]
            future.set(None if node is None else _SILENT)

    def _extension_ns(self, node: int, timer: _Timer) -> int:
        """Return how much longer to wait for a request that has timed out; 0 to give up.

        There are two reasons to wait. The emulated hardware may need more time for the bytes in flight. Or a
        message to or from the node is still crossing a slow link, which counts for at most `LATE_NS`. Each
        extension is short and is then reconsidered, because the hardware may change meanwhile.
        """
        end = timer.timeout_at
        if self.allowance_ns is not None:
            # Allow for the bytes that were in flight when the request was sent, or for those now if they are more.
            end += self.allowance_ns(max(timer.bytes_ahead, self._bytes_asked))
        if self.now < end:
            return min(end - self.now, _POLL_AGAIN_NS)
        if self.now < end + LATE_NS and self._is_crossing(node):
            return _POLL_AGAIN_NS
        return 0

    def _resume(self, task: Task, _: object) -> None:
        self._ready.append(task)

    def receive(self, node: int, number: int, reply: Reply) -> None:
        """Pass a node's reply to the coroutine that waits for it. Drop it if none does."""
        if number not in self._pending:
            return
        asked_node, future = self._pending[number]
        if asked_node == node:
            del self._pending[number]
            future.set(reply)

    def lost(self, node: int) -> None:
        """Stop waiting for a node, because its connection has broken."""
        for number in list(self._pending):
            self.receive(node, number, _SILENT)

    def spawn(self, task: Task, owner: object = None) -> None:
        """Start a coroutine. Coroutines begin in the order of these calls."""
        assert task not in self.tasks, "a coroutine is started once"
        self.tasks[task] = owner
        self._ready.append(task)

    def cancel(self, owner: object = None) -> None:
        """End the coroutines that were spawned with this owner. Without an owner, end all."""
        cancelled = [
            task for task, task_owner in self.tasks.items() if owner is None or task_owner is owner
        ]
        for task in cancelled:
            del self.tasks[task]
            task.close()

    # ---- for coroutines -------------------------------------------------------------------

    @property
    def slack_ns(self) -> int:
        """How much longer a commit or a copy may take now, on emulated hardware."""
        return self.allowance_ns(self._bytes_asked) if self.allowance_ns else 0

    def sleep(self, time: int) -> Future[None]:
        """Return a future that is set after `time`. With 0, the driver does its other work first."""
        return self._expect(None, time)[1]

    def request_turn(self) -> None:
        """Make the driver run another turn at once, without waiting for it."""
        self._expect(None, 0)

    async def until(
        self, condition: Callable[[], object], signal: Signal, timeout: int | None = None
    ) -> bool:
        """Wait until `condition` holds, or for the timeout. Return whether it holds.

        The condition is checked at the start, whenever `signal` fires, and at the timeout.
        """
        end = FOREVER if timeout is None else self.now + timeout
        while not condition():
            if self.now >= end:
                return False
            # `woken` is set by the timeout, or by `signal.fire` once the condition holds.
            number, woken = self._expect(None, None if timeout is None else end - self.now)
            signal.waiting[woken] = condition
            try:
                await woken
            finally:
                del signal.waiting[woken]
                self._pending.pop(number, None)
        return True

    def ask(self, node: int, request: Request, timeout: int, reply_bytes: int = 0) -> Future[Reply]:
        """Send a request once, and return its future reply. After the timeout, that is `Problem.SILENT`.

        On emulated hardware, timeouts grow with the bytes in flight. This request counts as `reply_bytes`, the
        expected size of its reply, or as the size of its payload if `reply_bytes` is 0.
        """
        size = reply_bytes or len(getattr(request, "payload", None) or b"")
        self._bytes_asked += size
        number, future = self._expect(node, timeout)
        if size:
            future.then(partial(self._release_bytes, size))
        self._send(node, number, request)
        return future

    def _release_bytes(self, size: int, _: object) -> None:
        """Stop counting the bytes of a request that has ended."""
        self._bytes_asked -= size

    def ask_all(
        self,
        nodes: Iterable[int],
        request: Request,
        timeout: int,
        enough: Callable[[Replies], object] = lambda _: False,
        *,
        late: Callable[[int, Reply], object] | None = None,
    ) -> Future[Replies]:
        """Send a request to several nodes, and return a future of their replies by node.

        The future is set once `enough(replies)` is true, or every node has answered or timed out. If a node times
        out before that and answers later, its reply is passed to the callback `late`.
        """
        asked = sorted(set(nodes))
        replies = Replies()
        result = Future[Replies]()
        if size := len(getattr(request, "payload", None) or b""):
            self._bytes_asked += size
            result.then(partial(self._release_bytes, size))

        def take(node: int, number: int, reply: Reply) -> None:
            """Collect one node's reply, and set the result once the replies suffice. Ignore replies after that."""
            if not result.done:
                # The node has not answered. Wait again under the same request number, and pass the outcome to
                # `late`.
                if reply is _SILENT and late is not None:
                    self._expect(node, LATE_NS, number)[1].then(partial(late, node))
                replies[node] = reply
                if len(replies) == len(asked) or enough(replies):
                    result.set(replies)

        for node in asked:
            number, future = self._expect(node, timeout)
            self._send(node, number, request)
            future.then(partial(take, node, number))
        if not asked:
            result.set(replies)
        return result

    async def gather[T](self, tasks: Iterable[Coroutine[Any, Any, T]]) -> list[T]:
        """Run coroutines concurrently. When all have ended, return their results or raise the first error."""
        errors: list[Exception] = []

        async def run(task: Coroutine[Any, Any, T], future: Future[Any]) -> None:
            try:
                future.set(await task)
            except Exception as error:  # it belongs to the caller
                errors.append(error)
                future.set(None)

        results = [(task, Future[T]()) for task in tasks]
        for task, future in results:
            self.spawn(run(task, future))
        found = [await future for _, future in results]
        if errors:
            raise errors[0]
        return found

    def _expect(
        self, node: int | None, timeout: int | None, number: int = 0
    ) -> tuple[int, Future[Any]]:
        """Register a wait, and return its number and the future that ends it.

        The wait is for a reply from `node`, or only for the timeout if `node` is None. It gets a new number unless
        the caller passes that of an earlier request.
        """
        number = number or next(self._numbers)
        future: Future[Any] = Future()
        self._pending[number] = node, future
        if timeout is not None:
            end = self.now + timeout
            heappush(self._timers, _Timer(end, number, end, self._bytes_asked))
        return number, future
