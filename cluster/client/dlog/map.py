"""The replicated map for the coroutines of `node.dlog.loop`. A `Session` or the simulator does the I/O."""

from collections.abc import Callable, Sequence
from typing import Any, override

import msgspec

from cluster.client.dlog.errors import LogError
from cluster.client.paging import ALL, WAIT_MS, changed, read_all
from cluster.client.store import with_prefix
from cluster.client.types import ClientError, DefiniteError, Get, ModelQuery, Range
from node.dlog.loop import Future, Loop
from node.formats import NewerFormatError, check_json_format
from node.kv import commands
from node.kv.commands import Operation, OutcomeCode
from node.kv.model import (
    OPERATIONS_MAX,
    Compare,
    KeyValue,
    Read,
    ReadSummary,
    RefusedError,
    Select,
    Step,
    StoreResult,
    Txn,
    Why,
    pack,
    result_of,
    unpack_result,
)
from node.kv.reserved import Scope

Subject = Operation | Get | Range | ModelQuery


def decoded[T](item: KeyValue, kind: type[T], *, newest: int = 1) -> T:
    """Decode the JSON value of `item` as `kind`.

    Raises `LogError` if the value is malformed, which can happen because any client can write any key. Also raises
    it if the value's `format` version is above `newest`.
    """
    key = item.key.decode(errors="replace")
    try:
        check_json_format(f"the key {key}", item.value, newest)
        return msgspec.json.decode(item.value, type=kind)
    except NewerFormatError as error:
        raise LogError(str(error)) from None
    except (msgspec.DecodeError, RecursionError) as error:
        raise LogError(f"the key {key} was overwritten ({error}); restore its value") from None


class Map:
    """The cluster's key-value store, with coroutines as methods. All are linearizable, and raise `ClientError`."""

    def __init__(
        self, loop: Loop, submit: Callable[[Subject], Future[Any]], wall_ms: Callable[[], int]
    ) -> None:
        """`submit` starts an operation, and its future gets the result or a `ClientError`.

        `wall_ms` returns the Unix time.
        """
        self.loop = loop
        self.wall_ms = wall_ms
        self._submit = submit

    def ahead(self, by_ms: int) -> Map:
        """Return the same map, for a client whose clock is wrong."""
        return Map(self.loop, self._submit, lambda: self.wall_ms() + by_ms)

    def fenced(self, guard: Compare, refusal: Callable[[], ClientError]) -> Map:
        """Return the same map, whose `change` raises `refusal()` and does nothing unless `guard` holds."""
        return _FencedMap(self, guard, refusal)

    async def do(self, subject: Subject) -> Any:
        """Return the result of any operation or query."""
        result = await self._submit(subject)
        if isinstance(result, ClientError):
            raise result
        return result

    async def get(self, key: bytes) -> KeyValue | None:
        """Read a key."""
        item: KeyValue | None = (await self.do(Get(key))).item
        return item

    async def below(self, prefix: bytes) -> dict[bytes, KeyValue]:
        """Return the items whose keys begin with a prefix, by the rest of their keys.

        All pages are read at one revision. It needs a client of one group.
        """
        return {item.key[len(prefix) :]: item for item in await self.between(*with_prefix(prefix))}

    async def between(self, key: bytes, end: bytes) -> Sequence[KeyValue]:
        """Return the items from `key` up to but not including `end`, all read at one revision.

        If that revision is compacted between two pages, start again. The client must be one for a single Raft group.
        """
        try:
            return (await read_all(Select(key, end), self._ask)).items
        except RefusedError as error:
            if error.why is not Why.COMPACTED:
                raise DefiniteError(f"the replicated map refuses the read: {error}") from None
        return await self.between(key, end)  # its revision was compacted between two pages

    async def revision(self) -> int:
        """Return the revision of the map. It needs a client of one group."""
        return (await self._ask(ReadSummary())).revision

    async def changed(
        self, key: bytes, end: bytes, revision: int, *, wait_ms: int = ALL, step_ms: int = WAIT_MS
    ) -> bool:
        """See `cluster.client.paging.changed`. It needs a client of one group."""
        return await changed(key, end, revision, self._ask, wait_ms=wait_ms, step_ms=step_ms)

    async def _ask(self, query: Read) -> StoreResult:
        return unpack_result(await self.do(ModelQuery(pack(query))))

    async def swap(self, key: bytes, old: KeyValue | None, value: bytes) -> bool:
        """Set a key if it still has the value that was read."""
        outcome = await self.do(commands.cas(key, None if old is None else old.value, value))
        return bool(outcome.code == OutcomeCode.OK)

    async def change(self, compares: Sequence[Compare], steps: Sequence[Step]) -> int:
        """Apply up to 1,024 steps atomically if all `compares` hold.

        Return the new revision, or 0 if one does not hold. The client must be one for a single Raft group.
        """
        # A transaction has at most `OPERATIONS_MAX` steps, so nest the steps in inner transactions.
        parts = [
            Txn(then=steps[start : start + OPERATIONS_MAX])
            for start in range(0, len(steps), OPERATIONS_MAX)
        ]
        try:
            result = result_of(
                await self.do(commands.request(Txn(compares, parts), scope=Scope.INTERNAL))
            )
        except RefusedError as error:
            raise DefiniteError(f"the replicated map refuses the change: {error}") from None
        return result.revision if result.succeeded else 0


class _FencedMap(Map):
    """A map whose `change` takes effect only while `guard` holds (see `Map.fenced`)."""

    def __init__(self, inner: Map, guard: Compare, refusal: Callable[[], ClientError]) -> None:
        """Wrap `inner`. `refusal` builds the error that `change` raises if `guard` does not hold."""
        super().__init__(inner.loop, inner._submit, inner.wall_ms)
        self._inner = inner
        self._guard = guard
        self._refusal = refusal

    @override
    async def change(self, compares: Sequence[Compare], steps: Sequence[Step]) -> int:
        """As `Map.change`, but raise `refusal()` if the guard does not hold.

        After a failure, a second transaction tests the guard alone, to tell it apart from a failure of `compares`.
        """
        revision = await self._inner.change([self._guard, *compares], steps)
        if not revision and not await self._inner.change([self._guard], []):
            raise self._refusal()
        return revision
