"""Five classic mistakes of etcd's clients. Run them with: pytest test_etcd_mistakes.py.

No test names a fault: `explore` finds it. The careless program fails on purpose, and the mended one passes. `mended`
marks the difference.
"""

import asyncio
import functools
import secrets

import aetcd  # type: ignore[import-untyped]
import pytest

pytestmark = pytest.mark.parametrize("mended", [False, True], ids=["careless", "mended"])


@pytest.fixture
def cluster(raftdeck):
    """Start three members that fail as etcd does."""
    with raftdeck.etcd(3) as cluster:
        yield cluster


def connect(cluster, **login):
    """Return a client of one member. `explore` waits for its timeout, so that is short."""
    host, port = cluster.etcd_endpoints()[1].split(":")
    return aetcd.Client(host, int(port), timeout=5, **login)


def in_loop(test):
    """Run an async test without a plugin such as pytest-asyncio."""
    return functools.wraps(test)(lambda **fixtures: asyncio.run(test(**fixtures)))


async def retried(work, attempts=150):
    """Repeat a call that fails, for longer than a failover takes."""
    for _ in range(attempts - 1):
        try:
            return await work()
        except aetcd.ClientError:
            await asyncio.sleep(0.1)
    return await work()


@in_loop
async def test_no_retry(cluster, mended):
    """Any request can fail, even if the client's own member is healthy."""

    async def save(etcd):
        await retried(lambda: etcd.put(b"status", b"open"), attempts=150 if mended else 1)

    async with connect(cluster) as etcd:
        with cluster.explore():
            await save(etcd)
        assert (await etcd.get(b"status")).value == b"open"


@in_loop
async def test_timeout_taken_for_not_written(cluster, mended):
    """A write that has timed out may be applied, so a retry must recognise it."""

    async def deposit(etcd, amount, receipt):
        old = await etcd.get(b"balance")
        if mended and await etcd.get(receipt):
            return
        txn = etcd.transactions
        writes = [txn.put(b"balance", b"%d" % (int(old.value) + amount)), txn.put(receipt, b"")]
        await etcd.transaction([txn.mod(b"balance") == old.mod_revision], writes, [])

    async with connect(cluster) as etcd:
        await etcd.put(b"balance", b"0")
        with cluster.explore():
            await retried(lambda: deposit(etcd, 10, b"receipts/1"))
        assert (await etcd.get(b"balance")).value == b"10", "the deposit was booked twice"


@in_loop
async def test_watch_skips_a_compaction(cluster, mended):
    """The events before a compaction are gone, so a cache must read the keys again."""

    async def follow(etcd, menu, revision):
        while b"menu/soup" not in menu:
            try:
                async for event in await etcd.watch_prefix(b"menu/", start_revision=revision):
                    (menu.add if event.kind == aetcd.EventKind.PUT else menu.discard)(event.kv.key)
                    revision = event.kv.mod_revision + 1
                    if b"menu/soup" in menu:
                        return menu
            except aetcd.RevisionCompactedError as error:
                revision = error.compacted_revision
                if mended:
                    found = await etcd.get_prefix(b"menu/")
                    menu, revision = {item.key for item in found}, found.header.revision + 1
        return menu

    async with connect(cluster) as etcd, connect(cluster) as cache:
        revision = (await etcd.put(b"menu/pizza", b"")).header.revision
        menu = asyncio.create_task(retried(lambda: follow(cache, {b"menu/pizza"}, revision)))
        with cluster.explore():
            await asyncio.sleep(0.2)  # the cache begins to watch
            await retried(lambda: etcd.delete(b"menu/pizza"))
        await etcd.put(b"menu/soup", b"")
        assert await menu == {b"menu/soup"}, "the cache has missed a delete"


@in_loop
async def test_lock_outlives_its_lease(cluster, mended):
    """A holder is not told that its lease has expired, so each write must check the lock."""

    async def sign(name):
        async with connect(cluster) as etcd, etcd.lock(b"lock", ttl=2) as lock:
            names = {*(await etcd.get(b"guests")).value.split(), name}
            txn = etcd.transactions
            guards = [txn.create(lock.key) == lock.revision] if mended else []
            if not (await etcd.transaction(guards, [txn.put(b"guests", b" ".join(names))], []))[0]:
                raise aetcd.ClientError("the lock was lost")

    async with connect(cluster) as etcd:
        await etcd.put(b"guests", b"")
    with cluster.explore():
        await asyncio.gather(retried(lambda: sign(b"a")), retried(lambda: sign(b"b")))
    async with connect(cluster) as etcd:
        assert len((await etcd.get(b"guests")).value.split()) == 2, "a former holder has written"


@in_loop
async def test_expired_token(cluster, mended):
    """A token expires after five idle minutes, and no retry with that token succeeds."""

    async def save(etcd):
        try:
            await etcd.put(b"status", b"open")
        except aetcd.exceptions.UnauthenticatedError:
            if mended:
                await etcd.close()  # the next call logs in again
            raise

    password = secrets.token_hex(8)
    async with connect(cluster) as admin:
        rpc, auth = aetcd.rpc, aetcd.rpc.AuthStub(admin.channel)
        await auth.UserAdd(rpc.AuthUserAddRequest(name="root", password=password))
        await auth.UserGrantRole(rpc.AuthUserGrantRoleRequest(user="root", role="root"))
        await auth.AuthEnable(rpc.AuthEnableRequest())
    async with connect(cluster, username="root", password=password) as etcd:
        with cluster.explore():
            await retried(lambda: save(etcd))
