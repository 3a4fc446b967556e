"""Infers the commands of a run whose recording has none, from its frames and events.

A `RecordedCommand` with a command line begins a fault. One with only a time and a fault's number ends that fault.
"""

from collections.abc import Iterator, Sequence
from itertools import count
from typing import Final

from cluster.common.names import NodeNames
from cluster.emulator.recording.reader import Recording
from cluster.emulator.recording.schema import RecordedCommand
from cluster.emulator.status.events import Event
from cluster.emulator.status.faults import FaultTruth

_VERBS: Final = {"killed": "kill", "stopped": "stop", "frozen": "pause"}
_ENDS: Final = ("started", "thawed", "removed")
_LATER_MS: Final = (0, 200, 1_000)
"""Frames are read so long after each event, because they show a fault's start or end with a delay."""


def inferred_commands(recording: Recording, names: NodeNames) -> list[RecordedCommand]:
    """Return the commands that began and ended the faults of a run, in the order of time.

    Most faults are listed in the frames. A kill, stop or pause that no listed fault explains is inferred from its event.
    """
    events = recording.events()
    if all(event.cause != "user" for event in events):
        return []
    faults: dict[int, FaultTruth] = {}
    ended_ms: dict[int, int] = {}
    for unix_ms in sorted({event.unix_ms + later for event in events for later in _LATER_MS}):
        if frame := recording.frame_from(unix_ms):
            active = {fault.number: fault for fault in frame.faults}
            faults |= active
            # A fault has ended at the first frame that no longer lists it.
            ended_ms |= dict.fromkeys(
                faults.keys() - active.keys() - ended_ms.keys(), frame.unix_ms
            )

    def is_explained(event: Event) -> bool:
        """Tell whether a fault that was active on the event's node can have caused the event.

        Network, clock and client faults never end or freeze a process, so they do not count.
        """
        return any(
            event.node in fault.nodes
            and not fault.action.startswith(("net-", "clock-", "client-"))
            and fault.began_unix_ms <= event.unix_ms <= ended_ms.get(number, event.unix_ms)
            for number, fault in faults.items()
        )

    # Keep all events that end a fault (`_ENDS`), because `_of_processes` pairs them with the beginnings.
    unexplained = [
        event
        for event in events
        if event.cause == "user" and (event.kind in _ENDS or not is_explained(event))
    ]
    commands = [
        RecordedCommand(fault.began_unix_ms, fault.text, names.join(fault.nodes), number)
        for number, fault in faults.items()
    ]
    commands += [RecordedCommand(unix_ms, fault=number) for number, unix_ms in ended_ms.items()]
    commands += _of_processes(unexplained, names, count(max(faults, default=0) + 1))
    return sorted(commands, key=lambda command: command.unix_ms)


def _of_processes(
    events: Sequence[Event], names: NodeNames, numbers: Iterator[int]
) -> Iterator[RecordedCommand]:
    """Yield a command for each event that kills, stops or freezes a node, and one for the end of that fault.

    `numbers` gives unused numbers of faults.
    """
    for index, event in enumerate(events):
        if event.kind not in _VERBS or event.node is None:
            continue
        name = names(event.node)
        number = next(numbers)
        ends = (
            later for later in events[index:] if later.node == event.node and later.kind in _ENDS
        )
        end = next(ends, None)
        if end is not None and end.kind == "removed":
            continue  # no fault: the node left the cluster, which the knob `nodes` records
        yield RecordedCommand(event.unix_ms, f"node {_VERBS[event.kind]} {name}", name, number)
        if end is not None:
            yield RecordedCommand(end.unix_ms, fault=number)
