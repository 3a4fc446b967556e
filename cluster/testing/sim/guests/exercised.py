"""Counts what the runs of a user's program have exercised, so that a pass says how much it is worth."""

from dataclasses import dataclass, field
from typing import Final

from cluster.external.workdir.mirror import listed_files
from cluster.testing.chaos.scenario.kinds import OF_LINKS

_NAMES_MAX: Final = 40
"""Further types count as "other", because a program may put anything into the type of a message."""
_DISCARDED: Final = (
    "note: discarded what the program wrote to {}; to keep a file, name it in the program's"
    " arguments or use an absolute path"
)


@dataclass(slots=True)
class Exercised:
    """The counts of one run, or the sums of many."""

    messages: dict[str, int] = field(default_factory=dict)
    """The messages that a node has received from another node, by type."""
    sent: int = 0
    """All messages to other nodes, also the lost ones."""
    wal: dict[str, int] = field(default_factory=dict)
    """The requests to `wal`, by type."""
    effects: dict[str, int] = field(default_factory=dict)
    """How many messages or nodes each nemesis has hit. It has an entry of 0 only if the user asked for it."""
    restarts: int = 0
    interrupted: int = 0
    """Crashes directly after an operation of `wal`."""
    truncations: int = 0
    """How often a status has shown a shorter log than the one before it."""
    majorities: int = 0
    """Runs in which a bare majority has acknowledged a write."""
    adapter_errors: int = 0
    """Runs that the adapter could not finish. Each may hide a failure."""
    discarded: list[str] = field(default_factory=list)
    """Files that the program wrote in its current directory, and that the user does not get."""

    def merge(self, other: Exercised) -> None:
        """Add the counts of other runs."""
        for table in ("messages", "wal", "effects"):
            for name, amount in getattr(other, table).items():
                count(getattr(self, table), name, amount)
        for name in (
            "sent",
            "restarts",
            "interrupted",
            "truncations",
            "majorities",
            "adapter_errors",
        ):
            setattr(self, name, getattr(self, name) + getattr(other, name))
        self.discarded = sorted({*self.discarded, *other.discarded})[:_NAMES_MAX]

    @property
    def notes(self) -> list[str]:
        """What to tell the user once, after all runs."""
        return [_DISCARDED.format(listed_files(self.discarded))] if self.discarded else []

    @property
    def idle(self) -> list[str]:
        """The faults that the user asked for, and that had no effect."""
        return [name for name, amount in self.effects.items() if not amount]

    @property
    def is_incomplete(self) -> bool:
        """Whether an idle fault leaves the verdict open. As on real time, unused links need no faults."""
        return any(self.sent or name not in OF_LINKS for name in self.idle)

    @property
    def caveat(self) -> str:
        """Which faults had no effect, and why; empty if all had one."""
        if not self.idle:
            return ""
        text = f"--nemesis {','.join(self.idle)} had no effect"
        if not self.is_incomplete:
            return f"{text}, because the nodes sent each other no messages"
        if "members" in self.idle:
            return (
                f"{text}; a program must offer changes_members in init_ok, and acknowledge a change"
            )
        text += "; each seed uses only some faults, so try more seeds"
        return text + (
            " (forwarded requests are never duplicated)" if "duplicate" in self.idle else ""
        )

    def lines(self) -> list[str]:
        """Return the counts for a person."""
        return [
            f"messages:   {_listed(self.messages)}",
            f"wal:        {_listed(self.wal)}",
            f"fault hits: {_listed(self.effects)}",
            (
                f"recovery:   restarts {self.restarts:,}, crashes at a wal operation {self.interrupted:,},"
                f" log truncations {self.truncations:,}, bare majorities {self.majorities:,}"
            ),
        ]


def count(table: dict[str, int], name: str, amount: int = 1) -> None:
    """Add to one of the tables of `Exercised`."""
    if name not in table and len(table) >= _NAMES_MAX:
        name = "other"
    table[name] = table.get(name, 0) + amount


def _listed(table: dict[str, int]) -> str:
    names = sorted(table, key=lambda name: (-table[name], name))
    return ", ".join(f"{name} {table[name]:,}" for name in names) or "none"
