"""Waiting by descriptors, and the trap in it: a wake-up that somebody else took. See `node.transport.waiter`."""

import os
import select
from collections.abc import Iterator

import psutil
import pytest
import zmq

from node.transport.client_socket import ClientSocket
from node.transport.clients import ClientChannel
from node.transport.sockets import bind_router, has_message
from node.transport.waiter import Waiter
from node.wire.client import encode_write_request
from tests.node.rig import CLUSTER, SESSION, Node, write_of

PATIENCE_S = 60
FILES = 40


class Rig:
    """A context, a waiter, and pairs of sockets: ours is waited for, theirs sends."""

    def __init__(self) -> None:
        self.context: zmq.Context = zmq.Context()
        self.waiter = Waiter[str]()
        self.ours: dict[str, zmq.Socket] = {}
        self.theirs: dict[str, zmq.Socket] = {}

    def pair(self, name: str) -> None:
        ours, theirs = self.context.socket(zmq.PAIR), self.context.socket(zmq.PAIR)
        ours.bind(f"inproc://{name}")
        theirs.connect(f"inproc://{name}")
        self.ours[name], self.theirs[name] = ours, theirs
        self.waiter.add_socket(name, ours)

    def fd_is_silent(self, name: str) -> bool:
        fd = self.ours[name].getsockopt(zmq.FD)
        assert isinstance(fd, int)
        return not select.select([fd], [], [], 0)[0]

    def close(self) -> None:
        for socket in (*self.ours.values(), *self.theirs.values()):
            socket.close(0)
        self.waiter.close()
        self.context.term()


@pytest.fixture
def rig() -> Iterator[Rig]:
    made = Rig()
    yield made
    made.close()


def drain(socket: zmq.Socket) -> list[bytes]:
    taken = []
    while has_message(socket):
        taken.append(socket.recv(zmq.NOBLOCK))
    return taken


def until(rig: Rig, *names: str) -> None:
    """Wait until these, and only these, are ready; false alarms may come before."""
    for _ in range(100):
        ready = rig.waiter.wait(PATIENCE_S)
        found = {name for name in ready if name not in rig.ours or has_message(rig.ours[name])}
        if found:
            assert found == set(names)
            return
    raise AssertionError("nothing but false alarms")


def until_quiet(rig: Rig) -> None:
    """Take false alarms in until a wait runs out."""
    for _ in range(100):
        ready = rig.waiter.wait(0)
        for name in ready & set(rig.ours):
            assert not drain(rig.ours[name])
        rig.waiter.touched(ready & set(rig.ours))
        if not ready:
            return
    raise AssertionError("it never grows quiet")


def test_a_message_that_came_before_its_socket_was_added_is_found(rig):
    """Nothing will ever make the descriptor readable for it."""
    ours, theirs = rig.context.socket(zmq.PAIR), rig.context.socket(zmq.PAIR)
    ours.bind("inproc://early")
    theirs.connect("inproc://early")
    theirs.send(b"early")
    assert has_message(ours), "and looking took the wake-up in"
    rig.ours["early"], rig.theirs["early"] = ours, theirs
    rig.waiter.add_socket("early", ours)
    assert rig.waiter.wait(0) == {"early"}


def test_a_message_is_found_after_a_send_consumed_its_wake_up(rig):
    """The edge: any call on the socket empties its descriptor, a send too."""
    rig.pair("a")
    until_quiet(rig)
    rig.theirs["a"].send(b"question")
    while not rig.fd_is_silent("a"):
        rig.ours["a"].send(b"answer to somebody else")
    assert rig.waiter.wait(0) == set(), "whoever does not say so sleeps on a message"
    rig.waiter.touched(("a",))
    assert rig.waiter.wait(PATIENCE_S) == {"a"}
    assert drain(rig.ours["a"]) == [b"question"]


def test_who_leaves_messages_behind_and_says_so_is_woken_at_once(rig):
    rig.pair("a")
    for number in range(3):
        rig.theirs["a"].send(b"%d" % number)
    until(rig, "a")
    for number in range(3):
        assert rig.ours["a"].recv(zmq.NOBLOCK) == b"%d" % number
        rig.waiter.touched(("a",))
        assert ("a" in rig.waiter.wait(0)) == (number < 2)


def test_touching_lasts_for_one_wait(rig):
    rig.pair("a")
    until_quiet(rig)
    rig.theirs["a"].send(b"x")
    while not rig.fd_is_silent("a"):
        assert has_message(rig.ours["a"])
    rig.waiter.touched(("a",))
    assert rig.waiter.wait(0) == {"a"}
    assert rig.waiter.wait(0) == set()


def test_a_ready_socket_hides_no_file_and_no_other_socket(rig):
    rig.pair("a")
    rig.pair("b")
    until_quiet(rig)
    read_end, write_end = os.pipe()
    rig.waiter.add_file("pipe", read_end)
    os.write(write_end, b"x")
    for name in ("a", "b"):
        rig.theirs[name].send(b"x")
    rig.waiter.touched(("a",))
    until(rig, "a", "b", "pipe")
    for fd in (read_end, write_end):
        os.close(fd)


def test_a_file_is_ready_until_it_is_read_and_at_its_end(rig):
    read_end, write_end = os.pipe()
    rig.waiter.add_file("lifeline", read_end)
    assert rig.waiter.wait(0) == set()
    os.write(write_end, b"x")
    assert rig.waiter.wait(PATIENCE_S) == rig.waiter.wait(0) == {"lifeline"}
    os.read(read_end, 1)
    assert rig.waiter.wait(0) == set()
    os.close(write_end)
    assert rig.waiter.wait(PATIENCE_S) == {"lifeline"}
    os.close(read_end)


def test_many_sockets_and_files_are_told_apart(rig):
    pipes = [os.pipe() for _ in range(FILES)]
    for number, (read_end, _) in enumerate(pipes):
        rig.waiter.add_file(f"file {number}", read_end)
        rig.pair(f"socket {number}")
    until_quiet(rig)
    for number in range(0, FILES, 7):
        os.write(pipes[number][1], b"x")
        rig.theirs[f"socket {number}"].send(b"x")
    expected = [f"{kind} {n}" for n in range(0, FILES, 7) for kind in ("file", "socket")]
    until(rig, *expected)
    for fd in (fd for pair in pipes for fd in pair):
        os.close(fd)


def test_closing_leaves_no_descriptor_and_no_owner_without_its_own():
    before = psutil.Process().num_fds()
    waiter = Waiter[str]()
    read_end, write_end = os.pipe()
    waiter.add_file("pipe", read_end)
    waiter.close()
    os.write(write_end, b"x")
    assert os.read(read_end, 1) == b"x"
    for fd in (read_end, write_end):
        os.close(fd)
    assert psutil.Process().num_fds() == before


def test_a_reply_to_a_client_that_is_gone_counts_as_a_use_of_the_lane(rig, tmp_path):
    """It fails, and takes the next request's wake-up in all the same."""
    router = bind_router(rig.context, f"ipc://{tmp_path}/c", 1 << 20)
    dealer = rig.context.socket(zmq.DEALER)
    dealer.connect(f"ipc://{tmp_path}/c")
    rig.ours["client"], rig.theirs["client"] = router, dealer
    marks = []
    lane = ClientChannel(ClientSocket(router, mark_used=lambda: marks.append(1)), CLUSTER)
    rig.waiter.add_socket("client", router)
    dealer.send_multipart(encode_write_request(write_of(SESSION)))
    until(rig, "client")
    attempts = 0
    while attempts == 0 or not rig.fd_is_silent("client"):
        lane.send_replies([(b"gone", [b"answer"])])
        attempts += 1
    assert (lane.unsent.dropped, lane.unsent.frames_out, len(marks)) == (attempts, 0, attempts)
    assert rig.waiter.wait(0) == set(), "a request waits, and nothing tells of it"
    rig.waiter.touched(("client",))
    assert rig.waiter.wait(PATIENCE_S) == {"client"}
    node = Node(1)
    node.lead_alone()
    lane.receive(node.multi)
    assert lane.requests == 1
