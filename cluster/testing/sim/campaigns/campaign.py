"""Runs many seeds, and reports each failure with the command that repeats it."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from time import process_time
from typing import cast, override

from cluster.testing.check.finding import Verdict
from cluster.testing.sim.campaigns.judges import JudgeError, WorldResult, judge_run
from cluster.testing.sim.checks.coverage import Coverage
from cluster.testing.sim.checks.shadow_state import InvariantError
from cluster.testing.sim.guests.exercised import Exercised
from cluster.testing.sim.world.plan import DEFAULT_PROFILE, Profile, draw_plan
from cluster.testing.sim.world.world import RefusalError, World


@dataclass(frozen=True, slots=True)
class SeedFailure:
    """A failed seed: what failed, when, and how to repeat it."""

    seed: int
    kind: str
    """Name of the invariant, or of the exception's type."""
    text: str
    at_ns: int
    option: str = ""
    """Further options that the command needs to repeat it."""
    profile: Profile | None = None
    """The profile of its plan; None if the plan was not drawn."""

    @property
    def command(self) -> str:
        """The command that runs this seed again, with its trace."""
        return f"raftdeck sim replay {self.seed}{self.option}"

    @override
    def __str__(self) -> str:
        return f"seed {self.seed} at {self.at_ns / 1e9:.6f} s: {self.text}\n  {self.command}"


RunSeed = Callable[[int], WorldResult | SeedFailure]


@dataclass(slots=True)
class Campaign:
    """The sum over many seeds."""

    seeds: int = 0
    operations: int = 0
    acked: int = 0
    unknown: int = 0
    faults: int = 0
    turns: int = 0
    elections: int = 0
    copies: int = 0
    virtual_ns: int = 0
    events: int = 0
    cpu_s: float = 0.0
    failures: list[SeedFailure] = field(default_factory=list)
    coverage: Coverage = field(default_factory=Coverage)
    corpus: list[int] = field(default_factory=list)
    """Seeds that covered something that no earlier seed had."""
    brought: dict[int, Coverage] = field(default_factory=dict)
    """What each of these seeds was the first to cover."""
    undecided: int = 0
    """Seeds of a user's program without a verdict."""
    why_undecided: str = ""
    why_untested: str = ""
    """The reason of one of those seeds, if the other seeds cannot make up for it."""
    warnings: list[str] = field(default_factory=list)
    exercised: Exercised = field(default_factory=Exercised)
    """Only for a user's program."""
    interrupted: bool = False
    """Whether Ctrl-C ended it early. Its seeds may then have gaps."""

    @property
    def verdict(self) -> Verdict:
        """Unknown if most seeds could not be judged, if an adapter failed, or if a fault had no effect or missed the data."""
        if self.failures:
            return Verdict.FAIL
        is_open = 2 * self.undecided > self.seeds or self.exercised.is_incomplete
        is_open |= self.exercised.adapter_errors > 0 or bool(self.why_untested)
        return Verdict.UNKNOWN if is_open or self.interrupted else Verdict.PASS

    @property
    def undecided_text(self) -> str:
        """How many seeds have no verdict, and why one has none."""
        why = self.why_untested or self.why_undecided
        return f"{self.undecided} of {self.seeds} seeds have no verdict; for example, {why}"

    def warn(self, warnings: Iterable[str]) -> None:
        """Keep the first few different warnings."""
        self.warnings = list(dict.fromkeys([*self.warnings, *warnings]))[:_WARNINGS_MAX]

    @property
    def ms_per_seed(self) -> float:
        """CPU time per seed in ms."""
        return 1000 * self.cpu_s / max(1, self.seeds)

    def merge(self, other: Campaign) -> None:
        """Add the results of another campaign. Its new coverage is compared with ours again."""
        for name in _SUMS:
            setattr(self, name, getattr(self, name) + getattr(other, name))
        self.failures += other.failures
        self.why_undecided = self.why_undecided or other.why_undecided
        self.why_untested = self.why_untested or other.why_untested
        self.warn(other.warnings)
        self.exercised.merge(other.exercised)
        known = Coverage()
        known.merge(self.coverage)
        for seed in other.corpus:
            new = other.brought[seed].beyond(known)
            if new.size:
                self.corpus.append(seed)
                self.brought[seed] = new
                known.merge(new)
        self.coverage.merge(other.coverage)

    def reached(self, seed: int, coverage: Coverage) -> None:
        """Note what a seed has covered."""
        new = coverage.beyond(self.coverage)
        if new.size:
            self.corpus.append(seed)
            self.brought[seed] = new
        self.coverage.merge(coverage)

    def add(self, outcome: WorldResult | SeedFailure) -> None:
        """Count one seed."""
        self.seeds += 1
        if isinstance(outcome, SeedFailure):
            self.failures.append(outcome)
            return
        self.operations += outcome.operations
        self.acked += outcome.acked
        self.unknown += outcome.unknown
        self.faults += outcome.faults
        self.turns += outcome.turns
        self.events += outcome.events
        self.elections += outcome.elections
        self.copies += outcome.copies
        self.virtual_ns += outcome.virtual_ns


_WARNINGS_MAX = 5
_SUMS = (
    "seeds", "operations", "acked", "unknown", "faults", "turns", "elections", "copies",
    "virtual_ns", "events", "cpu_s", "undecided",
)  # fmt: skip


def run_seed(seed: int, *, profile: Profile = DEFAULT_PROFILE) -> WorldResult | SeedFailure:
    """Run one seed. A failure is returned, not raised."""
    return outcome_of(World(draw_plan(seed, profile)))


def traced(world: World) -> tuple[WorldResult | SeedFailure, str]:
    """Run a world that keeps a trace."""
    outcome = outcome_of(world)
    assert world.trace is not None
    if isinstance(outcome, SeedFailure):
        world.note(f"FAILED {outcome.text}")
    return outcome, world.trace.text()


def run_campaign(seeds: Iterable[int], *, run: RunSeed = run_seed) -> Campaign:
    """Run seeds and add up their results. `run` runs one seed."""
    campaign = Campaign()
    for seed in seeds:
        started = process_time()
        outcome = run(seed)
        campaign.cpu_s += process_time() - started
        campaign.add(outcome)
    return campaign


def outcome_of(world: World) -> WorldResult | SeedFailure:
    """Run a world and judge it. Every exception is returned as a failure."""
    try:
        world.run()
        return judge_run(world)
    except Exception as error:  # every exception of a simulated cluster is a finding of this seed
        kind = type(error).__name__
        if isinstance(error, InvariantError | JudgeError | RefusalError):
            kind = error.name
        place = _place(error)
        text = f"{type(error).__name__}: {error}{place}"
        profile = f" --profile {world.plan.profile}" if world.plan.profile else ""
        option = world.option or profile
        drawn = cast("Profile | None", world.plan.profile or None)
        return SeedFailure(world.plan.seed, kind, text, world.heap.now, option, drawn)


def _place(error: BaseException) -> str:
    """Name the line that raised, unless the error explains itself."""
    if str(error) and not isinstance(error, KeyError | IndexError | TypeError | AttributeError):
        return _line(error) if type(error) is AssertionError else ""
    return _line(error)


def _line(error: BaseException) -> str:
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    if trace is None:
        return ""
    code = trace.tb_frame.f_code
    return f" [{code.co_filename.rpartition('/')[2]}:{trace.tb_lineno} {code.co_name}]"
