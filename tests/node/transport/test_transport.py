"""Peer lanes over real ipc sockets: delivery, lanes, drops, strangers, older lives, disconnects."""

import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from unittest.mock import Mock

import pytest
import zmq
from msgspec import structs

from node.limits import (
    DRAIN_CONTROL_BYTES_MAX,
    DRAIN_FRAMES_MAX,
    MESSAGES_PER_FRAME_MAX,
    PEER_FRAME_BYTES_MAX,
    PEER_HIGH_WATER_MARK,
)
from node.raft.messages import Append, Heartbeat, Message
from node.raft.types import Batch, Buffer, GroupId, Index, NodeId, Term
from node.transport.incarnations import SUPERSEDED_NS
from node.transport.peer_sockets import PEER_CHANNELS, PeerSockets
from node.transport.peers import PeerTransport
from node.transport.sockets import bind_router, send_parts
from node.wire.codec import Sender, decode_peer_frame, encode_bulk, encode_control
from tests.node.mutants import DEEP, SEAL_BYTES, peer_mutants
from tests.node.rig import CLUSTER, batch_of
from tests.support.waiting import until

ME, PEER, OTHER = NodeId(1), NodeId(2), NodeId(3)
DEADLINE_S = 60


class Rig:
    """Node 1's transport, and sockets that say what they like to it."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.context: zmq.Context = zmq.Context()
        self.context.linger = 0
        self.routers = {
            lane: bind_router(self.context, self.endpoint(1, lane), PEER_FRAME_BYTES_MAX)
            for lane in PEER_CHANNELS
        }
        me = Sender(CLUSTER, ME, 4)
        self.now = 0
        sockets = PeerSockets(
            self.context, self.routers, lambda lane, node: self.endpoint(node, lane)
        )
        self.transport = PeerTransport(sockets, me, now_ns=lambda: self.now)
        self.transport.set_peers([PEER, OTHER])
        self.control = self.transport.sockets.counters["control"]
        self.data = self.transport.sockets.counters["data"]
        self.sockets = [*self.routers.values()]

    def endpoint(self, node: int, lane: str) -> str:
        return f"ipc://{self.directory}/n{node}.{lane}"

    def dealer(self, lane: str, name: bytes = b"") -> zmq.Socket:
        """A connection to one of node 1's lanes."""
        socket: zmq.Socket = self.context.socket(zmq.DEALER)
        self.sockets.append(socket)
        if name:
            socket.setsockopt(zmq.IDENTITY, name)
        socket.connect(self.endpoint(1, lane))
        assert socket.poll(DEADLINE_S * 1000, zmq.POLLOUT)
        return socket

    def bind_peer(self, node: int, lane: str) -> zmq.Socket:
        """Where node 1 sends to; reads time out."""
        socket = bind_router(self.context, self.endpoint(node, lane), PEER_FRAME_BYTES_MAX)
        socket.setsockopt(zmq.RCVTIMEO, int(DEADLINE_S * 1000))
        self.sockets.append(socket)
        return socket

    def total(self, name: str) -> int:
        """How many frames were dropped for one reason, on both lanes."""
        return int(getattr(self.control, name) + getattr(self.data, name))

    def receive(self, count: int = 1) -> list[Message]:
        """Receive until so many frames have come over the lanes in all.

        Frames of different connections arrive in any order.
        """
        found: list[Message] = []
        deadline = time.monotonic() + DEADLINE_S
        while self.control.frames_in + self.data.frames_in < count:
            assert time.monotonic() < deadline, "the frames did not arrive"
            if not any(router.poll(5) for router in self.routers.values()):
                continue
            found += self.transport.receive(PEER_CHANNELS)
        return found

    def send_until(self, reached, *messages: Message) -> None:
        """Send again and again until something is so: connections are made in ZeroMQ's own time."""
        deadline = time.monotonic() + DEADLINE_S
        while not reached():
            assert time.monotonic() < deadline
            self.transport.send(messages)

    def close(self) -> None:
        self.transport.sockets.close()
        for socket in self.sockets:
            socket.close(0)
        self.context.term()


@pytest.fixture
def rig() -> Iterator[Rig]:
    with tempfile.TemporaryDirectory(prefix="rd-") as directory:
        rig = Rig(Path(directory))
        yield rig
        rig.close()


def beat(to: NodeId = ME, sender: NodeId = PEER, term: int = 3) -> Heartbeat:
    return Heartbeat(GroupId(0), sender, to, Term(term), Index(0), 0)


def append_to(to: NodeId, *batches: Batch, sender: NodeId = PEER) -> Append:
    return Append(GroupId(0), sender, to, Term(3), Index(4), Term(2), Index(4), batches)


def frame_of(
    *messages: Message,
    node: int = PEER,
    incarnation: int = 1,
    cluster: bytes = CLUSTER,
    number: int = 0,
) -> bytes:
    return encode_control(Sender(cluster, NodeId(node), incarnation), messages, number)


def honest_on(lane: str) -> list[bytes]:
    """A frame of the kind that this lane carries."""
    if lane == "control":
        return [frame_of(beat())]
    return [bytes(part) for part in encode_bulk(Sender(CLUSTER, PEER, 1), append_to(ME))]


def unnumbered(parts: Sequence[Buffer]) -> list[bytes]:
    """A frame without its seal."""
    return [bytes(parts[0])[SEAL_BYTES:], *(bytes(part) for part in parts[1:])]


# --- delivery -------------------------------------------------------------------------


def test_messages_travel_on_the_lane_of_their_kind(rig):
    control, data = rig.bind_peer(PEER, "control"), rig.bind_peer(PEER, "data")
    append = append_to(PEER, batch_of(3, 5, b"x" * 200_000), sender=ME)
    rig.send_until(lambda: rig.data.frames_out, append)
    rig.send_until(lambda: rig.control.frames_out, beat(PEER, ME))
    assert len(control.recv_multipart()) == 2
    _, *parts = data.recv_multipart()
    assert unnumbered(parts) == unnumbered(encode_bulk(Sender(CLUSTER, ME, 4), append))
    assert rig.data.bytes_out == sum(map(len, parts))


def test_the_messages_of_a_turn_to_one_peer_are_one_frame(rig):
    control = rig.bind_peer(PEER, "control")
    messages = [beat(PEER, ME, term) for term in range(1, 6)]
    rig.send_until(lambda: rig.control.frames_out, *messages)
    _, frame = control.recv_multipart()
    assert unnumbered([frame]) == unnumbered([encode_control(Sender(CLUSTER, ME, 4), messages)])


def test_more_messages_than_a_frame_may_hold_take_several(rig):
    """After a long stall of the disk, very many may have waited for it."""
    control = rig.bind_peer(PEER, "control")
    rig.send_until(lambda: rig.control.frames_out, beat(PEER, ME))
    control.recv_multipart()
    rig.transport.send([beat(PEER, ME)] * (2 * MESSAGES_PER_FRAME_MAX + 1))
    sizes = [len(control.recv_multipart()[1]) for _ in range(3)]
    assert sizes == sorted(sizes, reverse=True)
    assert len(encode_control(Sender(CLUSTER, ME, 4), [beat(PEER, ME)])) == sizes[-1]


def test_what_arrives_is_decoded_and_counted(rig):
    control, data = rig.dealer("control"), rig.dealer("data")
    append = append_to(ME, batch_of(3, 5, b"small"), batch_of(3, 6, b"x" * 100_000))
    control.send(frame_of(beat()))
    data.send_multipart([bytes(p) for p in encode_bulk(Sender(CLUSTER, PEER, 1), append)])
    found = rig.receive(2)
    assert beat() in found
    [received] = [message for message in found if isinstance(message, Append)]
    assert [bytes(b.body) for b in received.batches] == [bytes(b.body) for b in append.batches]  # type: ignore[union-attr]  # full batches
    assert (rig.control.frames_in, rig.data.frames_in) == (1, 1)
    assert (
        rig.total("malformed")
        == rig.total("foreign")
        == rig.total("stale") + rig.total("replayed")
        == 0
    )


def test_messages_to_a_dead_peer_are_dropped_at_once(rig):
    began = time.monotonic()
    rig.transport.send([beat(PEER, ME), append_to(PEER, batch_of(3, 5, b"x"), sender=ME)])
    assert time.monotonic() - began < DEADLINE_S
    assert rig.transport.sockets.dropped == 2
    assert rig.control.frames_out == rig.data.frames_out == 0
    control = rig.bind_peer(PEER, "control")
    rig.send_until(lambda: rig.control.frames_out, beat(PEER, ME, term=77))
    honest = frame_of(beat(PEER, ME, term=77), node=ME, incarnation=4)
    assert unnumbered(control.recv_multipart()[1:]) == unnumbered([honest])


def test_a_peer_that_does_not_read_costs_drops_and_no_time(rig):
    peer = rig.bind_peer(PEER, "data")
    append = append_to(PEER, batch_of(3, 5, b"x" * 50_000), sender=ME)
    sent = 0

    def one_more():
        nonlocal sent
        sent += 1
        return rig.data.frames_out > 0 and rig.transport.sockets.dropped > 100

    rig.send_until(one_more, append)
    assert rig.data.frames_out + rig.transport.sockets.dropped == sent - 1
    assert rig.data.frames_out <= 2 * PEER_HIGH_WATER_MARK + 64, "the queue is bounded"
    peer.close()


# --- what is dropped ------------------------------------------------------------------

ODD_FRAMES = [
    [b""],
    [b"", b""],
    [b"\x95"],
    [b"", frame_of(beat())],
    [frame_of(beat()), b""],
    [frame_of(beat()), b"", b""],
    [frame_of(beat()), b"x" * 64, b"y"],
    [b"x"] * 100,
    [b""] * 40_000,
    [DEEP[1]],
]


@pytest.mark.parametrize("lane", ["control", "data"])
@pytest.mark.parametrize("parts", ODD_FRAMES, ids=range(len(ODD_FRAMES)))
@pytest.mark.long(1)
def test_an_odd_frame_is_dropped_and_counted_and_the_next_one_is_read(rig, lane, parts):
    dealer = rig.dealer(lane)
    dealer.send_multipart(parts)
    dealer.send_multipart(honest_on(lane))
    assert len(rig.receive(2)) == 1
    assert rig.total("malformed") == 1


@pytest.mark.parametrize("lane", ["control", "data"])
@pytest.mark.parametrize(
    "frame",
    [
        pytest.param(frame_of(beat(), cluster=bytes(16)), id="another cluster"),
        pytest.param(frame_of(beat(), node=1), id="ourselves"),
        pytest.param(frame_of(beat(), node=0), id="node 0"),
    ],
)
def test_a_stranger_is_dropped_and_counted(rig, lane, frame):
    dealer = rig.dealer(lane)
    dealer.send(frame)
    dealer.send_multipart(honest_on(lane))
    assert len(rig.receive(2)) == 1
    assert (rig.total("foreign"), rig.total("malformed")) == (1, 0)


def test_frames_of_an_earlier_life_are_dropped_on_every_lane(rig):
    control, data = rig.dealer("control"), rig.dealer("data")
    control.send(frame_of(beat(term=5), incarnation=7))
    assert rig.receive(1) == [beat(term=5)]
    old = append_to(ME, batch_of(3, 5, b"x"))
    data.send_multipart([bytes(p) for p in encode_bulk(Sender(CLUSTER, PEER, 6), old)])
    control.send(frame_of(beat(term=6), incarnation=6))
    control.send(frame_of(beat(term=7), incarnation=7))
    assert rig.receive(4) == [beat(term=7)], "the same life goes on"
    assert (rig.total("stale") + rig.total("replayed"), rig.total("foreign")) == (2, 0)


def test_a_peer_that_restarts_with_a_lower_number_is_heard_once_its_last_life_is_silent(rig):
    """Its wall clock was set back."""
    control = rig.dealer("control")
    steps = [  # time since the last frame, life, number of the frame, whether it passes
        (0, 7, 50, True),
        (SUPERSEDED_NS - 1, 7, 51, True),
        (SUPERSEDED_NS - 1, 6, 1, False),
        (1, 6, 2, True),
        (0, 6, 2, False),
        (0, 6, 3, True),
    ]
    for count, (pause, incarnation, number, passes) in enumerate(steps, 1):
        rig.now += pause
        control.send(frame_of(beat(), incarnation=incarnation, number=number))
        assert rig.receive(count) == [beat()] * passes, count
    assert (rig.control.stale, rig.control.replayed) == (1, 1)


def test_a_frame_of_no_life_is_stale_also_from_a_peer_that_was_never_heard(rig):
    control = rig.dealer("control")
    control.send(frame_of(beat(term=1), incarnation=0))
    control.send(frame_of(beat(term=2), incarnation=1))
    assert rig.receive(2) == [beat(term=2)]
    assert rig.control.stale == 1


def test_a_frame_that_comes_again_is_dropped_and_counted_on_its_lane(rig):
    control, data = rig.dealer("control"), rig.dealer("data")
    for number in (1, 2, 1, 2, 3):
        control.send(frame_of(beat(term=number), number=number))
    assert rig.receive(5) == [beat(term=1), beat(term=2), beat(term=3)]
    append = append_to(ME)
    for _ in range(3):
        parts = encode_bulk(Sender(CLUSTER, PEER, 1), append, 2)
        data.send_multipart([bytes(part) for part in parts])
    assert rig.receive(8) == [append], "a lane of its own"
    assert rig.control.replayed == rig.data.replayed == 2
    control.send(frame_of(beat(), incarnation=2, number=1))
    control.send(frame_of(beat(), node=OTHER, number=1))
    assert rig.receive(10) == [beat(), structs.replace(beat(), sender=OTHER)], (
        "a life, a node of its own"
    )


def test_a_frame_replayed_on_the_other_lane_is_malformed_there_and_moves_no_number(rig):
    control, data = rig.dealer("control"), rig.dealer("data")
    control.send(frame_of(beat(term=1), number=5))
    assert rig.receive(1) == [beat(term=1)]
    data.send(frame_of(beat(term=1), number=5))
    data.send(frame_of(number=6))
    append = append_to(ME)
    parts = [bytes(p) for p in encode_bulk(Sender(CLUSTER, PEER, 1), append, 4)]
    control.send_multipart(parts)
    assert rig.receive(4) == []
    data.send_multipart(parts)
    assert rig.receive(5) == [append]
    control.send(frame_of(beat(term=2), number=6))
    assert rig.receive(6) == [beat(term=2)]
    assert rig.control.malformed == 1
    assert rig.data.malformed == 2


def test_frames_are_numbered_in_the_order_in_which_they_leave(rig):
    control = rig.bind_peer(PEER, "control")
    rig.send_until(lambda: rig.control.frames_out, beat(PEER, ME))
    for _ in range(3):
        rig.transport.send([beat(PEER, ME)])
    frames = [control.recv_multipart()[-1] for _ in range(4)]
    numbers = [decode_peer_frame(PEER, [frame])[0].number for frame in frames]
    assert numbers == sorted(set(numbers))
    assert numbers[0] > 0


@pytest.mark.parametrize(
    "forged",
    [
        frame_of(beat(), incarnation=(1 << 63) - 1, cluster=bytes(16)),
        frame_of(beat(), incarnation=(1 << 63) - 1)[:-1],
        frame_of(beat(), incarnation=(1 << 63) - 1) + b"\0",
    ],
)
def test_a_frame_that_is_dropped_teaches_nothing_about_lives(rig, forged):
    control = rig.dealer("control")
    control.send(forged)
    control.send(frame_of(beat(), incarnation=1))
    assert rig.receive(2) == [beat()]
    assert rig.total("stale") + rig.total("replayed") == 0


def test_seeded_garbage_on_both_lanes_leaves_the_transport_in_order(rig):
    dealers = {lane: rig.dealer(lane) for lane in ("control", "data")}
    append = append_to(ME, batch_of(3, 5, b"one", b"two"))
    stale = Sender(CLUSTER, PEER, 0)
    honest = [[encode_control(stale, [beat()])], [bytes(p) for p in encode_bulk(stale, append)]]
    for peer in (PEER, OTHER):
        dealers["control"].send(frame_of(beat(), node=peer, incarnation=1 << 62))
    rig.receive(2)
    accepted = 0
    for number, frame in enumerate(peer_mutants(11, honest, 2_000, ME), 1):
        dealers["control" if number % 2 else "data"].send_multipart(frame)
        if number % 100 == 0:
            accepted += len(rig.receive(2 + number))
    assert accepted < 10, "a mutant may draw a later life, and nothing else may get through"
    dropped = (
        rig.total("malformed"),
        rig.total("foreign"),
        rig.total("stale") + rig.total("replayed"),
    )
    assert sum(dropped) >= 1_990
    assert min(dropped) > 20


# --- bounds ---------------------------------------------------------------------------


def test_a_turn_takes_a_bounded_number_of_frames_however_small(rig):
    """A limit on bytes alone would admit over a million tiny frames to one turn."""
    for lane in ("control", "data"):
        dealers = [rig.dealer(lane) for _ in range(8)]
        count = 8 * PEER_HIGH_WATER_MARK
        for number in range(count):
            dealers[number % 8].send(b"")
        wanted = rig.control.frames_in + rig.data.frames_in + count
        takes, taken = [], 0
        while taken < count:
            assert rig.routers[lane].poll(DEADLINE_S * 1000)
            before = rig.total("malformed")
            rig.transport.receive(PEER_CHANNELS)
            takes.append(rig.total("malformed") - before)
            taken += takes[-1]
        assert max(takes) <= DRAIN_FRAMES_MAX
        assert rig.control.frames_in + rig.data.frames_in == wanted


def test_a_lane_that_was_not_read_to_its_end_is_named(rig, monkeypatch):
    """Its descriptor will not wake the main loop again."""
    monkeypatch.setattr("node.transport.sockets.DRAIN_FRAMES_MAX", 1)
    rig.dealer("data").send(b"")
    assert rig.routers["data"].poll(DEADLINE_S * 1000)
    for unread in (["data"], []):
        rig.transport.receive(PEER_CHANNELS)
        assert rig.transport.sockets.unread == unread


@pytest.mark.long(1, core=True)
def test_a_turn_takes_a_bounded_number_of_control_bytes(rig):
    dealer = rig.dealer("control")
    frame = frame_of(*[beat()] * MESSAGES_PER_FRAME_MAX)
    for _ in range(10):
        dealer.send(frame)
    seen: list[int] = []
    while sum(seen) < 10:
        assert rig.routers["control"].poll(DEADLINE_S * 1000)
        before = rig.control.frames_in
        rig.transport.receive(PEER_CHANNELS)
        seen.append(rig.control.frames_in - before)
    assert max(seen) <= DRAIN_CONTROL_BYTES_MAX // len(frame) + 1


def test_a_part_over_the_limit_ends_its_connection_and_no_other(rig):
    hostile, honest = rig.dealer("data"), rig.dealer("data")
    hostile.send(bytes(PEER_FRAME_BYTES_MAX + 1))
    honest.send_multipart(honest_on("data"))
    assert rig.receive(1) == [append_to(ME)]
    assert rig.data.bytes_in < 1_000


# --- disconnects ----------------------------------------------------------------------


def test_a_peer_whose_process_ends_is_reported_by_name(rig):
    control = rig.bind_peer(PEER, "control")
    rig.send_until(lambda: rig.control.frames_out, beat(PEER, ME))
    assert control.recv_multipart()
    for link in rig.transport.sockets.dialers:
        assert not rig.transport.lost_peer(*link), "a living peer is not lost"
    control.close()
    lost = until(lambda: [x for x in rig.transport.sockets.dialers if rig.transport.lost_peer(*x)])
    assert lost == [(PEER, "control")]


def test_a_peer_that_never_was_is_not_lost(rig):
    rig.transport.send([beat(PEER, ME)])
    assert not any(dialer.monitor.poll(0) for dialer in rig.transport.sockets.dialers.values())


# --- binding --------------------------------------------------------------------------


def test_a_path_too_long_for_a_socket_is_an_error_that_names_it(rig):
    path = "/tmp/" + "x" * 120
    with pytest.raises(zmq.ZMQError, match="longer than"):
        bind_router(rig.context, f"ipc://{path}", 1 << 20)


def test_two_clients_of_one_name_leave_the_router_working(rig):
    """ROUTER_HANDOVER: the newer connection takes the name over."""
    for count in (1, 2):
        rig.dealer("control", b"same").send(frame_of(beat()))
        assert rig.receive(count) == [beat()]


def test_only_a_view_of_a_whole_frame_is_sent_as_that_frame(monkeypatch):
    frame = zmq.Frame(bytes(range(256)) * 512)
    whole = frame.buffer
    others, send = [whole[1:], whole[:-1], bytes(whole), memoryview(bytes(whole)), b""], Mock()
    monkeypatch.setattr("node.transport.sockets.send_part", send)
    send_parts(Mock(), [whole, *others])
    for call, part in zip(send.call_args_list, [frame, *others], strict=True):
        assert call.args[1] is part


def test_a_large_part_is_sent_without_the_garbage_thread_of_pyzmq(rig, monkeypatch):
    """In a user's process, that thread hung after a fork, and failed in `atexit` handlers."""
    store = Mock(side_effect=AssertionError("the part was shared"))
    monkeypatch.setattr("zmq.utils.garbage.gc.store", store)
    send_parts(rig.dealer("data"), [bytes(1 << 20)])
    assert not store.called
