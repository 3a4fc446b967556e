"""Sends frames (`cluster.emulator.status.frames`) to subscribers and to the recorder.

A *frame* is the status of the whole cluster at one time. The *recorder* stores frames on disk for a later replay.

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
from typing import Any, Final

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
_SUBSCRIBE: Final = b"\x01"
_UNSUBSCRIBE: Final = b"\x00"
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
        *,
        messages: MessageLog,
        on_frame: Callable[[ClusterFrame], None],
    ) -> None:
        """Publish on an XPUB socket, and record if there is a recorder.

        The changes of `messages` are recorded with each frame. `on_frame` gets every frame, also without a subscriber.
        """
        self._socket = socket
        self._observer = observer
        self._events = events
        self._recorder = recorder
        self._messages = messages
        self._on_frame = on_frame
        self._topics: set[bytes] = set()
        """The prefixes of `TOPIC` that have a subscriber."""
        # How far the recorder has the events and the messages.
        self._recorded_event_sequence = 0
        self._recorded_messages_version = 0
        self._has_unrecorded_command = False
        self._next_extra_frame_s = 0.0

    @property
    def is_recording(self) -> bool:
        """Whether there is a recorder, and it can write."""
        return self._recorder is not None and self._recorder.works

    @property
    def watched(self) -> bool:
        """True while there is a subscriber."""
        return bool(self._topics)

    def take_subscriptions(self) -> bool:
        """Read new and ended subscriptions. Return True if there is a new subscriber.

        XPUB reports when a topic gets its first subscriber or loses its last: one byte says which, and the topic
        follows. A subscriber gets the messages that begin with its topic, so only prefixes of `TOPIC` matter here.
        """
        has_new_subscriber = False
        while True:
            try:
                message = self._socket.recv(zmq.NOBLOCK)
            except zmq.Again:
                return has_new_subscriber
            action, topic = message[:1], message[1:]
            if not TOPIC.startswith(topic):
                continue
            if action == _SUBSCRIBE and topic not in self._topics:
                self._topics.add(topic)
                has_new_subscriber = True
            elif action == _UNSUBSCRIBE:
                self._topics.discard(topic)

    def publish(self) -> None:
        """Make a frame, and send it to the subscribers and the recorder.

        The frame is made even without a receiver, because the observer finds stuck followers by comparing frames.
        """
        frame = self._observer.frame(os.getpid())
        self._on_frame(frame)
        if not self.watched and self._recorder is None:
            return
        document = frame.slimmed(STREAM_GROUPS_MAX).encode()
        if self.watched:
            sequence_and_time = FRAME_STAMP.pack(frame.sequence, time.monotonic_ns() // 1_000_000)
            with contextlib.suppress(zmq.Again):  # a slow subscriber misses frames
                self._socket.send_multipart(
                    [TOPIC, sequence_and_time, msgpack.packb(document)], zmq.NOBLOCK
                )
        if self._recorder is not None:
            self._record(self._recorder, document)

    def _record(self, recorder: Recorder, document: dict[str, Any]) -> None:
        """Record an encoded frame with the new events and messages.

        If the recorder refuses the frame, they go with the next one. A notice from the recorder becomes an event.
        """
        self._has_unrecorded_command = False
        events = self._events.since(self._recorded_event_sequence)
        messages, version = self._messages.since(self._recorded_messages_version, None)
        if recorder.record(document, events, messages=messages):
            self._recorded_messages_version = version
            if events:
                self._recorded_event_sequence = events[-1].sequence
        if (recorder_notice := recorder.news()) is not None:
            self._events.add("recorder", recorder_notice, cause="system")

    def note(self, command: RecordedCommand) -> None:
        """Record a command that has taken effect."""
        if self._recorder is not None:
            self._recorder.note(command)
            self._has_unrecorded_command = True

    def publish_events(self) -> None:
        """Publish an extra frame if an event or a command is not recorded yet, at most once in `EVENT_FRAME_S`."""
        if self._recorder is None:
            return
        has_unrecorded_event = self._events.sequence > self._recorded_event_sequence
        now = time.monotonic()
        if (
            has_unrecorded_event or self._has_unrecorded_command
        ) and now >= self._next_extra_frame_s:
            self._next_extra_frame_s = now + EVENT_FRAME_S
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
    # An empty command marks the start of the run. It tells a reader that this run records its commands.
    recorder.note(RecordedCommand(now))
    return recorder
