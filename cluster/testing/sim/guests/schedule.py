"""The faults of a user's program as values, and the events for which they can wait."""

from dataclasses import dataclass
from typing import Final, override

from cluster.common.text.suggestions import choices
from cluster.testing.sim.guests.clock import TRUE_RATE
from cluster.testing.sim.world.outages import NOISE
from cluster.testing.sim.world.schedule import DEATHS, FaultKind, ScheduledFault

NEMESES: Final = {
    "partition": (FaultKind.CUT, FaultKind.BRIDGE, FaultKind.RING, FaultKind.STAR),
    "one-way": (FaultKind.CUT_IN, FaultKind.CUT_OUT),
    "loss": (FaultKind.LOSS,),
    "delay": (FaultKind.LATE,),
    "duplicate": (FaultKind.DUPLICATE,),
    "pause": (FaultKind.PAUSE,),
    "kill": (FaultKind.CRASH,),
    "powercut": (FaultKind.POWER, FaultKind.SLOW_DISK),
    "members": (FaultKind.MEMBERS,),
}
CHANGES: Final = ("leader", "candidate", "vote", "append", "commit")
"""A node wins, campaigns, votes for another, gets a longer log, or commits as the leader."""
MOMENTS: Final = (
    "start", "store", "sync", "synced", "repair", "rare-send", "rare-receive", "rare-write",
)  # fmt: skip
"""A node restarts, writes because of a peer's message, asks for a sync, learns of its end, cuts its log back, sends
or receives a rare type of message, or uses `wal` in a rare way."""
TRANSFERS: Final = ("snapshot-send", "snapshot-receive")
"""A node sends or receives a message whose type names a snapshot. Without one, the fault never strikes."""
VOTERS: Final = "voters"
"""The voters in a node's status change. If they never do, the fault never strikes."""
CUT_OFF: Final = "cut-off"
"""A leader is cut off. Only a change of members can wait for this."""
HEALING: Final = "healing"
"""A fault that waits for this keeps a minority away from `safety_ns` until the others have acknowledged a write.
If its victims are "leader", that minority includes the leader."""
ALL_TYPES: Final = 1000
NEMESIS_OF: Final = {
    **{kind: name for name, kinds in NEMESES.items() for kind in kinds},
    FaultKind.CLOCK_RATE: "clock-drift",
}
_KINDS: Final = tuple(NEMESIS_OF)
_EVENTS: Final = (*CHANGES, *MOMENTS, *TRANSFERS, VOTERS, HEALING)
_EVENTS_OF_MEMBERS: Final = ("leader", CUT_OFF)
ABSENCES: Final = (FaultKind.CUT, FaultKind.PAUSE, *DEATHS)


@dataclass(frozen=True, slots=True)
class GuestFault(ScheduledFault):
    """A fault that may wait for a change of status, or name its victims.

    A fault of the kind `members` is one request to the leader: `amount` 0 removes the victim, and 1 adds it.
    """

    after: str = ""
    """One of the events above. From `at_ns` on, the fault waits for it, and hits that node."""
    delay_ns: int = 0
    """From that change to the fault."""
    nodes: tuple[int, ...] = ()
    """If given, these are the victims."""
    operations: int = 0
    """A crash then waits for so many changes or syncs of its first victim's `wal`, and interrupts that step.
    If the plan cuts the program's own files, their syncs count too, and the crash comes just before the last."""
    types: int = ALL_TYPES
    """Noise hits this permille of the types of messages. If not all, a duplicate comes up to seconds later."""

    @override
    def __post_init__(self) -> None:
        ScheduledFault.__post_init__(self)
        if self.kind not in _KINDS:
            known = ", ".join(kind.value for kind in _KINDS)
            raise ValueError(
                f"kind: {self.kind.value} cannot be applied to a program; choose from: {known}"
            )
        events = _EVENTS_OF_MEMBERS if self.kind is FaultKind.MEMBERS else _EVENTS
        if self.after and self.after not in events:
            raise ValueError(f"after: there is no {self.after!r}{choices(self.after, events)}")
        if self.kind is FaultKind.MEMBERS and (self.amount > 1 or len(self.nodes) > 1):
            raise ValueError("members: name one node, with the amount 0 to remove or 1 to add it")
        refuse_negative(self, "at_ns", "duration_ns", "amount", "delay_ns", "operations")
        if self.kind in NOISE:
            require_permille(self, "amount", "types")
        elif self.types != ALL_TYPES:
            raise ValueError("types: only loss, late and duplicate can choose types of messages")
        if self.operations and (self.kind not in DEATHS or self.after == HEALING):
            raise ValueError(
                "operations: only crash and power faults can wait for a wal operation, and not"
                " with after: healing"
            )
        if self.kind is FaultKind.CLOCK_RATE and not 0 < self.amount <= 10 * TRUE_RATE:
            raise ValueError(f"amount: give a rate of 1 to 10000 permille, not {self.amount}")
        if self.after == HEALING and (
            self.kind not in ABSENCES or self.victims not in ("leader", "minority")
        ):
            raise ValueError(
                "after: healing needs a fault of the kind cut, pause, crash or power, whose"
                " victims are leader or minority"
            )


def refuse_negative(part: object, *names: str) -> None:
    """Raise ValueError if one of these fields is negative."""
    for name in names:
        if (value := getattr(part, name)) < 0:
            raise ValueError(f"{name}: {value} is negative; give 0 or more")


def require_permille(part: object, *names: str) -> None:
    """Raise ValueError unless these fields are 0 to 1000."""
    for name in names:
        if not 0 <= (value := getattr(part, name)) <= 1000:
            raise ValueError(f"{name}: give 0 to 1000 permille, not {value}")
