"""What a supervisor reports of its faults: whether each is active, and its *proof*, a text about its observed effect."""

import re
from dataclasses import dataclass, field
from typing import Final, override

HOLD: Final = "net-hold"
"""The verb that holds messages and timers."""
COMPACTED_AT: Final = "compacted at revision"
"""In the proof of a fault that has compacted etcd's history."""
NO_SERVICE: Final = "no service has run yet"
"""In the proof of a fault that only a user's service can get."""
NO_RACE: Final = "no race: "
"""In the proof of a `client race` that has held its request in vain. The reason follows."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CutTruth:
    """What a power cut did to the own files of one node."""

    node: int
    lost_bytes: int = 0
    lost_names: int = 0
    """Creations, renames and removals that it undid."""
    is_unused: bool = False
    """The node had stored nothing that a cut can reach."""
    missed: tuple[str, ...] = ()
    """Why unsynced changes may have survived."""
    lost_files: tuple[tuple[str, str], ...] = ()
    """Up to 20 paths that it changed, empty files first. Each has a sentence that names the missing sync."""


@dataclass(frozen=True, slots=True)
class FaultTruth:
    """A fault, numbered from 1 by the supervisor. `strikes` counts how often it took effect, and `proof` describes that."""

    number: int
    action: str
    nodes: tuple[int, ...]
    text: str
    """The command for it: "net delay n2 --by 50ms"."""
    began_unix_ms: int
    ended_unix_ms: int | None
    left_ms: int | None
    """None if it has ended, or has no set end."""
    strikes: int
    proof: str
    unnoticed: bool = False
    """Whether a node started from the files that it damaged."""
    links: tuple[tuple[int, int], ...] = ()
    """Sender and receiver of the links that it affects now."""
    sign: str = ""
    """What it does to them, in four characters."""
    cut_messages: tuple[str, ...] = field(default=(), kw_only=True)
    """The types of messages of which it lets none arrive, if it lets the others pass."""
    operation: str = field(default="", kw_only=True)
    """The disk operation that was given with `--on`, such as "write"."""
    doubt: str = field(default="", kw_only=True)
    """Why a power cut may differ from a real one, or which step of a declared fault has failed. A run with such a fault can neither pass nor fail."""
    is_repairable: bool = field(default=False, kw_only=True)
    """Whether it damaged the own files of a server or program, which may refuse them or start from them."""
    own_files: tuple[CutTruth, ...] = field(default=(), kw_only=True)
    """For a power cut of servers or programs: its effect on each node."""
    delay_ms: int = field(default=0, kw_only=True)
    """How long it may hold back a message on its `links`."""

    def cuts(self, kind: str, sender: int, receiver: int) -> bool:
        """Tell whether the fault drops the messages of type `kind` on a link; False for a fault that cuts all types."""
        return kind in self.cut_messages and (sender, receiver) in self.links

    def cuts_appends(self, sender: int, receiver: int) -> bool:
        """Tell whether the fault drops the Appends from the leader `sender` to `receiver`, or their replies."""
        return self.cuts("Append", sender, receiver) or self.cuts("AppendReply", receiver, sender)

    @override
    def __str__(self) -> str:
        """Return one line: the fault's command, its state or remaining time, and its observed effect."""
        state = "stands" if self.ended_unix_ms is None else "over"
        left = state if self.left_ms is None else f"{self.left_ms / 1000:.1f} s left"
        return f"{self.text} ({left}): {self.proof}"


def without_duration(text: str) -> str:
    """Remove the option `--for` from a fault's command. The fault may have ended earlier, so it would mislead."""
    return re.sub(r" --for [^\s,]+", "", text)
