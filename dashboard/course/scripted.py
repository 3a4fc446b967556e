"""Plays the steps that a lesson shares with scenarios and chaos scripts, with their player.

A lesson runs a command as the real `raftdeck`, so that a class sees its real output. That program knows neither the names
of earlier steps nor the other keys of a scenario's step, and it ends a fault after 10 s. Such steps are played here.
"""

from __future__ import annotations

import re
import time
from collections.abc import Collection, Iterator
from typing import Protocol

from cluster.client.api import Client
from cluster.client.future import ClientFuture
from cluster.common.exits import CommandError
from cluster.emulator.faults.options import SELECTING, Options
from cluster.emulator.local import LocalCluster
from cluster.testing.chaos.play.story import Stage
from cluster.testing.chaos.scenario.checks import check_step
from cluster.testing.chaos.scenario.commands import is_fault, parse_command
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


def is_shared(line: str) -> bool:
    """Tell whether a scenario has this command, in this form."""
    try:
        if is_fault(line):
            parse_command(line)
        else:
            check_step(Step(do=line), ())
    except CommandError:
        return False
    return True


def is_plain(step: Step) -> bool:
    """Tell whether a step is only a command."""
    return step == Step(do=step.do)


def needs_player(line: str, names: Collection[str]) -> bool:
    """Tell whether a command has another meaning in a scenario than in a shell."""
    try:
        verb, selector, options = parse_command(line)
    except CommandError:  # it is no fault, or has an option that only the real command knows
        return False
    selectors = ",".join([selector, *(str(options.get(key, "")) for key in SELECTING)])
    has_name = any(term in names for term in re.split(",-?", selectors))
    return has_name or bool(verb.options.get("for_ms") and "for_ms" not in options)


class LabStage(Stage):
    """The stage of a lab's cluster. It collects its lines, because a lesson draws its own screen."""

    def __init__(self, lab: _Lab) -> None:
        super().__init__(lab.cluster, lab.client, waits=False, fault_s=FOR_MS_MAX // 1000)
        self._lab, self._lines = lab, list[str]()
        self.tell = self.show

    def plays(self, line: str) -> bool:
        """See `needs_player`."""
        return needs_player(line, self._names.keys() - {""})

    def lines(self, step: Step) -> Iterator[str]:
        """Play a step, and yield its commands and results. Raises `CommandError`."""
        self._lines = []
        for _ in self._perform(step):
            self._lab.check_interrupt()
            shown, self._lines = self._lines, []
            yield from shown
            time.sleep(0.05)
        yield from self._lines

    def show(self, text: object) -> None:
        """Keep a text for `lines`."""
        self._lines += str(text).splitlines()

    def _put(self, key: bytes, value: bytes, timeout_s: float) -> None:
        self._lab.answer(self.client.put_nowait(key, value, timeout_s))

    def _default_duration(self, step: Step) -> Options:
        """A killed node stays down however long the class talks."""
        has_default = parse_command(step.do).verb.options["for_ms"]
        return super()._default_duration(step) if has_default else {}
