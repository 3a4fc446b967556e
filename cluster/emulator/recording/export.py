"""A recording for other programs: one JSON document per frame and per event."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

from cluster.emulator.status.events import Event
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.servers import user_document
from node.status.metrics import plain

EXPORT_SCHEMA: Final = "raftdeck.export/1"


def documents(frames: Iterable[ClusterFrame], events: Iterable[Event]) -> Iterator[dict[str, Any]]:
    """Yield the lines of `export --jsonl`: frames and events by time, each with its `type`."""
    waiting = iter(events)
    event = next(waiting, None)
    for frame in frames:
        while event is not None and event.unix_ms <= frame.unix_ms:
            yield {"schema": EXPORT_SCHEMA, "type": "event"} | plain(event)
            event = next(waiting, None)
        bare = user_document(frame.with_events(()))
        yield {"schema": EXPORT_SCHEMA, "type": "frame", "frame": bare}
    for late in [] if event is None else [event, *waiting]:
        yield {"schema": EXPORT_SCHEMA, "type": "event"} | plain(late)
