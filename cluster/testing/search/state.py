"""What a search knows. It is stored after each run, so that an interrupted search can continue."""

from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from cluster.common.exits import UsageError

STATE: Final = "search.json"
VERSION: Final = 1
DURING: Final = "during "


class Setup(Struct, frozen=True):
    """A run without its faults."""

    nodes: int
    workload: str
    rate_factor: float = 1
    value_bytes: int = 0
    """0: the workload's own."""
    is_expensive: bool = False
    settings: tuple[str, ...] = ()


class Point(Struct):
    """A crash point: an operation on a kind of file, during an activity of the node."""

    point: str
    """As for `disk at`."""
    files: str
    activity: str
    """One of those in `points`, or `DURING` and the name of an operator's action."""
    sightings: int = 0
    setups: list[Setup] = []
    """The last few under which a run has seen it."""
    tries: dict[str, int] = {}
    hits: dict[str, int] = {}
    """Both by effect: "kill" or "powercut"."""
    is_left_out: bool = False

    @property
    def action(self) -> str:
        """The operator's action that reaches it; empty if there is none."""
        return self.activity.removeprefix(DURING) if self.activity.startswith(DURING) else ""

    @property
    def place(self) -> str:
        """A text such as "before the rename of data/log.*"."""
        _, operation, moment = self.point.split(".")
        return f"{moment} the {operation} of {self.files}"

    @property
    def name(self) -> str:
        """The place and the activity."""
        return f"{self.place}, {self.activity}"


class Failure(Struct):
    """Failed runs with one symptom."""

    symptom: str
    reason: str
    traits: list[str]
    """The ingredients that tell it from other failures with this symptom: a power cut, and actions."""
    found_s: float
    kinds: list[str]
    """The kinds of fault that all its runs have had, or that its smallest run needs."""
    reports: list[str]
    runs: int = 1
    load: list[str] = []
    """The other ingredients that all its runs have had."""
    evidence: list[str] = []
    """The first lines of the check, or the last error of a node that crashed. Then the other failed checks."""
    steps: list[str] = []
    frequency: str = ""
    folder: str = ""
    """The bug report; empty until the failure is shrunk."""
    notes: list[str] = []
    """What the folder needs, and where it may have secrets."""
    overlaps: int = 0
    """How many of its runs had begun before one of their ingredients was left out."""


class KeptRun(Struct):
    """A failed run that the search will play again."""

    report: str
    seed: int
    setup: Setup
    episodes: list[tuple[str, Point | None, str]]
    """The fields of each `Episode`."""
    number: int = 0


class Tally(Struct):
    """In how many runs a goal was drawn, and in how many it took effect."""

    group: str
    tries: int = 0
    hits: int = 0
    is_left_out: bool = False
    """It needs an ingredient that is suspected of a failure."""


class Doubt(Struct):
    """Inconclusive runs, with the reason and the report of the first."""

    reason: str
    report: str
    runs: int = 0


class State(Struct):
    """One search."""

    identity: str
    """A digest of the nodes and the options."""
    seed: int
    version: int = VERSION
    system: str = ""
    spent_s: float = 0
    is_over: bool = False
    outcomes: dict[str, int] = {}
    kinds: dict[str, int] = {}
    """How many runs each kind of fault has had."""
    effects: dict[str, int] = {}
    """How often each has taken effect."""
    reached: dict[str, int] = {}
    working_settings: set[str] = set()
    has_roles: bool = False
    start_s: float = 2
    """How long a node took to be ready after its last restart."""
    points: dict[str, Point] = {}
    failures: list[Failure] = []
    unconfirmed: dict[str, list[Doubt]] = {}
    """By check, the failures that a busy machine could cause and that have not come again."""
    excluded: dict[str, str] = {}
    """The ingredients that are no longer drawn, each with the reason."""
    doubts: dict[str, Doubt] = {}
    """By check."""
    unchecked: dict[str, int] = {}
    """What the runs that passed did not check, and how many they are."""
    running: str = ""
    """The runs that have begun and have no verdict yet."""
    goals: dict[str, Tally] = {}
    listed: set[str] = set()
    """The ingredients with which a run has listed its crash points."""
    unrepeated: list[KeptRun] = []
    """Those of `unconfirmed` that wait for their repeat."""
    unshrunk: list[KeptRun] = []
    """The first run of each failure, until it is shrunk."""
    shrunk_s: float = 0
    """The time that shrinking has taken."""
    directory: str = ""
    """Where it was stored. Its texts name files there."""

    @property
    def runs(self) -> int:
        """How many runs have ended."""
        return sum(self.outcomes.values())

    def save(self, directory: Path) -> None:
        """Replace the file. Raises OSError."""
        new, self.directory = directory / f"{STATE}.new", str(directory.absolute())
        new.write_bytes(msgspec.json.encode(self))
        new.replace(directory / STATE)


def read_state(directory: Path) -> State:
    """Read what `State.save` wrote, also after its directory has moved. Raises `UsageError`."""
    advice = "remove that directory, or choose another --out"
    try:
        state = msgspec.json.decode(text := (directory / STATE).read_bytes(), type=State)
        if state.directory:
            old, new = (
                msgspec.json.encode(f"{x}/")[1:-1] for x in (state.directory, directory.absolute())
            )
            state = msgspec.json.decode(text.replace(old, new), type=State)
    except (OSError, ValueError, msgspec.DecodeError) as error:
        raise UsageError(f"{directory / STATE}: {error}; {advice}") from None
    if state.version != VERSION:
        raise UsageError(f"{directory / STATE}: another release of raftdeck wrote it; {advice}")
    return state


def count(counts: dict[str, int], name: str, amount: int = 1) -> None:
    """Add to one of the counters."""
    counts[name] = counts.get(name, 0) + amount
