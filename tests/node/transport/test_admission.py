"""Connections are refused before the descriptors run out (`node.transport.admission`)."""

import os
import resource
import socket
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import psutil
import pytest
import zmq

from node.system.machine import DESCRIPTORS_MAX
from node.transport import admission
from node.transport.admission import Admission, shut_path

GENEROUS_S = 20.0
ROOM = 40
"""Descriptors that the guard grants at least beyond those in use."""


class Guarded:
    """A bound ROUTER, its guard, and what the guard said."""

    def __init__(self, path: Path, stack: ExitStack) -> None:
        self.path = path
        self.said: list[str] = []
        self.context = zmq.Context()
        stack.callback(self.context.term)
        self.router = stack.enter_context(closing(self.context.socket(zmq.ROUTER)))
        self.router.setsockopt(zmq.LINGER, 0)
        self.router.bind(f"ipc://{path}")
        # The guard opens again at 7/8 of its limit. That must be above what earlier tests left open.
        share = (psutil.Process().num_fds() * 8 // 7 + ROOM) / DESCRIPTORS_MAX
        self.guard = Admission(self.context, [(self.router, path, share)], self.said.append)
        self.is_open = True
        stack.callback(self.close)  # also after a failure, or the context would never end
        self.strangers = stack.enter_context(ExitStack())

    def close(self) -> None:
        """End the guard, once."""
        if self.is_open:
            self.is_open = False
            self.guard.close()

    def flood(self) -> int:
        """Connect until nobody takes one more; return how many were taken."""
        for number in range(2_000):
            stranger = self.strangers.enter_context(socket.socket(socket.AF_UNIX))
            try:
                stranger.connect(str(self.path))
            except FileNotFoundError:
                return number
        raise AssertionError("2000 connections, and none was refused")


@pytest.fixture
def guarded(monkeypatch: pytest.MonkeyPatch) -> Iterator[Guarded]:
    monkeypatch.setattr(admission, "raise_descriptor_limit", lambda: DESCRIPTORS_MAX)
    with tempfile.TemporaryDirectory(prefix="rd-") as directory, ExitStack() as stack:
        shut_path(Path(directory, "s")).touch()  # left by a life that was killed
        yield Guarded(Path(directory, "s"), stack)


def test_connections_beyond_the_share_are_refused_until_others_end(guarded: Guarded) -> None:
    friend = guarded.context.socket(zmq.DEALER)
    with closing(friend):
        friend.setsockopt(zmq.LINGER, 0)
        friend.connect(f"ipc://{guarded.path}")
        friend.send(b"before")
        assert guarded.router.recv_multipart()[1] == b"before"
        assert guarded.flood() >= ROOM // 4
        friend.send(b"while it is shut")
        assert guarded.router.recv_multipart()[1] == b"while it is shut"
        late = guarded.context.socket(zmq.DEALER)
        with closing(late):
            late.setsockopt(zmq.LINGER, 0)
            late.connect(f"ipc://{guarded.path}")
            late.send(b"after")
            assert not guarded.router.poll(100)
            guarded.strangers.close()
            assert guarded.router.poll(int(GENEROUS_S * 1000))
            assert guarded.router.recv_multipart()[1] == b"after"
    guarded.close()
    assert [text.partition(":")[0] for text in guarded.said] == [
        "s accepts no new connections",
        "s accepts connections again",
    ]


def test_a_socket_that_ends_while_it_is_shut_leaves_its_file_under_its_own_name(
    guarded: Guarded,
) -> None:
    guarded.flood()
    guarded.close()
    assert os.listdir(guarded.path.parent) == ["s"]


def test_the_limit_is_raised_as_far_as_it_may(monkeypatch: pytest.MonkeyPatch) -> None:
    infinite = resource.RLIM_INFINITY
    for soft, hard, counted, raised in (
        (1_024, infinite, 8_192, (8_192, infinite)),
        (1_024, 4_096, 4_096, (4_096, 4_096)),
        (1_024, 1_024, 1_024, None),
        (20_000, 20_000, 8_192, None),
    ):
        given: list[tuple[int, int]] = []
        monkeypatch.setattr(resource, "getrlimit", lambda _, own=(soft, hard): own)
        monkeypatch.setattr(resource, "setrlimit", lambda _, new, to=given: to.append(new))
        assert admission.raise_descriptor_limit() == counted
        assert given == ([] if raised is None else [raised])
