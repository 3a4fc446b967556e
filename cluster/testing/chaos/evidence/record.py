"""What a run leaves in its directory. It is written before it is judged, so it can be judged again.

history.jsonl    every request and answer (`raftdeck.history/1`); times are ns since the run began
faults.json      every fault with its proof
evidence.json    the scenario, the states of the nodes over time, events, messages, and what was found on the way
scenario.toml    the scenario as it ran
repro.sh         runs the scenario or the test again
output.log       what the command of `raftdeck run` printed
copy-N.log       what a copy of the user's service printed
logs/            the output of the nodes
failure-N/       a directory that failed the check of `raftdeck crash-test`, with check.sh to repeat it
data/            the cluster's data and recording; only if the run did not pass
results.json     the verdicts (`raftdeck.test/1`); report.html draws them
"""

import re
import shlex
import tempfile
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, fields, replace
from pathlib import Path
from typing import Any, Final

import msgspec

from cluster.common.exits import UnfitEnvironmentError, UsageError
from cluster.common.files.repro import REPRO, write_repro
from cluster.common.files.requests import Request
from cluster.common.names import NodeNames
from cluster.common.text.command_line import Command
from cluster.common.text.masking import masked
from cluster.emulator.status.catch_up import CatchUp
from cluster.emulator.status.events import Event
from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.status.figures import figures_of
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.guests import GuestReport
from cluster.emulator.status.hardware import described
from cluster.emulator.status.messages import GAP, MessageRecord, merged
from cluster.emulator.status.symbols import are_roles_inferred, standings, without_guesses
from cluster.testing.chaos.evidence.attempts import Attempt
from cluster.testing.chaos.evidence.copies import CopyRecord
from cluster.testing.chaos.evidence.crash import CrashRecord
from cluster.testing.chaos.evidence.exploration import ExplorationRecord
from cluster.testing.chaos.evidence.stored_findings import stored_finding, told_rules
from cluster.testing.chaos.scenario.commands import Fault
from cluster.testing.chaos.scenario.files import as_toml
from cluster.testing.chaos.scenario.script import Scenario, Step
from cluster.testing.chaos.scenario.stored_commands import stored_command
from cluster.testing.chaos.scenario.tables import (
    read_scenario,
    read_step,
    scenario_table,
    step_table,
)
from cluster.testing.check.finding import Finding
from wal.common.quantiles import quantile

EVIDENCE: Final = "evidence.json"
FAULTS: Final = "faults.json"
HISTORY: Final = "history.jsonl"
RESULTS: Final = "results.json"
REPORT: Final = "report.html"
SAMPLE_S: Final = 0.2
MESSAGES_MAX: Final = 20_000
"""About 5 MB. A longer run keeps the first and the last half of this number."""
REAL: Final = "raftdeck"
SIMULATED: Final = "raftdeck, simulated"
_MIDDLE: Final = 0
"""The number of the record that stands for those left out. No other record has it."""


@dataclass(slots=True)
class Sample:
    """The cluster at one moment. Memory and descriptors are by process: "n1", "supervisor"."""

    at_s: float
    states: dict[int, str]
    """By node, the name of its colour (`cluster.emulator.status.symbols`): leader, follower, down, …"""
    leaders: list[tuple[int, int]]
    """Term and number of every node that claims to lead group 0."""
    memory_mb: dict[str, float] = field(default_factory=dict)
    descriptors: dict[str, int] = field(default_factory=dict)
    terms: dict[int, int] = field(default_factory=dict, kw_only=True)
    """By node, its term in group 0."""
    figures: dict[str, float] = field(default_factory=dict, kw_only=True)
    """What the report charts, as far as it is known (`_charted`)."""
    inferred: list[tuple[int, int]] = field(default_factory=list, kw_only=True)
    """Like `leaders`, but inferred from a program's messages. Only the report reads them."""


def _leaders(frame: ClusterFrame) -> list[tuple[int, int]]:
    groups = ((part.node, part.group()) for part in frame.nodes)
    return [(state.term, node) for node, state in groups if state and state.role == "leader"]


def _charted(frame: ClusterFrame) -> dict[str, float]:
    leader = frame.leader()
    commits = [x for part in frame.nodes if (x := part.figure("commit")) is not None]
    batching = {
        part.node: part.rates.shown_entries_per_fsync
        for part in frame.nodes
        if part.fresh and part.rates and part.rates.shown_entries_per_fsync is not None
    }
    values = figures_of(frame)._asdict() | {
        "host_behind": frame.emulation and bool(frame.emulation.host_problem),
        "commit_max": max(commits, default=None),
        "commit_min": min(commits, default=None),
        "leader_per_fsync": batching.get(leader or 0),
        "others_per_fsync": quantile((x for n, x in batching.items() if n != leader), 0.5),
    }
    return {name: round(float(x), 3) for name, x in values.items() if isinstance(x, int | float)}


@dataclass(slots=True)
class CommandRecord:
    """What the command of `raftdeck run` did. Times are seconds since the run began."""

    words: list[str]
    connected_s: float | None = None
    ended_s: float = 0.0
    exit_code: int | None = None
    """Below zero: the signal that ended it."""
    output: list[tuple[float, str]] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class Aim:
    """One wait for a moment of one node, in order to strike then."""

    target: str
    """The moment in words."""
    is_hit: bool


@dataclass(slots=True)
class PlayedStep:
    """A step that began, whether it was written or drawn."""

    step: Step
    at_s: float
    """On the clock of `Step.at`, which stands still while a step is late."""
    command: Command | None = None
    """With the nodes that it was aimed at; None if no command took effect."""
    seed: int | None = None
    fault: int = 0


@dataclass(slots=True)
class Scope:
    """What the judge of a run's coverage needs besides its history and its faults."""

    nodes: list[str] = field(default_factory=list)
    """Those that the history names as the receivers of requests. Empty if the clients choose the node."""
    kinds: list[str] = field(default_factory=list)
    """The kinds of operation that the workload is meant to send."""
    reads: list[str] = field(default_factory=list)
    """The kinds that change no data, besides `last_reads.READS`."""
    late: list[int] = field(default_factory=list)
    """The faults that had not struck when the user's command ended."""
    healed_s: float | None = None
    """When the nodes had recovered from the last fault; None if they never did."""
    is_read_in_part: bool = False
    """The run or the time of its final requests ended before they could have covered the data."""
    are_writes_over: bool = False
    """The writes of a user's workload have ended for a reason that is no fault. A note names it."""
    arrivals: dict[int, list[float]] = field(default_factory=dict, kw_only=True)
    """By node, when it had a request of a client: the last time before each sample. Empty if nobody looked."""
    refusals: dict[int, list[float]] = field(default_factory=dict, kw_only=True)
    """By node, when it refused a connection of a user's program."""
    observed_s: float | None = field(default=None, kw_only=True)
    """Until when `arrivals` has the requests of a user's program; None if the verdict does not depend on them."""

    def is_write(self, attempt: Attempt) -> bool:
        """Tell whether an operation may change something."""
        return attempt.is_change and attempt.kind not in self.reads


@dataclass(slots=True)
class Evidence:
    """Everything that the judges and the report need, apart from the history."""

    scenario: Scenario
    seed: int
    system: str = REAL
    model: str = ""
    """The data type of the history; empty if the run has no workload."""
    began_unix_ms: int = 0
    seconds: float = 0.0
    """How long the workload ran."""
    unsent: int = 0
    """Operations of an open loop that were left out, because all clients were waiting."""
    story: list[tuple[float, str]] = field(default_factory=list)
    samples: list[Sample] = field(default_factory=list)
    events: list[Event] = field(default_factory=list)
    faults: dict[int, FaultTruth] = field(default_factory=dict)
    optional: list[int] = field(default_factory=list)
    """The faults that need not strike."""
    left_out: list[str] = field(default_factory=list)
    """The optional commands that could not be done."""
    found: list[Finding] = field(default_factory=list)
    """The verdicts that need the cluster itself."""
    messages: list[MessageRecord] = field(default_factory=list, kw_only=True)
    """In the order of time. Those of a user's nodes are too many, and are only in the recording."""
    command: list[str] = field(default_factory=list, kw_only=True)
    """The user's program with its arguments; empty for raftdeck's own nodes."""
    guests: GuestReport | None = field(default=None, kw_only=True)
    fault_links: dict[int, list[tuple[int, int]]] = field(default_factory=dict, kw_only=True)
    """With a user's nodes: the links of each fault that was seen to stand between two running nodes."""
    final_s: float | None = field(default=None, kw_only=True)
    """When the final requests began."""
    overloads: list[tuple[float, float]] = field(default_factory=list, kw_only=True)
    """Beginning and end of each time in which raftdeck could not keep up with a user's nodes."""
    sent: int | None = field(default=None, kw_only=True)
    """Operations of an open loop that began."""
    client: CommandRecord | None = field(default=None, kw_only=True)
    notes: list[str] = field(default_factory=list, kw_only=True)
    """They are shown with the verdict."""
    returns: list[CatchUp] = field(default_factory=list, kw_only=True)
    """The returns of nodes that began and ended during the run."""
    is_attended: bool = field(default=False, kw_only=True)
    """A person may cause any fault beside the steps, also with `kill`, as in the demo."""
    crash: CrashRecord | None = field(default=None, kw_only=True)
    """Only a crash test has it. Such a run has no cluster, and `found` has all its verdicts."""
    scope: Scope | None = field(default=None, kw_only=True)
    """None in the run of an earlier release."""
    arguments: list[str] = field(default_factory=list, kw_only=True)
    """The options that change a real server or its client, as a report shows them (`Setup.arguments`)."""
    relaxed: list[str] = field(default_factory=list, kw_only=True)
    """See `NodeSettings.relaxed_settings`."""
    hardware: list[str] = field(default_factory=list, kw_only=True)
    """Each emulated hardware that the samples have seen, in words."""
    aims: list[Aim] = field(default_factory=list, kw_only=True)
    played: list[PlayedStep] = field(default_factory=list, kw_only=True)
    told_rules: list[str] = field(default_factory=list, kw_only=True)
    """The broken rules of Raft that a failed step names, so that they need no finding of their own."""
    actions: list[str] = field(default_factory=list, kw_only=True)
    """The names of the declared faults that are an operator's actions."""
    requests: list[Request] | None = field(default=None, kw_only=True)
    """What the gateways got from a user's program; None if they did not record it."""
    request_cuts: list[float] = field(default_factory=list, kw_only=True)
    """When that record was full. It goes on only where a block of `explore` begins."""
    exploration: ExplorationRecord | None = field(default=None, kw_only=True)
    copies: list[CopyRecord] = field(default_factory=list, kw_only=True)
    """Those of the user's services."""
    repeat: str = field(default="", kw_only=True)
    """The line of the shell that repeats a test of pytest or of `raftdeck run`."""
    repeat_in: str = field(default="", kw_only=True)
    """The directory for that line; empty for the working directory."""

    def is_action(self, command: Command | None) -> bool:
        """Tell whether a command is an operator's action."""
        return isinstance(command, Fault) and command.declared in self.actions

    @property
    def names(self) -> NodeNames:
        """The names of the nodes, for everything that people read."""
        return NodeNames(self.scenario.cluster.nodes if self.command else 0)

    @property
    def reported(self) -> GuestReport:
        """The statuses and mistakes of a user's program; empty if there are none."""
        return self.guests or GuestReport()

    @property
    def leaders(self) -> list[tuple[int, int]]:
        """Term and number of every node that was seen to lead group 0, in order."""
        told = {(one.term, one.node) for one in self.reported.statuses if one.role == "leader"}
        return sorted(told.union(*(sample.leaders for sample in self.samples)))

    @property
    def paced_s(self) -> float | None:
        """Until when the requests had the workload's pace. Later ones are repeated until they succeed."""
        return (self.scope.healed_s if self.scope else None) or self.final_s

    def at(self, unix_ms: int) -> float:
        """Return a time as seconds since the run began."""
        return (unix_ms - self.began_unix_ms) / 1000

    def sample(self, frame: ClusterFrame) -> Sample:
        """Keep the states of a frame, and return them. Judges read them, so inferred roles are kept apart."""
        inferred = _leaders(frame) if are_roles_inferred(frame) else []
        frame = without_guesses(frame)
        states = {node: standing.style for node, standing in standings(frame, 0).items()}
        terms = {part.node: state.term for part in frame.nodes if (state := part.group())}
        for way in filter(None, (part.way_back for part in frame.nodes)):
            if (
                way.is_over
                and way.began_unix_ms >= self.began_unix_ms
                and way not in reversed(self.returns)
            ):
                self.returns.append(way)
        if (
            frame.emulation
            and frame.knobs
            and (now := described(frame.knobs)) not in self.hardware[-1:]
        ):
            self.hardware.append(now)
        at_s, figures = self.at(frame.unix_ms), _charted(frame)
        self.samples.append(
            Sample(at_s, states, _leaders(frame), terms=terms, figures=figures, inferred=inferred)
        )
        return self.samples[-1]

    def take(self, faults: Iterable[FaultTruth]) -> None:
        """Keep the newest state of faults."""
        self.faults |= {fault.number: fault for fault in faults}

    def take_messages(self, records: Sequence[MessageRecord]) -> None:
        """Keep new and changed records. Beyond `MESSAGES_MAX`, one gap stands for those in the middle."""
        kept = merged(self.messages, records) if records else self.messages
        if len(kept) > MESSAGES_MAX:
            half = MESSAGES_MAX // 2
            middle = kept[half : 1 - half]
            count = sum(r.fields["left_out"] if r.sequence == _MIDDLE else 1 for r in middle)
            summary = f"the report does not keep the next {count:,} records"
            gap = MessageRecord(
                sequence=_MIDDLE,
                at_us=middle[0].at_us,
                kind=GAP,
                sender="",
                summary=summary,
                fields={"left_out": count},
            )
            kept = [*kept[:half], gap, *kept[1 - half :]]
        self.messages = kept

    @property
    def messages_left_out(self) -> int:
        """How many records `take_messages` did not keep."""
        return sum(r.fields["left_out"] for r in self.messages if r.sequence == _MIDDLE)

    def save(self, directory: Path) -> None:
        """Write the files. Raises OSError."""
        faults = msgspec.json.encode([self.faults[number] for number in sorted(self.faults)])
        (directory / FAULTS).write_bytes(msgspec.json.format(faults))
        stored, words = replace(self, faults={}), " ".join(shlex.split(self.repeat)).split()
        if masked(words) != words or not self.repeat.isprintable():  # only the script gets it
            stored.repeat = shlex.join(["sh", str(directory / REPRO)])
        (directory / EVIDENCE).write_bytes(msgspec.json.encode(_table_of(stored)))
        if self.repeat and not (directory / REPRO).exists():
            place = shlex.quote(self.repeat_in or str(Path.cwd()))
            commands, uses_pytest = f"cd {place} || exit\n{self.repeat}", words[0] == "pytest"
            write_repro(directory, "Runs the test again.", commands, uses_pytest=uses_pytest)

    def save_recipe(
        self, directory: Path, *, bin: Sequence[str] = (), ending: Sequence[str] = ()
    ) -> None:
        """Write the scenario, and a script that runs it again with `ending` as its last words. Raises OSError.

        `bin` is the user's node with its secrets, which `command` hides.
        """
        (directory / "scenario.toml").write_text(as_toml(self.scenario), encoding="utf-8")
        is_exact = self.system == SIMULATED
        how = "exactly" if is_exact else "with the same steps. The timing of real processes differs"
        options = f"--seed {self.seed}" + (" --simulated" if is_exact else "")
        before, after = "", f" {shlex.join(ending)}" if ending else ""
        if bin:  # the program's path and arguments may be relative
            before = (
                f'here=$(cd "$(dirname "$0")" && pwd)\ncd {shlex.quote(str(Path.cwd()))} || exit\n'
            )
            options += f" --bin {shlex.quote(bin[0])}"
            after = f" -- {shlex.join(bin[1:])}" if bin[1:] else ""
        place = "$here" if bin else '$(dirname "$0")'
        commands = f'{before}exec raftdeck test "{place}/scenario.toml" {options} "$@"{after}'
        write_repro(directory, f"Runs the scenario again, {how}.", commands)


def _table_of(evidence: Evidence) -> dict[str, Any]:
    """Return the fields, with the steps and commands as text."""
    table = {one.name: getattr(evidence, one.name) for one in fields(evidence)}
    table["scenario"] = scenario_table(evidence.scenario)
    table["played"] = [
        _StoredStep(step_table(x.step), x.at_s, str(x.command or ""), x.seed, x.fault)
        for x in evidence.played
    ]
    return table


@dataclass(slots=True)
class _StoredStep:
    """A `PlayedStep` in a file."""

    step: dict[str, Any]
    at_s: float
    command: str = ""
    seed: int | None = None
    fault: int = 0

    def parsed(self) -> PlayedStep:
        step = read_step(self.step, stored_command)
        command = stored_command(self.command) if self.command else None
        return PlayedStep(step, self.at_s, command, self.seed, self.fault)


@dataclass(slots=True)
class _Stored(Evidence):
    """The fields that a file has in another form, always or in an earlier release."""

    scenario: Any
    played: list[Any] = field(default_factory=list, kw_only=True)
    found: list[Any] = field(default_factory=list)
    told_rules: Any = field(default=None, kw_only=True)


def read_evidence(directory: Path) -> Evidence:
    """Read what `Evidence.save` wrote. Raises `UsageError`."""
    try:
        stored = msgspec.json.decode((directory / EVIDENCE).read_bytes(), type=_Stored)
        stored.scenario = read_scenario(msgspec.convert(stored.scenario, dict), stored_command)
        stored.played = [x.parsed() for x in msgspec.convert(stored.played, list[_StoredStep])]
        stored.found = list(map(stored_finding, stored.found))
        if stored.told_rules is None:
            stored.told_rules = told_rules(stored.reported.breaches, stored.found)
        evidence = Evidence(**{one.name: getattr(stored, one.name) for one in fields(stored)})
        evidence.take(msgspec.json.decode((directory / FAULTS).read_bytes(), type=list[FaultTruth]))
    except (OSError, msgspec.DecodeError, UsageError) as error:
        raise UsageError(f"{directory}: not a complete run: {error}") from None
    return evidence


def new_directory(parent: Path, name: str, seed: int) -> Path:
    """Make the private directory of a run. Raises `UnfitEnvironmentError`."""
    stem = f"{time.strftime('%Y%m%d-%H%M%S')}-{re.sub(r'[^A-Za-z0-9_]+', '-', name)[:60]}-{seed}"
    try:
        parent.mkdir(parents=True, exist_ok=True)
        try:
            (parent / stem).mkdir(mode=0o700)
        except FileExistsError:
            return Path(tempfile.mkdtemp(prefix=f"{stem}-", dir=parent))
    except OSError as error:
        raise UnfitEnvironmentError(f"{parent}: {error.strerror}; choose another --out") from None
    return parent / stem
