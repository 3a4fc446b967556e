"""The event log of a cluster: a numbered list of bounded length."""

import contextlib
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from cluster.emulator.status.ballots import EventFilter, Notice
from cluster.emulator.status.events import Cause, Event
from cluster.emulator.status.messages import MessageRecord
from cluster.emulator.status.symbols import MARK
from node.console import shortened
from node.system import cluster_time

EVENTS_KEPT_MAX: Final = 2_000
"""An hour of chaos at one event every two seconds; about 300 bytes each."""
TEXT_BYTES_MAX: Final = 1_200
"""Enough for how a node crashed and the last line of its output (`cluster.emulator.supervisor.children.nodelog`)."""


class EventLog:
    """The newest events of a supervisor.

    The supervisor numbers all events from 1 on, so a reader notices when it missed some.
    """

    def __init__(self) -> None:
        self._events: deque[Event] = deque(maxlen=EVENTS_KEPT_MAX)
        self._steps: dict[int, str] = {}
        """By node: the scenario's step that is acting on it."""
        self._sequence = 0
        self.is_shutting_down = False
        """While this is set, every event has the cause "system": the supervisor stops the nodes, and does not know who asked."""

    @property
    def sequence(self) -> int:
        """Number of the newest event; 0 before the first."""
        return self._sequence

    @contextlib.contextmanager
    def credited(self, nodes: Iterable[int], step: str) -> Iterator[None]:
        """While the block runs, label the user-caused events of these nodes with `step`, the name of a scenario's step.

        If another block has already labelled a node, its label stays. An empty `step` labels nothing.
        """
        credited = {node: step for node in nodes if step and node not in self._steps}
        self._steps |= credited
        try:
            yield
        finally:
            for node in credited:
                self._steps.pop(node, None)

    def step_of(self, node: int) -> str:
        """Return the scenario step with which `credited` labels a node's events now; empty if there is none."""
        return self._steps.get(node, "")

    def begin_shutdown(self) -> None:
        """Record that the whole cluster is stopping, so that the stops of its nodes are not put down to a user."""
        self.is_shutting_down = True

    def add(
        self,
        kind: str,
        text: str,
        *,
        cause: Cause,
        node: int | None = None,
        effect: str = "",
        group: int | None = None,
        step: str = "",
        ago_s: float = 0.0,
    ) -> Event:
        """Record an event that happened `ago_s` seconds ago, but no earlier than the previous event.

        `step` is the name of the scenario's step that caused it.
        """
        self._sequence += 1
        unix_ms = cluster_time.unix_ms()
        if ago_s and self._events:
            unix_ms = max(unix_ms - int(ago_s * 1000), self._events[-1].unix_ms)
        if self.is_shutting_down:
            cause = "system"
        if cause == "user" and node is not None:
            step = step or self.step_of(node)
        event = Event(
            sequence=self._sequence,
            unix_ms=unix_ms,
            cause=cause,
            kind=kind,
            node=node,
            text=shortened(text, TEXT_BYTES_MAX),
            effect=shortened(effect, TEXT_BYTES_MAX),
            step=step,
            group=group,
        )
        self._events.append(event)
        return event

    def mark(self, text: str, effect: str, step: str) -> Event:
        """Record a note of a person or a scenario."""
        return self.add(MARK, text, cause="user", effect=effect, step=step)

    def since(self, sequence: int, limit: int = EVENTS_KEPT_MAX) -> tuple[Event, ...]:
        """Return the events after the number `sequence`, oldest first. Of more than `limit`, return the newest."""
        count = min(limit, len(self._events), max(0, self._sequence - sequence))
        return tuple(self._events)[-count:] if count else ()


class MessageEvents:
    """Turns the records of Raft messages into events: a refused vote, or a *repair* of a follower's log by its leader.

    Each event gets the time of its message.
    """

    def __init__(
        self, events: EventLog, groups: int, read_statuses: Callable[[], Iterable[None]] = tuple
    ) -> None:
        """`read_statuses` reads the status of all nodes, and yields while it waits."""
        self._events = events
        self._read_statuses = read_statuses
        self._adding: Iterator[None] = iter(())
        """The running `_add_repairs`. Each call of `step` advances it once."""
        self._filter = EventFilter(groups)
        self._repairs: list[tuple[Notice, int]] = []
        """The repairs that wait for `step`, each with the time of its message (Unix microseconds)."""

    def take(self, record: MessageRecord) -> None:
        """Add the event for a new message record, if it deserves one.

        A repair waits for `step`, because the election of its leader may not be in the event log yet.
        """
        if (notice := self._filter.take(record)) is None:
            return
        if notice.kind == "repaired":
            self._repairs.append((notice, record.at_us))
        else:
            self._add(notice, record.at_us)

    def step(self) -> None:
        """Advance the running `_add_repairs`, or begin one if repairs wait. Call it after all sockets were read."""
        is_finished = next(self._adding, True)  # it yields None while it waits
        if is_finished and self._repairs:
            self._adding = self._add_repairs()
            next(self._adding, None)

    def _add_repairs(self) -> Iterator[None]:
        """Add the events of the waiting repairs. Read the statuses first, so that each follows the election."""
        repairs, self._repairs = self._repairs, []
        yield from self._read_statuses()
        for notice, at_us in repairs:
            self._add(notice, at_us)

    def _add(self, notice: Notice, at_us: int) -> None:
        """Add an event, dated back to its message's time `at_us` (Unix microseconds)."""
        self._events.add(
            notice.kind,
            notice.text,
            cause="system",
            node=notice.node,
            effect=notice.effect,
            group=notice.group,
            ago_s=max(0.0, cluster_time.unix_s() - at_us / 1e6),
        )
