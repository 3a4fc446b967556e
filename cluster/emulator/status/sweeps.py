"""What a sweep has measured. The supervisor runs it (`cluster.emulator.supervisor.sweeper`), and frames carry it.

A *sweep* measures the cluster at several values of one *knob*, which is a setting that can change while the cluster runs.
"""

from dataclasses import asdict, dataclass
from typing import Any, Final, Literal, NamedTuple, get_args

from cluster.emulator.status.knobs import Knobs
from cluster.emulator.status.significance import (
    SAME,
    SURE,
    Difference,
    MachineLoad,
    Spread,
    compare,
    mean_load,
    spread_of,
    worst_load,
)

SWEEP_SCHEMA: Final = "raftdeck.sweep/1"
SWEEP_STEP: Final = "sweep"
"""The `Event.step` of the changes that a sweep makes."""
ROUNDS: Final = 3
"""The default, and the least number of turns whose spread is trusted."""

FigureName = Literal[
    "writes_per_s",
    "p50_ms",
    "p99_ms",
    "entries_per_fsync",
    "user_mb_per_s",
    "amplification",
    "engine_mb",
    "reads_per_s",
    "read_p50_ms",
    "stale_per_s",
    "leaderless_ms",
    "elections_per_min",
]
FIGURE_NAMES: Final[tuple[FigureName, ...]] = get_args(FigureName)


@dataclass(frozen=True, slots=True, kw_only=True)
class SweepTurn:
    """Two seconds of the cluster's own load at one value, or more on emulated hardware. None is unknown."""

    value: bool | int | float | str
    writes_per_s: float
    p50_ms: float | None = None
    p99_ms: float | None = None
    entries_per_fsync: float | None = None
    user_mb_per_s: float | None = None
    amplification: float | None = None
    engine_mb: float | None = None
    machine: MachineLoad | None = None
    reads_per_s: float | None = None
    read_p50_ms: float | None = None
    stale_per_s: float | None = None
    leaderless_ms: float | None = None
    """In a sweep of a timer: the time from freezing the leader until another node leads."""
    elections_per_min: float | None = None
    """In a sweep of a timer: new terms while no node had failed."""
    prepared_mb_per_s: float | None = None
    """The zeros with which all nodes prepared segments. `amplification` leaves them out."""
    allowed_mb_per_s: float | None = None
    """What emulated hardware allows for `user_mb_per_s`, by formula."""
    is_steady: bool | None = None
    """On emulated hardware: whether the rate had settled within the run."""
    is_overloaded: bool = False
    """Whether Poisson arrivals queued up. Then the latency grows with the length of the run."""


class SweepPoint(NamedTuple):
    """One metric at one value of the knob."""

    value: bool | int | float | str
    spread: Spread | None
    """None without a measurement."""
    difference: Difference | None
    """From the first value; None for that value itself, and without a measurement."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Sweep:
    """The values of one knob, measured in alternating runs. One run at one value is a *turn*."""

    number: int
    knob: str
    values: tuple[bool | int | float | str, ...]
    rounds: int
    knobs: Knobs
    """The settings before the sweep, which return after it."""
    turns: tuple[SweepTurn, ...] = ()
    """In the order of time."""
    state: Literal["measuring", "restoring", "ended"] = "measuring"
    problem: str = ""
    """Why it has ended early, or why the settings have not returned."""

    @property
    def turns_planned(self) -> int:
        """How many runs a complete sweep has."""
        return self.rounds * len(self.values)

    @property
    def machine(self) -> MachineLoad | None:
        """The machine's mean load at the knob value where that load casts the most doubt on the results."""
        return worst_load(
            mean_load(turn.machine for turn in self._turns_at(value)) for value in self.values
        )

    @property
    def is_emulated(self) -> bool:
        """Whether any run used emulated hardware. Only then is `MachineLoad.behind` measured."""
        return any(turn.machine and turn.machine.behind is not None for turn in self.turns)

    @property
    def host_limited(self) -> tuple[bool | int | float | str, ...]:
        """The values at which this computer did not keep up with emulated hardware."""
        loads = {
            value: mean_load(turn.machine for turn in self._turns_at(value))
            for value in self.values
        }
        return tuple(value for value, load in loads.items() if load and load.is_behind)

    @property
    def unsteady(self) -> str:
        """A warning about the runs that were overloaded, or else about those whose rate did not settle; empty if none."""
        if overloaded := [turn.value for turn in self.turns if turn.is_overloaded]:
            where = f"in {len(overloaded)} of {len(self.turns)} runs"
            if self.knob == "rate":
                where = f"at {', '.join(f'{rate:g}/s' for rate in dict.fromkeys(overloaded))}"
            return f"overloaded {where}"
        # None means that steadiness was not checked.
        count = sum(turn.is_steady is False for turn in self.turns)
        return f"the rate was not steady in {count} of {len(self.turns)} runs" if count else ""

    def curve(self, figure: FigureName = "writes_per_s") -> list[SweepPoint]:
        """Return a metric's median and spread at each value, and how it differs from the first value."""
        spreads = [
            spread_of(getattr(turn, figure) for turn in self._turns_at(value))
            for value in self.values
        ]
        is_brief = len(self.turns) < ROUNDS * len(self.values)
        machine = self.machine
        is_disturbed = machine is not None and machine.is_disturbed
        # Few or disturbed runs are noisy, so a difference must be larger to count.
        least_factor = SURE if is_brief or is_disturbed else SAME
        points = []
        for index, (value, spread) in enumerate(zip(self.values, spreads, strict=True)):
            difference = compare(spreads[0], spread, least_factor) if index > 0 and spread else None
            points.append(SweepPoint(value, spread, difference))
        return points

    @property
    def is_of_open_loop(self) -> bool:
        """Whether the sweep varies the rate of Poisson arrivals. Then its result is a curve of latency against throughput."""
        return self.knob == "rate" and self.knobs.arrivals == "poisson"

    def throughputs(self) -> list[float | None]:
        """Return the median writes per second at each value."""
        return [point.spread.median if point.spread else None for point in self.curve()]

    def encode(self) -> dict[str, Any]:
        """Return the JSON document of `raftdeck tune --sweep --json`."""
        machine = None
        if load := self.machine:
            machine = asdict(load) | {
                "saturated": load.is_saturated,
                "disturbed": load.is_disturbed,
            }
        return {
            "schema": SWEEP_SCHEMA,
            **asdict(self),
            "emulated": self.is_emulated,
            "host_limited": self.host_limited,
            "curves": {name: [*map(_encoded, self.curve(name))] for name in FIGURE_NAMES},
            "machine": machine,
        }

    def _turns_at(self, value: object) -> list[SweepTurn]:
        return [turn for turn in self.turns if turn.value == value]


def _encoded(point: SweepPoint) -> dict[str, Any]:
    """Return a point as one flat JSON object, with null for what is unknown."""
    spread = point.spread._asdict() if point.spread else dict.fromkeys(Spread._fields)
    difference = (
        point.difference._asdict() if point.difference else dict.fromkeys(Difference._fields)
    )
    return {"value": point.value} | spread | difference
