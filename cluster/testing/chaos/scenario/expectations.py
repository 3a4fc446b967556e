"""The `expect` and the `send` of a step as values. Each is parsed once, and `str` prints it."""

import re
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, Literal, override

from cluster.common.exits import UsageError
from cluster.common.text.suggestions import did_you_mean
from cluster.emulator.status.conditions import parse_conditions
from cluster.emulator.status.expectation import Expectation
from cluster.emulator.status.expected_catch_up import RETURN_OF, parse_return
from cluster.emulator.status.logs import parse_logs


class Expect(Expectation, StrEnum):
    """The expectations without arguments that any scenario can have."""

    WRITES = "writes"
    NO_WRITES = "no writes"
    STRIKE = "strike"
    EQUAL_REPLICAS = "equal replicas"


OF_WRITES: Final = (Expect.WRITES, Expect.NO_WRITES)


class Directed(Expectation, StrEnum):
    """Those that need a user's Raft (`cluster.testing.kinds.program.directed`)."""

    READS = "reads"
    ONE_LEADER = "one leader"
    NO_LEADER = "no leader"
    NO_NEW_LEADER = "no new leader"
    CAMPAIGNS = "campaigns"
    CAUGHT_UP = "caught up"
    COMPACTED = "compacted"
    SESSIONS = "sessions"
    SESSIONS_TWICE = "sessions twice"
    ONCE = "once"
    SAME_VOTERS = "same voters"


_PLAIN: Final[dict[str, Expectation]] = {str(one): one for one in (*Expect, *Directed)}


@dataclass(frozen=True, slots=True)
class LeaderNot(Expectation):
    """A node other than these leads."""

    selector: str

    @override
    def __str__(self) -> str:
        return f"leader not {self.selector}"


@dataclass(frozen=True, slots=True)
class VotersChanged(Expectation):
    """The leader of a user's Raft commits a membership change."""

    change: Literal["added", "removed"]
    selector: str

    @override
    def __str__(self) -> str:
        return f"{self.change} {self.selector}"


def parse_expectation(text: str) -> Expectation:
    """Read the `expect` of a step. Raises `UsageError`."""
    if text in _PLAIN:
        return _PLAIN[text]
    if text.startswith("leader not "):
        return LeaderNot(text.removeprefix("leader not "))
    if text.startswith("added "):
        return VotersChanged("added", text.removeprefix("added "))
    if text.startswith("removed "):
        return VotersChanged("removed", text.removeprefix("removed "))
    if text.startswith(RETURN_OF):
        return parse_return(text)
    if text.startswith("logs "):
        return parse_logs(text)
    if "=" in text:
        return parse_conditions(text)
    near = did_you_mean(text, [*_PLAIN, "healthy=all", "leader=1", "caughtup=all"])
    valid = f"{', '.join(Expect)}, or a condition such as healthy=all"
    raise UsageError(f"expect: there is no {text!r}{near}; choose from: {valid}")


class Sent(StrEnum):
    """What a step can send."""

    READ = "read"
    WRITE = "write"
    ADD = "add"
    REMOVE = "remove"
    STOP = "stop"
    """No request: the workload ends."""


@dataclass(frozen=True, slots=True)
class Send:
    """Requests for a user's nodes."""

    kind: Sent
    to: str = "all"
    """A selector."""
    count: int = 1
    """Writes for each node."""
    member: str = ""
    """A selector for the node that joins or leaves."""

    @property
    def selectors(self) -> list[str]:
        """All that it has."""
        return [self.to, self.member] if self.member else [self.to]

    @override
    def __str__(self) -> str:
        if self.kind is Sent.STOP:
            return str(self.kind)
        if self.member:
            return f"{self.kind} {self.member} to {self.to}"
        count = f" {self.count}" if self.count > 1 else ""
        return f"{self.kind}{count} to {self.to}"


def parse_send(text: str) -> Send:
    """Read the `send` of a step. Raises `UsageError`."""
    match text.split():
        case ["stop"]:
            return Send(Sent.STOP)
        case ["read" | "write" as kind, "to", selector]:
            return Send(Sent(kind), selector)
        case ["write", count, "to", selector] if re.fullmatch("[1-9][0-9]?", count):
            return Send(Sent.WRITE, selector, int(count))
        case ["add" | "remove" as kind, member, "to", selector]:
            return Send(Sent(kind), selector, member=member)
    raise UsageError(
        'send: write it as "read to leader" or "write 3 to n2", with at most 99 writes, as "remove n1 to leader", or as "stop"'
    )
