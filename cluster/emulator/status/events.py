"""What happens to a cluster, as its supervisor reports it."""

import re
from dataclasses import dataclass
from typing import Final, Literal

EVENTS_MAX: Final = 64
"""Events in a frame. Older ones can be requested by number."""
EXITED: Final = "exited"
"""The kind of event for a server that has ended on purpose, and is restarted."""
Cause = Literal["user", "system"]
"""The cause of an event: a person (or script) through the supervisor, or anything else."""
_TOPICS: Final = {
    "hindered": "unhealthy", "audited": "loss check", "stretched": "timeout", "fault bites": "disk fault",
    "doubt": "warning", "thawed": "resumed",
}  # fmt: skip
"""Recordings and JSON have these kinds, whose names do not explain themselves."""


@dataclass(frozen=True, slots=True)
class Event:
    """An event, numbered from 1 by the supervisor.

    Its cause is a person (or script) with a verb (`cause` "user"), the `step` of a scenario if that is
    not empty, or the system. `effect` is a measured value; empty if nothing was measured.
    """

    sequence: int
    unix_ms: int
    cause: Cause
    kind: str
    node: int | None
    text: str
    effect: str = ""
    step: str = ""
    group: int | None = None

    @property
    def exit_number(self) -> int | None:
        """The exit code of a process that has ended, or minus its signal; None for other events.

        It is parsed from `effect`, because recordings store it only there.
        """
        found = re.match(r"exit (-?\d+)\b", self.effect)
        return int(found[1]) if found else None

    @property
    def topic(self) -> str:
        """The kind as readable text."""
        return _TOPICS.get(self.kind, self.kind)

    @property
    def by(self) -> str:
        """Who caused the event, as readable text: "step 3" of a scenario, "you" or "the system"."""
        if self.step:
            return f"step {self.step}"
        return "you" if self.cause == "user" else "the system"
