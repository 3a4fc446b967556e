"""etcd's Lock and Election services.

As in etcd, they are clients of KV, Lease and Watch on the same member. A contender owns the key NAME/LEASE, with
its lease in hexadecimal, and the oldest key below NAME/ wins. So they share their queues with `etcdctl lock`, Go's
package `concurrency` and `Store.lock`. A contender watches only the key that is directly ahead of it.
"""

import asyncio
import contextlib
from typing import Any, Final

from grpc import StatusCode

from cluster.services.etcd.calls import Send
from cluster.services.etcd.loopback import Loopback
from cluster.services.etcd.messages import CallError, Fields
from cluster.services.etcd.protos import ELECTION, LOCK, message_class

DEFAULT_TTL_S: Final = 60
"""A contender without a lease gets one of this length, which nobody renews."""
_LeaderResponse: Final = message_class(ELECTION, "LeaderResponse")


class Contests:
    """The handlers of v3lockpb.Lock and v3electionpb.Election."""

    def __init__(self, own: Loopback) -> None:
        self._own = own

    async def Lock(self, request: Any) -> Any:
        """Wait until the lease holds the lock."""
        entry = await self._enqueue(request.name, request.lease, b"")
        await self._await_turn(request.name, entry)
        found = await self._call("Range", key=entry.key)
        if not found.kvs or found.kvs[0].create_revision != entry.create_revision:
            raise _failure("mutex: session is expired")
        return message_class(LOCK, "LockResponse")(header=found.header, key=entry.key)

    async def Unlock(self, request: Any) -> Any:
        """Remove the key that `Lock` returned."""
        deleted = await self._call("DeleteRange", key=request.key)
        return message_class(LOCK, "UnlockResponse")(header=deleted.header)

    async def Campaign(self, request: Any) -> Any:
        """Wait until no older candidate is left. Like etcd, do not check that the lease has lasted so long."""
        entry = await self._enqueue(request.name, request.lease, request.value)
        if entry.value != request.value:
            await self._proclaim(entry.key, entry.create_revision, entry.lease, request.value)
        header = await self._await_turn(request.name, entry)
        leader = {"name": request.name, "key": entry.key, "rev": entry.create_revision}
        response = message_class(ELECTION, "CampaignResponse")
        return response(header=header, leader={**leader, "lease": entry.lease})

    async def Proclaim(self, request: Any) -> Any:
        """Change the leader's value."""
        leader = _leader_of(request)
        header = await self._proclaim(leader.key, leader.rev, leader.lease, request.value)
        return message_class(ELECTION, "ProclaimResponse")(header=header)

    async def Resign(self, request: Any) -> Any:
        """Give the leadership up. It is no error if it has ended already."""
        leader = _leader_of(request)
        done = await self._dequeue(leader.key, leader.rev)
        return message_class(ELECTION, "ResignResponse")(header=done.header)

    async def Leader(self, request: Any) -> Any:
        """Return the leader's key and value."""
        found = await self._first(request.name, "ASCEND")
        if not found.kvs:
            raise _failure("election: no leader")
        return _LeaderResponse(header=found.header, kv=found.kvs[0])

    async def Observe(self, request: Any, send: Send) -> None:
        """Send the leader's value now, and whenever the leader or its value changes."""
        told = None

        async def tell(header: Any, kv: Any) -> None:
            nonlocal told
            if kv != told:  # after a watch has ended, the leader may still be the same
                told = kv
                await send(_LeaderResponse(header=header, kv=kv))

        while True:
            found = await self._first(request.name, "ASCEND")
            leader = found.kvs[0].key if found.kvs else None
            if leader:
                await tell(found.header, found.kvs[0])
            keys = {"key": leader} if leader else _below(request.name)
            async with self._own.watch(**keys, start_revision=found.header.revision + 1) as events:
                async for header, event in events:
                    leader = leader or event.kv.key
                    if event.kv.key != leader:
                        continue
                    if event.type == event.DELETE:
                        break
                    await tell(header, event.kv)

    async def _enqueue(self, name: bytes, lease: int, value: bytes) -> Any:
        """Create the contender's key unless it exists, and return its KeyValue."""
        lease = lease or (await self._call("LeaseGrant", TTL=DEFAULT_TTL_S)).ID
        key = b"%s/%x" % (name, lease)
        get = {"request_range": {"key": key}}
        put = {"request_put": {"key": key, "value": value, "lease": lease}}
        is_new = _created_at(key, 0)
        done = await self._call("Txn", compare=[is_new], success=[put, get], failure=[get])
        return done.responses[-1].response_range.kvs[0]

    async def _dequeue(self, key: bytes, revision: int) -> Any:
        delete = {"request_delete_range": {"key": key}}
        return await self._call("Txn", compare=[_created_at(key, revision)], success=[delete])

    async def _await_turn(self, name: bytes, entry: Any) -> Any:
        """Wait until all older keys are gone, and return a header. A contender that gives up leaves the queue."""
        try:
            while (ahead := await self._first(name, "DESCEND", entry.create_revision - 1)).kvs:
                key, since = ahead.kvs[0].key, ahead.header.revision + 1
                async with self._own.watch(
                    key=key, start_revision=since, filters=["NOPUT"]
                ) as gone:
                    await anext(gone, None)
        except asyncio.CancelledError, CallError:
            with contextlib.suppress(CallError):  # then the key ends with its lease
                await self._dequeue(entry.key, entry.create_revision)
            raise
        return ahead.header

    async def _first(self, name: bytes, order: str, newest: int = 0) -> Any:
        """Read the oldest key of a queue, or with "DESCEND" the last that was created up to `newest`."""
        by_age = {"sort_target": "CREATE", "sort_order": order, "max_create_revision": newest}
        return await self._call("Range", **_below(name), **by_age, limit=1)

    async def _proclaim(self, key: bytes, revision: int, lease: int, value: bytes) -> Any:
        put = {"request_put": {"key": key, "value": value, "lease": lease}}
        done = await self._call("Txn", compare=[_created_at(key, revision)], success=[put])
        if not done.succeeded:
            raise _failure("election: not leader")
        return done.header

    async def _call(self, method: str, **fields: object) -> Any:
        try:
            return await self._own.call(method, **fields)
        except CallError as error:
            if error.code is StatusCode.DEADLINE_EXCEEDED:  # gRPC itself gives this code
                raise
            raise _failure(error.details) from None


def _failure(text: str) -> CallError:
    """Whatever goes wrong in these services, etcd's code is UNKNOWN, and only the text tells more."""
    return CallError(StatusCode.UNKNOWN, text, prefix="")


def _below(name: bytes) -> Fields:
    return {"key": name + b"/", "range_end": name + b"0"}  # "0" follows "/"


def _created_at(key: bytes, revision: int) -> Fields:
    return {"key": key, "target": "CREATE", "result": "EQUAL", "create_revision": revision}


def _leader_of(request: Any) -> Any:
    if not request.HasField("leader"):
        raise _failure('"leader" field must be provided')
    return request.leader
