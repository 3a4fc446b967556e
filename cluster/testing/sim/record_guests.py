"""Records the journal of a user's program, so that the dashboard shows it like a real cluster.

The sentences of the story stand between the messages, and the messages that they quote are never folded.
"""

import contextlib
import math
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import replace
from itertools import count, groupby
from pathlib import Path
from typing import Any, Final

import msgspec

from cluster.common.names import NUMBERED
from cluster.common.text.plain import printable
from cluster.emulator.status.events import Event
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.guests import describe
from cluster.emulator.status.messages import MessageRecord
from cluster.emulator.status.nodes import NodeFrame, ProcessTruth
from cluster.emulator.status.states import ProcessState
from cluster.emulator.status.symbols import INFERRED
from cluster.external.maelstrom.inference.roles import Guess
from cluster.external.maelstrom.journal import Sent, Step
from cluster.external.maelstrom.role import Role
from cluster.external.maelstrom.wire import RAFTDECK, WAL, Envelope, MistakeError, guest_numbers
from cluster.testing.chaos.workloads.catalog import short_name
from cluster.testing.sim.guests.narrator import LATE_NS, Sentence
from cluster.testing.sim.guests.outcome import GuestOutcome, Note
from cluster.testing.sim.guests.plan import GuestPlan
from cluster.testing.sim.guests.story import ending, narrate
from cluster.testing.sim.record import recorder_in, write_frame
from cluster.testing.sim.world.node import CLUSTER_ID
from node.status.metrics import NodeSnapshot, WalSnapshot
from node.tracing.messages import excerpt
from wal.common.quantities import MS

_FRAME_MS: Final = 20
_STATES: Final = {
    "start": ProcessState.RUNNING,
    "resume": ProcessState.RUNNING,
    "kill": ProcessState.KILLED,
    "power": ProcessState.KILLED,
    "pause": ProcessState.FROZEN,
}
_EVENTS: Final = {"fault": "fault", "win": "leader"}


def record_guest_run(plan: GuestPlan, run: GuestOutcome, directory: Path) -> None:
    """Write the recording of a run that has a journal. Raises OSError."""
    name, film = f"{short_name(plan.traffic.kind)}-{plan.seed}", _Film(plan, run)
    frame = ClusterFrame(0, 0, CLUSTER_ID.hex(), name, 0, 1, (), guests=True)
    recorded = 0
    with contextlib.closing(recorder_in(directory, name, 1)) as recorder:
        journal = [*run.journal, Note(run.virtual_ns, "end")]
        for slot, entries in groupby(journal, lambda each: math.ceil(each.at_ns / MS / _FRAME_MS)):
            messages = [record for entry in entries for record in film.take(entry)]
            at_ms = slot * _FRAME_MS
            events = [event for event in film.events if event.unix_ms <= at_ms]
            frame = replace(frame, sequence=frame.sequence + 1, unix_ms=at_ms)
            frame = replace(frame, nodes=tuple(film.nodes(at_ms)), events=tuple(events[-64:]))
            write_frame(recorder, frame, events[recorded:], messages)
            recorded = len(events)


class _Film:
    """The state of the nodes while a journal is read."""

    def __init__(self, plan: GuestPlan, run: GuestOutcome) -> None:
        self._numbers, self._ids = guest_numbers(plan.nodes), count(1)
        self._roles = {node: Role(node, self._numbers) for node in range(1, plan.nodes + 1)}
        steps = (entry for entry in run.journal if isinstance(entry, Step))
        self._infers = not any(sent.dest == RAFTDECK for step in steps for sent in step.sent)
        self._guesses = {node: Guess(node) for node in self._roles}
        self._truths = dict.fromkeys(self._roles, ProcessTruth(ProcessState.KILLED, "system", 0, 0))
        self._told: defaultdict[Step | None, list[Sentence]] = defaultdict(list)
        self._with_wal: set[int] = set()
        self._quoted: set[Sent] = set()
        self._ending = ending(run).partition("\n")[0]
        self.events: list[Event] = []
        for each in narrate(plan, run):
            self._told[each.step].append(each)
            self._quoted.update(each.quoted)
            if kind := _EVENTS.get(each.topic):
                text = str(each).partition("\n")[0].rstrip(".")
                text += f" ({INFERRED})" if self._infers and kind == "leader" else ""
                self._event(each.at_ns, kind, each.step.node if each.step else None, text)
        self._event(run.virtual_ns, "verdict", None, self._ending)

    def _event(self, at_ns: int, kind: str, node: int | None, text: str) -> None:
        self.events.append(Event(len(self.events) + 1, at_ns // MS, "system", kind, node, text))

    def nodes(self, at_ms: int) -> Iterator[NodeFrame]:
        for node, truth in self._truths.items():
            guess = self._guesses[node].group(self._roles)
            groups = tuple(filter(None, [guess or self._roles[node].group()]))
            if truth.state is ProcessState.KILLED:
                yield NodeFrame(node, truth, last_groups=groups)
            else:
                wal = WalSnapshot(segments=int(node in self._with_wal))
                uptime_ns = (at_ms - truth.since_unix_ms) * MS
                own = NodeSnapshot(
                    node, truth.starts, 0, uptime_ns, groups, wal, is_inferred=bool(guess)
                )
                yield NodeFrame(node, truth, own, 0)

    def take(self, entry: Step | Note) -> Iterator[MessageRecord]:
        if isinstance(entry, Step):
            yield from self._step(entry)
        elif entry.kind == "end":
            yield self._record(entry.at_ns, 0, "verdict", summary=self._ending)
        elif state := _STATES.get(entry.kind):
            (node,), is_start = entry.nodes, entry.kind == "start"
            starts = self._truths[node].starts + is_start
            self._truths[node] = ProcessTruth(state, "system", entry.at_ns // MS, starts)
            if is_start:
                self._roles[node], self._guesses[node] = Role(node, self._numbers), Guess(node)

    def _step(self, step: Step) -> Iterator[MessageRecord]:
        if self._infers:
            self._guesses[step.node].follow(step, self._numbers)
        if step.cause and not step.cause.sender:
            yield self._message(step, step.cause, {"from": step.cause.src})
        for line in step.stderr.splitlines():
            yield self._record(
                step.at_ns,
                step.node,
                "stderr",
                summary=f"prints {printable(line)}",
                family="stderr",
            )
        for each in self._told[step]:
            if each.topic not in ("answer", "loss"):
                yield self._record(
                    step.at_ns, step.node, "status", summary=each.text.replace("\n", " ")
                )
        for sent in step.sent:
            if sent.dest == WAL:
                self._with_wal.add(step.node)
            if sent.dest == RAFTDECK:
                uptime_ns = step.at_ns - self._truths[step.node].since_unix_ms * MS
                with contextlib.suppress(MistakeError):  # the run has failed with it
                    self._roles[step.node].take(Envelope("", "", msgspec.Raw(sent.body)), uptime_ns)
            elif self._numbers.get(sent.dest, step.node) == step.node:
                yield self._message(step, sent, {"to": sent.dest})
            else:
                yield from self._copies(step, sent)

    def _copies(self, step: Step, sent: Sent) -> Iterator[MessageRecord]:
        for copy, at_ns in enumerate(sent.arrivals or [sent.at_ns]):
            yield msgspec.structs.replace(
                self._message(step, sent, {"src": sent.src}),
                receiver=NUMBERED(self._numbers[sent.dest]),
                fate="delivered" if sent.arrivals else "dropped" if sent.dropped else "under way",
                fault="" if sent.arrivals else sent.dropped,
                delayed=at_ns - sent.at_ns > LATE_NS,
                duplicate=copy > 0,
                ended_us=at_ns // 1000 if sent.arrivals or sent.dropped else None,
            )

    def _message(self, step: Step, sent: Sent, fields: dict[str, str]) -> MessageRecord:
        fields["json"] = excerpt(sent.body)
        family, summary = describe(sent.kind, fields)
        family = "" if sent.sender and "src" in fields and sent in self._quoted else family
        return self._record(
            step.at_ns, step.node, sent.kind, summary=summary, family=family, fields=fields
        )

    def _record(self, at_ns: int, node: int, kind: str, **rest: Any) -> MessageRecord:
        sender = NUMBERED(node) if node else ""
        return MessageRecord(
            sequence=next(self._ids), at_us=at_ns // 1000, kind=kind, sender=sender, **rest
        )
