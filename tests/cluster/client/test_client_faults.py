"""No fault of a caller, or of the client's own thread, leaves anybody waiting."""

import asyncio
import os
import queue
import signal
import sys
import threading
from functools import partial
from typing import Any

import pytest

from cluster.client.api import AsyncClient, Client
from cluster.client.types import ClientError, DefiniteError, Range, WaitInCallbackError
from node.kv import commands
from node.kv.commands import OutcomeCode
from node.limits import KEY_BYTES_MAX
from node.wire.client import ReadRequest
from tests.cluster.fake_cluster import GENEROUS_S, held, is_put

pytestmark = pytest.mark.usefixtures("no_thread_is_left")


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_a_bug_in_the_clients_thread_blocks_no_caller(cluster, monkeypatch):
    client = Client(cluster.endpoints, GENEROUS_S)
    client.put(b"k", b"v")
    monkeypatch.setattr(client._engine._core, "poll", lambda now: 1 / 0)
    with pytest.raises(DefiniteError, match="thread has failed"):
        client.put(b"k", b"v")
    with pytest.raises(DefiniteError, match=r"thread has failed \(ZeroDivisionError.*new Client"):
        client.put(b"k", b"v")
    client.close()


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
@pytest.mark.parametrize("broken", ["submit_writes", "take_completions", "abandon"])
def test_a_core_that_fails_anywhere_blocks_no_caller(cluster, monkeypatch, broken):
    held(cluster)
    client = Client(cluster.endpoints, GENEROUS_S)
    waiting = client.put_nowait(b"k", b"v")
    cluster.wait_for_fate(1, "hold")
    monkeypatch.setattr(client._engine._core, broken, lambda *_: 1 / 0)
    monkeypatch.setattr(client._engine._core, "submit_read", lambda *_: 1 / 0)
    last = client.get_nowait(b"k")
    for future in (waiting, last):
        with pytest.raises(ClientError, match="thread has failed"):
            future.result(GENEROUS_S)
    client.close()


def test_a_callback_that_exits_does_not_end_the_client(client):
    client.put_nowait(b"k", b"v").add_done_callback(lambda _: sys.exit(1))
    assert client.get(b"k").revision >= 0


TEXT: Any = "text"
WRONG = {
    "a text as key": lambda client: client.put("key", b""),
    "a text as value": lambda client: client.put(b"k", "text"),
    "a buffer that may change": lambda client: client.put(b"k", bytearray(b"v")),
    "no key to delete": lambda client: client.delete(None),
    "a number to expect": lambda client: client.cas(b"k", 1, b"v"),
    "no value to set": lambda client: client.cas(b"k", None, None),
    "no key to get": lambda client: client.get(None),
    "a text to get": lambda client: client.get("k"),
    "a key for a range": lambda client: client.range(b"k"),
    "a text as bound": lambda client: client.range(Range(TEXT)),
    "a text as limit": lambda client: client.range(Range(limit=TEXT)),
    "a pair in a batch": lambda client: client.batch([(b"k", b"v")]),
    "a bad pair among good ones": lambda client: client.put_many([(b"k", b"v"), (b"l", "text")]),
    "three in a pair": lambda client: client.put_many([(b"k", b"v", b"w")]),
    "a pair among operations": lambda client: client.submit_many([commands.put(b"k", b""), 1]),
    "a text as timeout": lambda client: client.put(b"k", b"v", "5"),
}


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("call", WRONG.values(), ids=WRONG.keys())
def test_a_wrong_type_is_a_type_error_at_once_and_nothing_is_submitted(cluster, call):
    with Client(cluster.endpoints, GENEROUS_S) as client:
        with pytest.raises(TypeError):
            call(client)
        assert client.get(b"k").item is None

    async def on_a_loop():
        async with AsyncClient(cluster.endpoints, GENEROUS_S) as client:
            with pytest.raises(TypeError):
                await call(client)
            assert (await client.get(b"k")).item is None

    asyncio.run(on_a_loop())


def test_a_callback_that_waits_for_an_operation_is_told_at_once(cluster):
    def fate(_, request):  # no read may end before the callback begins to wait for it
        return (
            "drop" if isinstance(request, ReadRequest) else "hold" if is_put(request) else "serve"
        )

    cluster.fate = fate
    with Client(cluster.endpoints, GENEROUS_S) as client, Client(cluster.endpoints) as other:
        told: queue.SimpleQueue[BaseException] = queue.SimpleQueue()

        def wait(waits, _):
            try:
                waits.get(b"k", 1)
            except BaseException as error:
                told.put(error)

        first = client.put_nowait(b"k", b"v")
        for waits in (client, other):
            first.add_done_callback(partial(wait, waits))
        cluster.wait_for_fate(1, "hold")
        cluster.released.set()
        for _ in range(2):
            error = told.get(timeout=GENEROUS_S)
            assert isinstance(error, WaitInCallbackError)
            assert "get_nowait" in str(error)
        assert client.put(b"k", b"v").code == OutcomeCode.OK


def test_clients_may_be_closed_by_each_others_callbacks(cluster, caplog):
    held(cluster)
    clients = [Client(cluster.endpoints, GENEROUS_S) for _ in range(2)]
    both = threading.Barrier(2)

    def close_all(_):
        both.wait(GENEROUS_S)
        for client in clients:
            client.close()

    futures = [client.put_nowait(b"k", b"v") for client in clients]
    for future in futures:
        future.add_done_callback(close_all)
    cluster.released.set()
    for client in clients:
        client._engine._thread.join(GENEROUS_S)
        assert not client._engine._thread.is_alive()
    assert caplog.records == []


@pytest.mark.parametrize("seconds", [float("nan"), float("inf"), 1e30])
def test_a_timeout_that_is_no_time_is_refused(client, seconds):
    with pytest.raises(ValueError, match="timeout"):
        client.get(b"k", seconds)


def test_a_limit_of_any_size_is_understood(client):
    client.put(b"k", b"v")
    assert len(client.range(Range(limit=1 << 80)).items) == 1


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_a_forked_child_is_told_at_once_and_the_parent_goes_on(cluster, client):
    held(cluster)
    waiting = client.put_nowait(b"k", b"v")
    cluster.wait_for_fate(1, "hold")
    child = os.fork()
    if not child:
        code = 1
        try:
            signal.alarm(30)  # ends a child that waits for ever
            for call in (
                waiting.result,
                lambda: client.put(b"k", b"v"),
                lambda: client.get(b"k"),
            ):
                with pytest.raises(ClientError, match="forked"):
                    call()
            client.close()
            code = 0
        finally:
            os._exit(code)
    _, status = os.waitpid(child, 0)
    assert os.waitstatus_to_exitcode(status) == 0
    cluster.released.set()
    assert waiting.result().code == OutcomeCode.OK


def test_a_scan_goes_on_behind_the_longest_keys(client):
    """A page ends at 1 MiB; the first key behind one of the longest is no longer than it."""
    keys = [bytes([first]) * KEY_BYTES_MAX for first in (1, 2, 254, 255)]
    client.put_many([(key, bytes(600 << 10)) for key in keys])
    assert [item.key for item in client.scan(Range())] == keys
    assert [item.key for item in client.scan(Range(limit=3))] == keys[:3]
    assert [item.key for item in client.scan(Range(end=keys[2]))] == keys[:2]
