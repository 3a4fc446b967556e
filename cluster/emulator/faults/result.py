"""What a verb of `cluster.emulator.faults.table` returns."""

from dataclasses import asdict, dataclass
from typing import Any, Final

ACTION_SCHEMA: Final = "raftdeck.action/1"


@dataclass(frozen=True, slots=True)
class ActionResult:
    """A verb that took effect: on which nodes, their new states, and notes for the user.

    `states` are `ProcessState` values by "nI". `notes` say what `random` picked and what was skipped.
    """

    action: str
    selector: str
    nodes: tuple[int, ...]
    states: dict[str, str]
    notes: tuple[str, ...] = ()
    fault: int = 0
    """The number of the fault (`LocalCluster.faults`); 0 if the verb is no fault."""

    def encode(self) -> dict[str, Any]:
        """Return the JSON document of `--json`."""
        return {"schema": ACTION_SCHEMA} | asdict(self)
