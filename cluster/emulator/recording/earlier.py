"""Infers the commands of a run whose recording has none, from its frames and events."""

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
"""A fault stands, or is over, some time after its event."""


def inferred_commands(recording: Recording, names: NodeNames) -> list[RecordedCommand]:
    """Return the faults that a frame or the event of a process shows, and their ends, by time."""
    events = recording.events()
    if all(event.cause != "user" for event in events):
        return []
    faults: dict[int, FaultTruth] = {}
    ends: dict[int, int] = {}
    for unix_ms in sorted({event.unix_ms + later for event in events for later in _LATER_MS}):
        if frame := recording.frame_from(unix_ms):
            standing = {fault.number: fault for fault in frame.faults}
            faults |= standing
            ends |= dict.fromkeys(faults.keys() - standing.keys() - ends.keys(), frame.unix_ms)

    def is_explained(event: Event) -> bool:
        return any(
            event.node in fault.nodes
            and not fault.action.startswith(("net-", "clock-", "client-"))
            and fault.began_unix_ms <= event.unix_ms <= ends.get(number, event.unix_ms)
            for number, fault in faults.items()
        )

    rest = [x for x in events if x.cause == "user" and (x.kind in _ENDS or not is_explained(x))]
    found = [
        RecordedCommand(fault.began_unix_ms, fault.text, names.join(fault.nodes), number)
        for number, fault in faults.items()
    ]
    found += [RecordedCommand(unix_ms, fault=number) for number, unix_ms in ends.items()]
    found += _of_processes(rest, names, count(max(faults, default=0) + 1))
    return sorted(found, key=lambda command: command.unix_ms)


def _of_processes(
    events: Sequence[Event], names: NodeNames, numbers: Iterator[int]
) -> Iterator[RecordedCommand]:
    for place, event in enumerate(events):
        if event.kind not in _VERBS or event.node is None:
            continue
        name = names(event.node)
        number = next(numbers)
        end = next((x for x in events[place:] if x.node == event.node and x.kind in _ENDS), None)
        if end is not None and end.kind == "removed":
            continue  # the knob `nodes` shows it
        yield RecordedCommand(event.unix_ms, f"node {_VERBS[event.kind]} {name}", name, number)
        if end is not None:
            yield RecordedCommand(end.unix_ms, fault=number)
