"""Five classic mistakes of etcd's clients. Run them with: pytest test_etcd_mistakes.py.

Each test runs twice. The careless program fails on purpose, and the mended one passes. `mended` marks the difference.
"""

import asyncio
import functools
import logging
import secrets

import aetcd  # type: ignore[import-untyped]
import pytest

pytestmark = pytest.mark.parametrize("mended", [False, True], ids=["careless", "mended"])
log = logging.getLogger(__name__)


@pytest.fixture
def cluster(raftdeck):
    """Start three members that fail as etcd does."""
    with raftdeck.etcd(3) as cluster:
        yield cluster


def connect(cluster, node=1, **login):
    """Return a client of one member."""
    host, port = cluster.etcd_endpoints()[node].split(":")
    return aetcd.Client(host, int(port), timeout=30, **login)


def in_loop(test):
    """Run an async test without a plugin such as pytest-asyncio."""
    return functools.wraps(test)(lambda **fixtures: asyncio.run(test(**fixtures)))


@in_loop
async def test_no_retry(cluster, mended):
    """A write fails when the leader dies, even if the client's own member is healthy."""

    async def save(etcd):
        for _ in range(5 if mended else 1):
            try:
                return await etcd.put(b"status", b"open")
            except aetcd.ClientError as error:
                log.warning("not saved: %s", error)
        return None

    leader = cluster.wait_ready().leader()
    async with connect(cluster, node=leader % 3 + 1) as etcd:
        await save(etcd)
        kill = asyncio.create_task(asyncio.to_thread(cluster.node.kill, leader))
        saves = []
        while not kill.done():  # a write that has reached a follower survives, so begin many
            await asyncio.sleep(0.05)
            saves.append(asyncio.create_task(save(etcd)))
        await kill
        assert all(await asyncio.gather(*saves)), "a write was dropped"


@in_loop
async def test_timeout_taken_for_not_written(cluster, mended):
    """A write that has timed out may be applied, so a retry must recognise it."""

    async def deposit(etcd, amount, receipt):
        txn = etcd.transactions
        for _ in range(5):
            old = await etcd.get(b"balance")
            guards = [txn.mod(b"balance") == old.mod_revision]
            if mended and await etcd.get(receipt):
                return
            writes = [txn.put(b"balance", b"%d" % (int(old.value) + amount)), txn.put(receipt, b"")]
            try:
                succeeded, _ = await etcd.transaction(guards, writes, [])
            except aetcd.ConnectionFailedError:  # etcdserver: request timed out
                continue
            if succeeded:
                return
        raise TimeoutError("the outcome of the deposit is unknown")

    async with connect(cluster) as etcd:
        await etcd.put(b"balance", b"0")
        cluster.client.fail_after("all", "Txn", key="balance", error="ErrTimeout")
        await deposit(etcd, 10, b"receipts/1")
        assert (await etcd.get(b"balance")).value == b"10", "the deposit was booked twice"


@in_loop
async def test_watch_skips_a_compaction(cluster, mended):
    """The events before a compaction are gone, so a cache must read the keys again."""

    async def menus(etcd, revision):
        menu: set[bytes] = set()
        while True:
            try:
                async for event in await etcd.watch_prefix(b"menu/", start_revision=revision):
                    (menu.add if event.kind == aetcd.EventKind.PUT else menu.discard)(event.kv.key)
                    yield menu
            except aetcd.RevisionCompactedError as error:
                revision = error.compacted_revision
                if mended:
                    found = await etcd.get_prefix(b"menu/")
                    menu, revision = {item.key for item in found}, found.header.revision + 1
                    yield menu

    async with connect(cluster) as etcd, asyncio.timeout(60):
        first = await etcd.put(b"menu/pizza", b"")
        cache = menus(etcd, first.header.revision)
        await anext(cache)
        cluster.client.compact("all", seconds=60)  # the watch falls behind
        await etcd.delete(b"menu/pizza")
        cluster.client.heal()  # the fault ends with the compaction
        await etcd.put(b"menu/soup", b"")
        assert await anext(cache) == {b"menu/soup"}, "the cache has missed a delete"


@in_loop
async def test_lock_outlives_its_lease(cluster, mended):
    """A holder is not told that its lease has expired, so each write must check the lock."""

    async def publish(etcd, lock, text):
        txn = etcd.transactions
        guards = [txn.create(lock.key) == lock.revision] if mended else []
        await etcd.transaction(guards, [txn.put(b"report", text)], [])

    async with connect(cluster) as etcd, etcd.lock(b"lock", ttl=60) as first:
        cluster.client.expire_lease("all", key="lock")  # as after a long pause of the holder
        async with etcd.lock(b"lock", ttl=60) as second:
            await publish(etcd, second, b"new")
            await publish(etcd, first, b"old")
        assert (await etcd.get(b"report")).value == b"new", "a former holder has written"


@in_loop
async def test_expired_token(cluster, mended):
    """A token expires after five idle minutes, and no retry with that token succeeds."""

    async def save(etcd):
        for _ in range(5):
            try:
                return await etcd.put(b"status", b"open")
            except aetcd.exceptions.UnauthenticatedError as error:
                log.warning("not saved: %s", error)
                if mended:
                    await etcd.close()  # the next call logs in again
        return None

    password = secrets.token_hex(8)
    async with connect(cluster) as admin:
        rpc, auth = aetcd.rpc, aetcd.rpc.AuthStub(admin.channel)
        await auth.UserAdd(rpc.AuthUserAddRequest(name="root", password=password))
        await auth.UserGrantRole(rpc.AuthUserGrantRoleRequest(user="root", role="root"))
        await auth.AuthEnable(rpc.AuthEnableRequest())
    async with connect(cluster, username="root", password=password) as etcd:
        assert await save(etcd)
        cluster.client.expire_token("all")
        assert await save(etcd), "the client is locked out"
