"""etcd's model for Python programs, without gRPC. It works with every cluster of one group.

To create a key, and to write under a lock:

    store = Store(cluster.client())
    store.do(Txn([Compare(b"key", "version", "=", 0)], [Put(b"key", b"first")]))
    with store.lock(b"printer") as held:
        store.do(Txn([held.guard], [Put(b"pages", b"7")]))
"""

import contextlib
import math
import secrets
import threading
from collections.abc import Callable, Coroutine, Iterator
from dataclasses import dataclass, field
from typing import Any, SupportsBytes, override

import msgspec
from msgspec.structs import astuple, replace

from cluster.client import reserved
from cluster.client.api import Client
from cluster.client.paging import WAIT_MS, changed, read_all
from cluster.client.types import (
    FOLLOWER,
    LINEARIZABLE,
    ArgumentError,
    ClientError,
    DefiniteError,
    ModelQuery,
    ReadMode,
    check_part,
    prefix_end,
)
from cluster.common.arguments import (
    check_has,
    check_integer,
    check_number,
    check_seconds,
    check_type,
)
from node.kv import commands
from node.kv.model import (
    TO_THE_END,
    Access,
    Compare,
    Delete,
    Grant,
    KeepAlive,
    Put,
    Read,
    ReadEvents,
    ReadSummary,
    RefusedError,
    Revoke,
    Select,
    StoreResult,
    Txn,
    Why,
    Write,
    pack,
    result_of,
    unpack_result,
)
from node.kv.reserved import LEASE_IDS, Scope
from node.wire.client import Status
from wal.common.system.clock import monotonic


def _run_blocking[T](work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine of `paging` without an event loop, and return its result. Its `ask` must block the thread."""
    try:
        work.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise AssertionError("`_ask` blocks the thread, so the coroutine is never suspended")


def _check_fields(request: Any, kind: type[ValueError]) -> None:
    """Find the first field of a request that has a wrong type, and raise an error of class `kind` that names it.

    Each field is encoded, and then decoded as its declared type. That is slow, so it runs only after a request
    failed.
    """
    if not isinstance(request, Write | Read | Compare):
        raise kind(
            "a malformed request: expected Put, Select, Txn or another request type, got"
            f" {request!r:.60}"
        ) from None
    for declared in msgspec.structs.fields(request):
        value = getattr(request, declared.name)
        if isinstance(request, Txn) and isinstance(value, list | tuple):
            for step in value:
                _check_fields(step, kind)
        try:
            msgspec.msgpack.decode(pack(value), type=declared.type)
        except (TypeError, OverflowError, msgspec.ValidationError) as error:
            where = f"{type(request).__name__}.{declared.name}"
            raise kind(f"a malformed request: {where}: {error}") from None


class _FalseResult(StoreResult, frozen=True):
    """A `StoreResult` that is false in a condition, and otherwise equal to the same result of its base class.

    The fields cannot decide that: a failed transaction without steps has the same ones as a put.
    """

    def __bool__(self) -> bool:
        return False

    @override
    def __eq__(self, other: object) -> bool:
        return isinstance(other, StoreResult) and astuple(self) == astuple(other)

    @override
    def __ne__(self, other: object) -> bool:
        return not self == other

    @override
    def __hash__(self) -> int:
        return hash(StoreResult(*astuple(self)))

    @override
    def __repr__(self) -> str:
        return repr(StoreResult(*astuple(self)))


def _false_if_failed(request: Write | Read, result: StoreResult) -> StoreResult:
    """Return `result` in a form that is false in an `if` when the request's condition did not hold.

    This lets callers write `if store.do(Txn(...))`. The results of a transaction's steps are converted in the same
    way.
    """
    match request:
        case Txn():
            steps = request.then if result.succeeded else request.otherwise
            results = list(map(_false_if_failed, steps, result.results, strict=False))
            if results:
                result = replace(result, results=results)
            holds = result.succeeded
        case Access():
            holds = result.succeeded
        case _:
            holds = True
    return result if holds else _FalseResult(*astuple(result))


def with_prefix(prefix: bytes) -> tuple[bytes, bytes]:
    """Return `key` and `end` for all keys that begin with a prefix."""
    return prefix or b"\0", prefix_end(prefix) or TO_THE_END


@dataclass(frozen=True, slots=True)
class Held:
    """A lock that was acquired. It may be lost at any moment, because its lease may end."""

    key: bytes
    token: int
    """The fencing token. Each holder has a higher one, so a resource must refuse a lower one."""

    @property
    def guard(self) -> Compare:
        """A compare that is true only while the lock is still held."""
        return Compare(self.key, "create_revision", "=", self.token)


@dataclass(frozen=True, slots=True)
class Store:
    """etcd's requests, watches, leases and locks on a `Client`. Any thread may use it.

    The fields mean what they mean in the methods of `Client`.
    The methods raise `RefusedError` if the cluster refuses a request, and `ClientError` if it does not answer.
    """

    client: Client
    timeout: float | None = None
    mode: ReadMode | None = None
    node: int | None = None
    scope: Scope = field(default=Scope.NATIVE, kw_only=True)
    """Only raftdeck itself needs another one, for its own keys and leases."""

    def __post_init__(self) -> None:
        """Raise TypeError for a wrong field. Only reads use `mode` and `node`, and check them."""
        check_has("client", self.client, "submit", "the result of cluster.client()")
        if self.timeout is not None:
            check_seconds("timeout", self.timeout)

    def do(self, request: Write | Read) -> StoreResult:
        """Send a request. A retry never applies it twice. Raises ValueError if a field has a wrong type."""
        try:
            return _false_if_failed(request, self._do(request))
        except RefusedError:
            raise
        except (TypeError, ValueError, AttributeError, OverflowError, DefiniteError) as error:
            # A field of a wrong type can cause any of these Python errors, or a node's BAD_REQUEST. If there is such
            # a field, raise an error that names it. Otherwise the original error is raised again.
            if not isinstance(error, DefiniteError) or error.status is Status.BAD_REQUEST:
                kind = ValueError if isinstance(error, ValueError) else ArgumentError
                _check_fields(request, kind)
            raise

    def _do(self, request: Write | Read) -> StoreResult:
        """Send a write as one operation, or a read as one query for each page, and wait for the result.

        A write to raftdeck's own keys or leases is refused, unless the scope or the client allows it.
        """
        if self.scope is Scope.INTERNAL and isinstance(request, Grant) and not request.lease:
            # raftdeck's own leases take their ids from a reserved range.
            request = Grant(request.ttl_s, secrets.choice(LEASE_IDS))
        if not isinstance(request, Select | Read):
            operation = commands.request(request, scope=self.scope)
            if self.scope is Scope.NATIVE and not getattr(self.client, "allows_reserved", False):
                reserved.check_request(request)
            return result_of(self.client.submit(operation, self.timeout).result())
        return _run_blocking(read_all(request, self._ask))

    async def _ask(self, query: Read) -> StoreResult:
        """Send one query and block until its answer. This is a coroutine only because `paging` expects one."""
        answer = self.client.submit(ModelQuery(pack(query)), self.timeout, self.node, self.mode)
        return unpack_result(answer.result())

    def watch(self, key: bytes, end: bytes = b"", revision: int = 0) -> Iterator[StoreResult]:
        """Watch `key`, or the range from `key` to `end`. Return an endless iterator of results with their `events`.

        The events begin at `revision`; 0 means from now. A result has only whole revisions. A result without events
        reports progress: one comes at first, and then one each second. After an error, start a new watch at
        `next_event[0]` of the last result.

        Raises `RefusedError` (COMPACTED) if the history at `revision` is gone. Raises `RefusedError` (FUTURE) if a
        linearizable watch finds the map at a lower revision than before: the cluster was restored from a backup, and
        will use those revisions again for other changes.
        """
        check_part("key", key, bytes | bytearray | memoryview, "bytes")
        check_part("end", end, bytes | bytearray | memoryview, "bytes")
        check_number("revision", revision)
        summary = self.do(ReadSummary())
        if 0 < revision < summary.oldest:
            raise RefusedError(Why.COMPACTED, summary.oldest)
        first_revision = revision if revision > 0 else summary.revision + 1
        return self._follow(key, end, first_revision, summary.revision)

    def _follow(self, key: bytes, end: bytes, revision: int, seen: int) -> Iterator[StoreResult]:
        """Yield the results of a watch from `revision` on, with one long poll for each.

        `seen` is the store's revision in the last answer. Raises `RefusedError` (FUTURE) if the revision goes back,
        because the cluster was then restored from a backup.
        """
        # Reads are linearizable by default, and also in the mode FOLLOWER.
        has_defaults = self.mode is None and self.node is None
        is_linearizable = has_defaults or self.mode in (LINEARIZABLE, FOLLOWER)
        # The node uses this random id to count the watchers of each client.
        reader = secrets.randbits(62)
        wait_ms = 0  # the first result comes at once
        while True:
            # The answer's revision must be at least `reached`. A read that is not linearizable may go to a lagging
            # node, where a lower revision proves nothing, so 0 switches the check off.
            reached = seen if is_linearizable else 0
            query = ReadEvents(
                key, end, revision, reader=reader, watchers=1, wait_ms=wait_ms, reached=reached
            )
            result = self.do(query)
            if result.revision < reached:
                raise RefusedError(Why.FUTURE)
            yield result
            seen = result.revision
            revision, _ = result.next_event
            wait_ms = WAIT_MS

    @contextlib.contextmanager
    def lease(self, ttl_s: int, lost: Callable[[], object] = lambda: None) -> Iterator[int]:
        """Grant a lease and yield its id. A background thread renews it, and it is revoked when the block ends.

        That thread calls `lost` if the lease has ended early, or could not be renewed in time.
        """
        granted = self.do(Grant(ttl_s))
        ending = threading.Event()

        def renew() -> None:
            """Renew the lease after each third of its TTL. The other two thirds are the timeout of the renewal."""
            renewing = Store(self.client, granted.ttl_s * 2 / 3)
            try:
                while not ending.wait(granted.ttl_s / 3):
                    renewing.do(KeepAlive(granted.lease))
            except RefusedError, ClientError:
                if not ending.is_set():
                    lost()

        threading.Thread(target=renew, name="raftdeck-lease", daemon=True).start()
        try:
            yield granted.lease
        finally:
            ending.set()
            with contextlib.suppress(RefusedError, ClientError):  # it also ends by itself
                self.do(Revoke(granted.lease))

    @contextlib.contextmanager
    def lock(self, name: bytes, ttl_s: int = 10, wait_s: float = math.inf) -> Iterator[Held]:
        """Hold a lock, with a lease of its own. See `acquire`."""
        with self.lease(ttl_s) as lease:
            yield self.acquire(name, lease, wait_s)

    def acquire(self, name: bytes, lease: int, wait_s: float = math.inf) -> Held:
        """Wait for the lock `name`, in the same queue as `etcdctl lock`. Raises TimeoutError after `wait_s`.

        Each contender creates a key below `name/` that is bound to its lease, and the oldest key holds the lock. If
        the lease ends during the wait, our key vanishes, and this raises `RefusedError`. etcd 3.4.3 lacked that
        check (jepsen.io/analyses/etcd-3.4.3).
        """
        check_type("name", name, bytes | bytearray | memoryview | SupportsBytes, "bytes")
        check_integer("lease", lease)
        check_seconds("wait_s", wait_s)
        key = b"%s/%x" % (name, lease)
        deadline = monotonic() + wait_s
        _, selected = self.do(Txn(then=[Put(key, lease=lease), Select(key)])).results
        # The revision that created our key is both its place in the queue and the fencing token.
        token = selected.items[0].create_revision
        # Our key and all older ones, which are ahead of it in the queue.
        ahead = Select(*with_prefix(name + b"/"), keys_only=True, created=(0, token))
        linearizable = Store(self.client, self.timeout)  # a stale read could grant the lock twice
        while True:
            found = linearizable.do(ahead)
            queue = [item.key for item in found.items]
            if queue == [key]:
                return Held(key, token)
            if key not in queue:
                raise RefusedError(Why.LEASE_NOT_FOUND)
            left_s = deadline - monotonic()
            if left_s < 0:
                self.do(Delete(key))
                raise TimeoutError(f"another client still holds the lock after {wait_s:g} s")
            # Sleep until the queue changes, but at most for a minute, and then look again.
            wait_ms = math.ceil(1000 * min(left_s, 60))
            _run_blocking(
                changed(ahead.key, ahead.end, found.revision, linearizable._ask, wait_ms=wait_ms)
            )
