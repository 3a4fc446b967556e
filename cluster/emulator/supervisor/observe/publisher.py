"""Sends frames (`cluster.emulator.status.frames`) to subscribers and to the recorder.

The publisher makes and encodes each frame once for all receivers. It makes ten frames a second while
there is a subscriber, else one a second for the recorder, and an extra one for the recorder after an event. If a
cluster has very many groups, these frames contain the first `STREAM_GROUPS_MAX`. The control verb
`frame` returns all of them.

On the wire (PUB): `[b"frame", FRAME_STAMP, msgpack]`.
"""

import contextlib
import os
import time
from collections.abc import Callable
from typing import Final

import msgpack
import zmq

from cluster.emulator.recording.schema import RECORDING_DIRECTORY, RecordedCommand, RunHeader
from cluster.emulator.recording.writer import Recorder
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.message_log import MessageLog
from cluster.emulator.supervisor.control import FRAME_STAMP
from cluster.emulator.supervisor.events import EventLog
from cluster.emulator.supervisor.observe.observer import Observer
from node.system import cluster_time

STREAM_GROUPS_MAX: Final = 64
"""15 nodes × 64 groups × about 250 bytes are 240 KB a frame."""
TOPIC: Final = b"frame"
EVENT_FRAME_S: Final = 0.05
"""Shortest time between two extra frames that events cause."""


class Publisher:
    """The frames of one supervisor. Main thread. The caller closes the socket."""

    def __init__(
        self,
        socket: zmq.Socket[bytes],
        observer: Observer,
        events: EventLog,
        recorder: Recorder | None,
    ) -> None:
        """Publish on an XPUB socket, and record if there is a recorder."""
        self.on_frame: Callable[[ClusterFrame], None] = lambda _: None
        """Gets every frame, also without a subscriber."""
        self.messages = MessageLog()
        """Its changes are recorded with each frame."""
        self._messages_to = 0
        self._topics: set[bytes] = set()
        self._socket = socket
        self._observer = observer
        self._events = events
        self._recorder = recorder
        self._recorded_to = 0
        self._has_command = False
        self._event_frames_from = 0.0

    @property
    def watched(self) -> bool:
        """True while there is a subscriber."""
        return bool(self._topics)

    def take_subscriptions(self) -> bool:
        """Read new and ended subscriptions. Return True if there is a new subscriber.

        XPUB reports the first and the last subscriber of each topic. A topic matches messages that begin
        with it. So only the six prefixes of `frame` matter here, and others are ignored.
        """
        came = False
        while True:
            try:
                message = self._socket.recv(zmq.NOBLOCK)
            except zmq.Again:
                return came
            verb, topic = message[:1], message[1:]
            if not TOPIC.startswith(topic):
                continue
            if verb == b"\x01" and topic not in self._topics:
                self._topics.add(topic)
                came = True
            elif verb == b"\x00":
                self._topics.discard(topic)

    def publish(self) -> None:
        """Make a frame, and send it to the subscribers and the recorder.

        It is made without them too, because the observer finds stuck followers by comparing frames.
        """
        self._observer.recording = self._recorder is not None and self._recorder.works
        frame = self._observer.frame(os.getpid())
        self.on_frame(frame)
        if not self.watched and self._recorder is None:
            return
        frame = frame.slimmed(STREAM_GROUPS_MAX)
        document = frame.encode()
        if self.watched:
            stamp = FRAME_STAMP.pack(frame.sequence, time.monotonic_ns() // 1_000_000)
            with contextlib.suppress(zmq.Again):  # a slow subscriber misses frames
                self._socket.send_multipart([TOPIC, stamp, msgpack.packb(document)], zmq.NOBLOCK)
        if self._recorder is not None:
            self._has_command = False
            events = self._events.since(self._recorded_to)
            messages, version = self.messages.since(self._messages_to, None)
            if self._recorder.record(document, events, messages=messages):
                self._recorded_to = events[-1].sequence if events else self._recorded_to
                self._messages_to = version
            if (news := self._recorder.news()) is not None:
                self._events.add("recorder", news, cause="system")

    def note(self, command: RecordedCommand) -> None:
        """Record a command that has taken effect."""
        if self._recorder is not None:
            self._recorder.note(command)
            self._has_command = True

    def publish_events(self) -> None:
        """Make and send a frame if there are new events or commands since the last one."""
        happened = self._recorder is not None and self._events.sequence > self._recorded_to
        if (happened or self._has_command) and time.monotonic() >= self._event_frames_from:
            self._event_frames_from = time.monotonic() + EVENT_FRAME_S
            self.publish()

    def close(self) -> None:
        """Make the last frame and stop the recorder."""
        if self._recorder is not None:
            self.publish()
            self._recorder.close()


def recorder_of(spec: ClusterSpec) -> Recorder | None:
    """Return the recorder of this run, if the specification wants one."""
    if not spec.recording_bytes:
        return None
    now = cluster_time.unix_ms()
    header = RunHeader(
        cluster_id=spec.cluster_id,
        name=spec.name,
        groups=spec.groups,
        supervisor_pid=os.getpid(),
        started_unix_ms=now,
    )
    recorder = Recorder(spec.data_dir / RECORDING_DIRECTORY, header, spec.recording_bytes)
    recorder.note(RecordedCommand(now))  # a reader learns that this run records its commands
    return recorder
