"""What happened in a cluster, as lines of text: one per event, and one per change without an event.

`raftdeck replay` and `raftdeck status --watch --plain` print these lines. The columns are those of
TigerBeetle's simulator. The column of a mark is its node, so a change of roles is seen at a glance:

      0:12.104  killed      x o ^ o o  t7   c184,221     n1 killed (signal SIGKILL) · by you → exit -9
      time      what        nodes      term commit       words · who did it → what came of it

The marks are the ASCII signs of `cluster.emulator.status.symbols`. Time is counted from the first event, the start
of the cluster, as on the dashboard. Pure.
"""

import contextlib
from collections.abc import Iterable, Iterator
from typing import Final

from cluster.emulator.status.events import Event
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.node_list import listed
from cluster.emulator.status.symbols import UNKNOWN, has_roles, highest, in_ascii, standings
from wal.common.quantities import read_quantity

SHOWN_MS: Final = 1_000
"""After this time a frame will no longer show the election, because the leader was killed or deposed
before."""


def clock_text(unix_ms: int, start_ms: int) -> str:
    """Format a time since the beginning: m:ss.mmm."""
    minutes, rest = divmod(max(0, unix_ms - start_ms), 60_000)
    return f"{minutes}:{rest // 1000:02d}.{rest % 1000:03d}"


def clock_ms(text: str) -> int | None:
    """Parse a time such as "1:05.250", "65" or "65s" into milliseconds; None if the text is not a time."""
    with contextlib.suppress(ValueError):
        return round(read_quantity(text, "s") * 1000)
    minutes, _, seconds = text.rpartition(":")
    try:
        return int((int(minutes or 0) * 60 + float(seconds)) * 1000)
    except ValueError, OverflowError:
        return None


def words(event: Event) -> str:
    """Describe an event in one line: "n1 killed · by you → exit -9".

    The "by" part is left out if the system caused the event outside a step. Control characters become "?", because a
    terminal could obey them.
    """
    effect = f" → {event.effect}" if event.effect else ""
    by = "" if event.cause == "system" and not event.step else f" · by {event.by}"
    text = f"{event.text}{by}{effect}"
    return "".join(char if char.isprintable() else "?" for char in text)


def marks(frame: ClusterFrame, group: int = 0) -> str:
    """Return one ASCII sign for the state of each node, such as "x o ^", in the order of the nodes' names."""
    standing = standings(frame, group)
    return " ".join(in_ascii(standing[node_frame.node].sign) for node_frame in listed(frame))


def narrate(frames: Iterable[ClusterFrame], group: int = 0) -> Iterator[tuple[int, str]]:
    """Yield (unix ms, line): each event, and each frame whose marks or term changed without an event.

    An event comes with the first frame that shows it. Events long before the first frame have no marks,
    because no frame shows the nodes of that time.
    """
    begin_ms = -1
    last_sequence = 0
    previous_roles = ""
    pending: list[Event] = []
    frame: ClusterFrame | None = None
    for frame in frames:
        # The clock starts at the first frame, or at its first event if that is earlier.
        if begin_ms < 0:
            begin_ms = min([frame.unix_ms, *(event.unix_ms for event in frame.events[:1])])
        # Frames repeat recent events, so take only the new ones.
        pending += [event for event in frame.events if event.sequence > last_sequence]
        last_sequence = max([last_sequence, *(event.sequence for event in frame.events[-1:])])
        # An event's line will show the new roles, so they need no "change" line of their own.
        has_event = bool(pending)
        while pending and _shows(frame, pending[0]):
            event = pending.pop(0)
            # `previous_roles` is empty only at the first frame, whose events may be much older than it.
            has_marks = bool(previous_roles) or event.unix_ms >= frame.unix_ms - SHOWN_MS
            has_event = has_marks
            yield event.unix_ms, _line(event, begin_ms, frame if has_marks else None, group)
        roles = _roles(frame, group)
        if roles != previous_roles and not has_event:
            # A stand-in event without a node or a text, so that the line has the usual columns.
            change = Event(0, frame.unix_ms, "system", "change", None, "")
            yield frame.unix_ms, _line(change, begin_ms, frame, group)
        previous_roles = roles
    for event in pending:
        yield event.unix_ms, _line(event, begin_ms, frame, group)


def _shows(frame: ClusterFrame, event: Event) -> bool:
    """Tell whether an event can be printed beside the marks of this frame, or must wait for a later frame.

    Only the event of a new leader waits, because it arrives before the nodes' statuses show that leader. It waits
    until a frame does, but at most `SHOWN_MS`.
    """
    if event.kind != "leader" or event.node is None or frame.unix_ms > event.unix_ms + SHOWN_MS:
        return True
    # The frame has no such node if it has left the cluster since.
    states = [
        node_frame.group(event.group or 0)
        for node_frame in frame.nodes
        if node_frame.node == event.node
    ]
    return all(state is None or state.role == "leader" for state in states)


def _line(event: Event, begin_ms: int, frame: ClusterFrame | None, group: int) -> str:
    """Format an event as one line, with the marks, term and commit index of `frame`, if there is one."""
    head = f"{clock_text(event.unix_ms, begin_ms):>10}  {event.topic:<11} "
    if frame is None:
        return f"{head}{UNKNOWN}  {words(event)}"
    index = highest(frame, "commit", group)
    commit = f"c{UNKNOWN}" if index is None else f"c{index:,}"
    is_quorum_lost = any(
        has_roles(part_frame) and part_frame.lacks_quorum(group)
        for part_frame in frame.by_part()
        if all(part.needs_majority for part in part_frame.parts)
    )
    quorum = "NO QUORUM  " if is_quorum_lost else ""
    return f"{head}{_roles(frame, group)} {commit:<12} {quorum}{words(event)}".rstrip()


def _roles(frame: ClusterFrame, group: int) -> str:
    """Return the marks and the newest term."""
    term = highest(frame, "term", group)
    return f"{marks(frame, group)}  t{UNKNOWN if term is None else term:<3}"
