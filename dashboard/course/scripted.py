"""Plays the steps that a lesson shares with scenarios and chaos scripts, with their player.

A lesson runs a command as the real `raftdeck`, so that a class sees its real output. That program knows neither the names
of earlier steps nor the other keys of a scenario's step, and it ends a fault after 10 s. Such steps are played here.
"""

import time
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import Protocol, Self, override

from cluster.client.api import Client
from cluster.client.future import ClientFuture
from cluster.common.exits import CommandError
from cluster.common.text.command_line import Command
from cluster.emulator.faults.options import Options
from cluster.emulator.faults.table import Action
from cluster.emulator.local import LocalCluster
from cluster.testing.chaos.play.story import Stage
from cluster.testing.chaos.scenario.commands import Fault, parse_command
from cluster.testing.chaos.scenario.script import Step
from node.faults.fields import FOR_MS_MAX


class _Lab(Protocol):
    """What a stage needs of `dashboard.course.lab.Lab`, which owns it."""

    @property
    def cluster(self) -> LocalCluster: ...

    @property
    def client(self) -> Client: ...

    def check_interrupt(self) -> None: ...

    def answer[T](self, future: ClientFuture[T]) -> T: ...


@dataclass(frozen=True, slots=True)
class CommandLine:
    """A command of a lesson that has none of a step's other keys. It can be any command of `raftdeck`."""

    text: str
    """As the author wrote it, without `raftdeck`. The class sees this, and the real program gets it."""
    shared: Command | None
    """None unless a scenario has this command, in this form."""

    @classmethod
    def parse(cls, line: str) -> Self:
        """Read a command line. An invalid one is kept as text, so that the real program can report the error."""
        try:
            shared = parse_command(line)
        except CommandError:
            shared = None
        return cls(line.removeprefix("raftdeck "), shared)

    def needs_player(self, names: Collection[str]) -> bool:
        """Tell whether only the scenario player can run this command as the lesson means it.

        That is a fault that selects its nodes by one of the `names` of earlier steps, which `raftdeck` does not know.
        It is also a fault without `--for` that `raftdeck` would end after a default time.
        """
        if not isinstance(fault := self.shared, Fault):
            return False
        refers_to_step = any(term in names for term in fault.terms)
        has_default_duration = bool(fault.verb.options.get("for_ms") and not fault.for_ms)
        return refers_to_step or has_default_duration


class LabStage(Stage):
    """The scenario player for a lesson's cluster. It collects its output, because a lesson draws its own screen."""

    def __init__(self, lab: _Lab) -> None:
        # The lesson does the waiting for Enter. A fault that needs a duration gets the longest one.
        super().__init__(lab.cluster, lab.client, waits=False, fault_s=FOR_MS_MAX // 1000)
        self._lab = lab
        self._lines: list[str] = []
        self.tell = self.show  # collect the player's announcements too

    def plays(self, line: CommandLine) -> bool:
        """Tell whether a command must run here instead of in a `raftdeck` process; see `CommandLine.needs_player`."""
        # `_names` has the nodes that each named step has hit. Steps without a name are under "".
        return line.needs_player(self._names.keys() - {""})

    def lines(self, step: Step) -> Iterator[str]:
        """Play a step, and yield its commands and results. Raises `CommandError`."""
        self._lines = []
        for _ in self._perform(step):  # it yields whenever it has to wait
            self._lab.check_interrupt()
            shown = self._lines
            self._lines = []
            yield from shown
            time.sleep(0.05)
        yield from self._lines

    @override
    def show(self, text: object) -> None:
        """Keep a text for `lines`."""
        self._lines += str(text).splitlines()

    @override
    def _put(self, key: bytes, value: bytes, timeout_s: float) -> None:
        """Write a key, and wait for the answer in a way that the lesson can interrupt."""
        self._lab.answer(self.client.put_nowait(key, value, timeout_s))

    @override
    def _default_duration(self, verb: Action, step: Step) -> Options:
        """Give a fault no duration unless it needs one, so that a killed node stays down while the class talks."""
        return super()._default_duration(verb, step) if verb.options["for_ms"] else {}
