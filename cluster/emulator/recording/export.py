"""A recording for other programs: one JSON document per frame and per event."""

import heapq
from collections.abc import Iterable, Iterator
from dataclasses import asdict
from operator import attrgetter
from typing import Any, Final

from cluster.emulator.status.events import Event
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.servers import user_document

EXPORT_SCHEMA: Final = "raftdeck.export/1"


def documents(frames: Iterable[ClusterFrame], events: Iterable[Event]) -> Iterator[dict[str, Any]]:
    """Yield the lines of `export --jsonl`: frames and events by time, each with its `type`."""
    merged: Iterable[Event | ClusterFrame] = heapq.merge(events, frames, key=attrgetter("unix_ms"))
    for frame_or_event in merged:
        if isinstance(frame_or_event, Event):
            yield {"schema": EXPORT_SCHEMA, "type": "event"} | asdict(frame_or_event)
        else:
            # The events have their own lines, so the frame leaves them out.
            frame_document = user_document(frame_or_event.with_events(()))
            yield {"schema": EXPORT_SCHEMA, "type": "frame", "frame": frame_document}
