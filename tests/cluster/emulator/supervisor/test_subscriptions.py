"""The supervisor's clients after a pause and after a failed handshake (the table in `node.transport.sockets`)."""

import contextlib
import dataclasses
import tempfile
import time
from pathlib import Path

import msgpack
import pytest
import zmq

from cluster.common.exits import CommandError
from cluster.common.files.paths import control_path, frames_path
from cluster.emulator.supervisor.control import (
    FRAME_AGE_S_MAX,
    FRAME_STAMP,
    AdminConnection,
    FrameStream,
)
from node.transport.sockets import has_room
from tests.support.handshakes import fail_next_handshake
from tests.support.waiting import until


@pytest.fixture
def run_dir():
    with tempfile.TemporaryDirectory(prefix="rd-") as directory:
        yield Path(directory)


@contextlib.contextmanager
def listener(kind, path):
    with zmq.Context() as context, context.socket(kind) as socket:
        socket.linger, socket.rcvtimeo = 0, 60_000
        socket.bind(f"ipc://{path}")
        yield socket


def publish(socket, frame, sequence, age_s=0.0):
    stamp = FRAME_STAMP.pack(sequence, int((time.monotonic() - age_s) * 1000))
    document = dataclasses.replace(frame, sequence=sequence).encode()
    socket.send_multipart([b"frame", stamp, msgpack.packb(document)])


def test_newest_skips_the_frames_that_waited_in_a_queue(run_dir, healthy_frame):
    with (
        listener(zmq.XPUB, frames_path(run_dir)) as socket,
        contextlib.closing(FrameStream(run_dir)) as stream,
    ):
        assert socket.recv() == b"\x01frame"
        publish(socket, healthy_frame, 1, age_s=2 * FRAME_AGE_S_MAX)
        assert stream._socket.poll(60_000)
        assert stream.newest(0.01) is None
        frame = until(lambda: publish(socket, healthy_frame, 2) or stream.newest(0.1))
        assert frame.sequence == 2


def test_after_skipping_old_frames_newest_waits_for_the_next_even_without_a_timeout(
    run_dir, healthy_frame, monkeypatch
):
    with (
        listener(zmq.XPUB, frames_path(run_dir)) as socket,
        contextlib.closing(FrameStream(run_dir)) as stream,
    ):
        assert socket.recv() == b"\x01frame"
        publish(socket, healthy_frame, 1, age_s=2 * FRAME_AGE_S_MAX)
        assert stream._socket.poll(60_000)
        monkeypatch.setattr(
            "cluster.emulator.supervisor.control.wait_for_event",
            lambda *_: publish(socket, healthy_frame, 2) or stream._socket.poll(60_000),
        )
        assert stream.newest(0).sequence == 2


def test_a_stream_subscribes_again_after_a_failed_handshake(run_dir, healthy_frame):
    with contextlib.closing(FrameStream(run_dir)) as stream:
        fail_next_handshake(frames_path(run_dir))
        with listener(zmq.XPUB, frames_path(run_dir)) as socket:
            until(lambda: publish(socket, healthy_frame, 1) or stream.newest(0.01))


def test_the_request_after_a_failed_handshake_fails_and_the_next_one_arrives(run_dir):
    with AdminConnection(run_dir) as control:
        fail_next_handshake(control_path(run_dir))
        with listener(zmq.ROUTER, control_path(run_dir)) as socket:

            def has_arrived():
                with pytest.raises(CommandError):  # nobody answers
                    control.request("hello", timeout_s=0.01)
                return socket.poll(0)

            until(has_arrived)


@pytest.mark.timeout(60)
def test_a_request_times_out_if_the_handshake_fails_just_before_it_is_sent(run_dir, monkeypatch):
    with AdminConnection(run_dir) as control:
        fail_next_handshake(control_path(run_dir))
        until(lambda: not has_room(control._socket))
        had_room = iter([True])
        monkeypatch.setattr(
            "cluster.emulator.supervisor.control.wait_for_event", lambda *_: next(had_room, False)
        )
        with pytest.raises(CommandError):
            control.request("hello", timeout_s=0.01)
