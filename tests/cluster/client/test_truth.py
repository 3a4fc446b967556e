"""The result of a write is true only if it took effect. That of a read is always true, as in earlier releases."""

import asyncio
import pickle

import pytest
from msgspec.structs import astuple

from cluster.client.api import AsyncClient
from cluster.client.store import Store
from cluster.client.types import Range
from node.kv.commands import cas
from node.kv.model import Compare, Put, Select, StoreResult, Txn
from tests.support.dlog import WAIT_S, launched

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def client(module_home):
    with launched(module_home, 1) as (cluster, _), cluster.client() as client:
        yield client


@pytest.mark.long(3)
def test_only_the_winner_of_a_compare_and_set_is_true(client):
    assert [x for x in (b"ada", b"bob") if client.cas(b"lock", None, x, WAIT_S)] == [b"ada"]
    assert not client.cas(b"no lock", b"ada", b"bob")
    assert not client.batch([cas(b"lock", b"bob", b"eve")])
    assert client.batch([cas(b"lock", b"ada", b"eve")])
    bulk = client.submit_many([cas(b"lock", None, b""), cas(b"free", None, b"")]).result()
    assert list(map(bool, bulk)) == [False, True]


@pytest.mark.long(1)
def test_a_read_that_finds_nothing_is_true(client):
    assert client.get(b"absent", timeout=WAIT_S)
    assert client.range(Range(b"absent", b"absenz"))
    assert Store(client, WAIT_S).do(Select(b"absent"))


@pytest.mark.long(1, core=True)
def test_the_results_of_an_async_client_have_the_same_truth(client):
    async def results():
        async with AsyncClient(client.endpoints, WAIT_S) as own:
            return [await own.cas(b"async", None, b"") for _ in range(2)]

    assert list(map(bool, asyncio.run(results()))) == [True, False]


@pytest.mark.long(1)
def test_a_transaction_and_each_of_its_steps_have_their_own_truth(client):
    store, absent = Store(client, WAIT_S), [Compare(b"owner", "version", "=", 0)]
    create = Txn(absent, [Put(b"owner", b"me")])
    assert [bool(store.do(create)) for _ in range(2)] == [True, False]
    lost = store.do(Txn(absent, [], [Select(b"owner"), Select(b"x"), Txn(absent), Put(b"y")]))
    assert not lost
    assert list(map(bool, lost.results)) == [True, True, False, True]


@pytest.mark.long(1)
def test_a_false_result_of_the_store_is_otherwise_an_ordinary_one(client):
    result = Store(client, WAIT_S).do(Txn([Compare(b"never", "version", "=", 1)]))
    plain = StoreResult(*astuple(result))
    assert (result == plain, plain == result, result != plain) == (True, True, False)
    assert repr(result) == repr(plain)
    assert not pickle.loads(pickle.dumps(result))
