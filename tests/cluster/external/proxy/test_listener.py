"""The listener of a port, with an echo server behind it."""

import asyncio
import contextlib
import errno
import os
import time

import pytest

from cluster.external.proxy.client_rules import ClientRule, Tally
from cluster.external.proxy.faults import PortFaults
from cluster.external.proxy.guard import Guard
from cluster.external.proxy.listener import QUEUED_BYTES_MAX, Listener


def streams(handler):
    """Return a protocol factory that runs a handler, as `asyncio.start_server` does."""
    return lambda: asyncio.StreamReaderProtocol(asyncio.StreamReader(1 << 20), handler)


class Rig:
    def __init__(self, run_dir):
        self.run_dir, self.faults, self.got = run_dir, PortFaults(run_dir, 1), bytearray()
        self.listener = Listener(self.faults, Guard(run_dir, "owner"), streams(self.echo))
        self.writers = []

    async def echo(self, reader, writer):
        self.server_writer = writer
        with contextlib.suppress(ConnectionError), contextlib.closing(writer):
            while piece := await reader.read(1 << 16):
                self.got += piece
                writer.write(piece)
                await writer.drain()

    async def connect(self):
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
        self.writers.append(writer)
        return reader, writer

    async def warm(self):
        reader, writer = await self.connect()
        writer.write(b"!")
        assert await reader.read(1) == b"!"
        self.got.clear()
        return reader, writer

    def begin(self, effect, **fields):
        self.tally = Tally(self.run_dir, 1)
        self.tally.create()
        self.faults.replace([ClientRule(fault=1, effect=effect, nodes=(1,), **fields)])


def with_listener(story):
    def test(tmp_path):
        async def run():
            errors = []
            asyncio.get_running_loop().set_exception_handler(lambda _, what: errors.append(what))
            rig = Rig(tmp_path)
            rig.port = await rig.listener.open(0)
            try:
                await asyncio.wait_for(story(rig), 30)
            finally:
                rig.listener.close()
                for writer in rig.writers:
                    writer.transport.abort()
                await until(lambda: len(asyncio.all_tasks()) == 1)
            assert not errors

        asyncio.run(run())

    return test


async def until(condition):
    while not condition():
        await asyncio.sleep(0.002)


@with_listener
async def test_a_cut_resets_old_and_new_connections_until_it_ends(rig):
    reader, _ = await rig.warm()
    rig.begin("cut")
    with pytest.raises(ConnectionResetError):
        await reader.read(1)
    with pytest.raises(ConnectionError):
        await rig.warm()
    assert rig.tally.read() == 2
    rig.faults.replace([])
    await rig.warm()


@with_listener
async def test_a_reset_breaks_only_the_open_connections(rig):
    reader, _ = await rig.warm()
    Tally(rig.run_dir, 7).create()
    rule = ClientRule(fault=7, effect="reset", nodes=(1,))
    rig.faults.replace([rule])
    with pytest.raises(ConnectionResetError):
        await reader.read(1)
    await rig.warm()
    rig.faults.replace([rule])
    assert Tally(rig.run_dir, 7).read() == 1


async def breaks_without_proof(rig, effect):
    reader, writer = await rig.warm()
    writer.write(b"late")
    writer.write_eof()
    rig.begin(effect)
    assert rig.tally.read() == 0
    with contextlib.suppress(ConnectionResetError):
        assert await reader.read() == b""


@with_listener
async def test_a_reset_does_not_count_a_client_that_has_hung_up(rig):
    await breaks_without_proof(rig, "reset")


@with_listener
async def test_a_cut_does_not_count_a_client_that_has_hung_up(rig):
    await breaks_without_proof(rig, "cut")


@with_listener
async def test_a_hang_holds_a_bounded_amount_and_loses_nothing(rig):
    (reader, writer), _idle = await rig.warm(), await rig.warm()
    rig.begin("hang")
    sent = os.urandom(8 * QUEUED_BYTES_MAX)
    writer.write(sent)
    writer.write_eof()
    await until(lambda: any(one.inbound.stops_sender for one in rig.listener.connections))
    for _ in range(50):
        await asyncio.sleep(0)
    assert sum(one.inbound.size for one in rig.listener.connections) < 2 * QUEUED_BYTES_MAX
    assert not rig.got
    assert rig.tally.read() == 1, "the idle connection has felt nothing"
    rig.faults.replace([])
    assert await reader.read() == sent


@with_listener
async def test_a_hang_stops_the_server_and_its_later_bytes_overtake_nothing(rig):
    reader, _ = await rig.warm()
    server, piece = rig.server_writer, bytes(QUEUED_BYTES_MAX)
    rig.begin("hang")
    for _ in range(16):  # more than the kernel takes when the fault ends
        server.write(piece)
    drained = asyncio.create_task(server.drain())
    for _ in range(10):
        await asyncio.sleep(0)
    assert not drained.done()
    rig.faults.replace([])
    server.write(b"last")
    assert (await reader.readexactly(16 * len(piece) + 4)).find(b"last") == 16 * len(piece)
    await drained


@with_listener
async def test_a_delay_holds_both_directions_and_the_end_comes_last(rig):
    reader, writer = await rig.warm()
    rig.begin("delay", delay_ms=40)
    began = time.monotonic()
    writer.write(b"hello")
    writer.write_eof()
    assert await reader.read() == b"hello"
    assert time.monotonic() - began >= 0.08


@with_listener
async def test_a_narrow_connection_takes_its_time(rig):
    reader, writer = await rig.warm()
    rig.begin("bandwidth", rate=100_000)
    began, sent = time.monotonic(), os.urandom(15_000)
    writer.write(sent)
    assert await reader.readexactly(len(sent)) == sent
    assert time.monotonic() - began >= 0.15


def test_a_count_holds_for_all_ports_together(tmp_path):
    rule = ClientRule(fault=3, effect="fail", nodes=(1, 2, 3), requests=("Put",), times=2)
    ports, tally = [PortFaults(tmp_path, node) for node in (1, 2, 3)], Tally(tmp_path, 3, 2)
    tally.create()
    for port in ports:
        port.replace([rule])
    assert ports[0].request("Range") is None
    other = PortFaults(tmp_path, 4)
    other.replace([rule])
    assert other.request("Put") is None
    assert [port.request("Put") for port in ports] == [rule, rule, None]
    assert tally.read() == 2


def test_a_share_repeats_with_its_seed_and_ends_with_its_tally(tmp_path):
    tally, hits = Tally(tmp_path, 3), []
    for _ in range(2):
        tally.create()
        port = PortFaults(tmp_path, 1)
        port.replace(
            [ClientRule(fault=3, effect="fail", nodes=(1,), requests=("Put",), odds=30, seed=7)]
        )
        hits.append([port.request("Put") is not None for _ in range(500)])
    assert hits[0] == hits[1]
    assert 110 < sum(hits[0]) == tally.read() < 190
    tally.remove()
    assert not any(port.request("Put") for _ in range(50))


def test_a_port_ignores_the_other_api_and_loses_no_reply_that_does_not_exist(tmp_path):
    rule = ClientRule(fault=3, effect="lose-reply", nodes=(1,), api="kafka", requests=("Produce",))
    etcd, kafka = PortFaults(tmp_path, 1, "etcd"), PortFaults(tmp_path, 1, "kafka")
    Tally(tmp_path, 3).create()
    for port in (etcd, kafka):
        port.replace([rule])
    assert etcd.rules == ()
    assert [kafka.request("Produce", has_reply=x) for x in (False, True)] == [None, rule]


def test_a_port_without_descriptors_does_not_strike(tmp_path, monkeypatch):
    def refuse(*_):
        raise OSError(errno.EMFILE, "Too many open files")

    tally = Tally(tmp_path, 3)
    tally.create()
    with monkeypatch.context() as patch:
        patch.setattr(os, "open", refuse)
        assert not tally.add()
    assert (tally.add(), tally.read()) == (True, 1)


@with_listener
async def test_a_hang_of_replies_lets_the_request_arrive(rig):
    reader, writer = await rig.warm()
    rig.begin("hang", only="replies")
    writer.write(b"pay")
    await until(rig.tally.read)
    (connection,) = rig.listener.connections
    assert (rig.got, connection.outbound.is_stalled) == (b"pay", True)
    rig.faults.replace([])
    assert await reader.readexactly(3) == b"pay"


@with_listener
async def test_a_hang_of_requests_lets_the_server_speak(rig):
    reader, writer = await rig.warm()
    rig.begin("hang", only="requests")
    rig.server_writer.write(b"news")
    assert (await reader.readexactly(4), rig.tally.read()) == (b"news", 0)
    writer.write(b"pay")
    await until(rig.tally.read)
    assert not rig.got
    rig.faults.replace([])
    assert await reader.readexactly(3) == b"pay"


async def cut_one_way(rig, only):
    reader, writer = await rig.warm()
    rig.begin("cut", only=only)
    assert rig.tally.read() == 0
    writer.write(b"pay")
    with pytest.raises(ConnectionResetError):
        await reader.read(1)
    assert rig.tally.read() == 1
    return rig.got


@with_listener
async def test_a_cut_of_replies_resets_after_the_server_got_the_request(rig):
    assert await cut_one_way(rig, "replies") == b"pay"


@with_listener
async def test_a_cut_of_requests_resets_before_the_server_gets_one(rig):
    assert await cut_one_way(rig, "requests") == b""
