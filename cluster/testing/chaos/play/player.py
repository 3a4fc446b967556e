"""What the steps of a scenario do.

The keys of a step take effect in this order:

    at       wait until the step is due; a late step delays the following ones by as much
    say      announce the step
    when     wait for a moment of a node (`watch`)
    do       run the command, and retry it while the cluster refuses it (during an election)
    send     send requests to a user's nodes (`directed`)
    expect   wait for a write, for a fault to strike, for logs, for a return, or for a condition on the cluster

`raftdeck test` uses `Player` on real nodes, in the simulator and on other products. The demo (`demo.tour`), and the
chaos scripts and lessons (`story`), subclass it to write and report in their own way. The player yields while it waits,
so that both real and simulated time can drive it.
"""

from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, ClassVar, Final, Protocol, Unpack

from cluster.common.exits import (
    CommandError,
    InconclusiveError,
    NoClusterError,
    OperationFailedError,
    UsageError,
)
from cluster.common.text.plain import printable
from cluster.emulator.faults.options import SELECTING, Options
from cluster.emulator.faults.result import ActionResult
from cluster.emulator.faults.table import Action
from cluster.emulator.kind.declared import DECLARED, is_declared_for
from cluster.emulator.knobs.joining import Joining
from cluster.emulator.knobs.steps import Tune
from cluster.emulator.knobs.typed import KnobValues
from cluster.emulator.status.columns import commit_index
from cluster.emulator.status.conditions import Conditions
from cluster.emulator.status.elections import explain
from cluster.emulator.status.expectation import Expectation
from cluster.emulator.status.expected_catch_up import ExpectedCatchUp
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.logs import ExpectedLogs
from cluster.emulator.status.selectors import select
from cluster.emulator.status.states import ProcessState
from cluster.emulator.status.symbols import without_guesses
from cluster.emulator.status.tables import headline, lost_quorum, status_table
from cluster.testing.chaos.evidence.record import SIMULATED, Aim, Evidence, PlayedStep
from cluster.testing.chaos.play.watch import BUSY_S, Watch, claims_in
from cluster.testing.chaos.scenario.commands import (
    Fault,
    Query,
)
from cluster.testing.chaos.scenario.expectations import Expect, LeaderNot, Send
from cluster.testing.chaos.scenario.moments import ANY, EACH, IT, Trigger
from cluster.testing.chaos.scenario.nemesis import aimed
from cluster.testing.chaos.scenario.script import (
    AimedStep,
    Step,
    TimedStep,
)
from cluster.testing.check.finding import Finding, Topic, Verdict
from cluster.testing.check.replicas import is_skipped
from node.faults.fields import FOR_MS_MAX
from wal.faults.draws import Stream

if TYPE_CHECKING:
    from cluster.emulator.local import LocalCluster

STEP_TIMEOUT_S: Final = 20.0
"""Timeout for the command of a step, and for what the step expects."""
SILENCE_S: Final = 1.0
"""How long "no writes" watches."""
SLOW_SILENCE_S: Final = 4.0
"""The same in a slow cluster, where a write takes a second or two."""
_TABLE_COLUMNS: Final = 78
"""With its indentation, a script's table fits 80 columns."""
_OPTIONAL_S: Final = 2.0
"""How long an optional step is tried."""
_LATE_S: Final = 0.2
"""A step that is later than this delays the following ones."""
_WHY_NO_MOMENT: Final = {
    Trigger.STARTS: "an earlier step must end the node with --for, so that it starts during the wait",
    Trigger.LEADS: "the node must tell its role, and must not lead already",
    Trigger.FETCHES: "lower `tune --kept-bytes` to cause a fetch, and slow a short one with `net delay`",
    Trigger.CHANGES: "only the files in the node's directory count",
    Trigger.SHRINKS: "only the files in the node's directory count",
    Trigger.LOGS: "only new lines on stdout and stderr count",
}

Problem = tuple[Verdict, str]
"""Why a step did not succeed."""


class System(Protocol):
    """What a scenario needs from a cluster. `LocalCluster` explains the methods."""

    def frame(self) -> ClusterFrame:
        """Return the state of all nodes."""

    def act(
        self, verb: str, selector: str, *, seed: int | None = None, **options: int | str
    ) -> ActionResult:
        """Run a verb. Raises `CommandError`."""

    def tune(
        self, *, unsafe: bool = False, restart: bool = False, **changes: Unpack[KnobValues]
    ) -> object:
        """Turn knobs. Raises `CommandError`."""

    def add_nodes(
        self, count: int = 1, *, learner: bool = False, region: str = ""
    ) -> tuple[int, ...]:
        """Add nodes, and return their numbers. Raises `CommandError`."""


@dataclass(slots=True)
class Player:
    """Plays a scenario once, and adds the results to `evidence`. Times are seconds since the run began."""

    system: System
    evidence: Evidence
    now: Callable[[], float]
    newest_write: Callable[[], float] = lambda: 0.0
    """When the newest acknowledged write began. Unused if a subclass overrides `_wait_for_write`."""
    tell: Callable[[str], None] = lambda _: None
    _names: dict[str, str] = field(default_factory=dict)
    _fault: int = 0
    _delay: float = 0.0
    _claims: set[tuple[int, int]] | None = field(default=None, init=False)
    """The leaders before the last command, until the player waits. An election can be faster than a command."""
    _within_s: float | None = field(default=None, init=False)
    look_s: float = field(default=0, init=False)
    """The least time between two frames while a step waits for the nodes."""
    compare: Callable[[], list[Finding]] | None = field(default=None, init=False)
    """Compares the replicas, if that is possible while clients write."""
    _busy_s: ClassVar[float] = BUSY_S

    @property
    def _timeout_s(self) -> float:
        return self._within_s or self._usual_timeout_s

    @property
    def _usual_timeout_s(self) -> float:
        return self.evidence.scenario.kind.step_timeout_s or STEP_TIMEOUT_S

    def count_from_now(self) -> None:
        """Let the times of the steps count from this moment, and not from the beginning of the run."""
        self._delay = self.now()

    def play(self) -> Iterator[None]:
        """Play all steps, and wait for the end of the scenario. Stops at the first step that fails."""
        scenario = self.evidence.scenario
        steps = self._planned_steps()
        for number, step in enumerate(steps, 1):
            if self.now() < step.at + self._delay:
                self._claims = None
            yield from self._wait_until_due(step.at, number)
            if not step.optional:
                self._delay = max(self._delay, self.now() - step.at - _LATE_S)
            elif self.now() > scenario.seconds + self._delay + self._timeout_s:
                self.evidence.left_out.append(str(step.do or ""))
                continue
            self._within_s = step.within_s
            problem = yield from self.play_step(step, number)
            self._within_s = None
            if problem is not None:
                self._fail(step, number, problem)
                return
            if step.when and step.optional and number < len(steps):
                self._delay = max(self._delay, self.now() - steps[number].at)
        yield from self._wait_until_due(scenario.seconds, len(steps) + 1)
        self._end(steps)

    def _fail(self, step: Step, number: int, problem: Problem) -> None:
        """Record a step that has gone wrong just now, as a finding and in the story."""
        (verdict, text), at_s = problem, round(self.now(), 3)
        expected = f" (expect {step.expect})" if step.expect else ""
        self.evidence.story.append((at_s, printable(f"{verdict}: step {number}{expected}: {text}")))
        finding = Finding(
            "steps", verdict, f"step {number}: {text}", topic=Topic.STEP, advice=step.hint
        )
        stage_step = number if self.evidence.scenario.stage else None
        self._record_failure(finding.with_facts(step=stage_step, at_s=at_s))

    def play_step(self, step: Step, number: int) -> Generator[None, None, Problem | None]:
        """Play one step now. Return what went wrong, if anything did."""
        at_s = round(self.now() - self._delay, 3)
        stored = step.waiting if isinstance(step, TimedStep) else step
        self.evidence.played.append(played := PlayedStep(stored, at_s, seed=step.seed))
        for text in filter(None, (step.title, step.say)):
            self._announce(text)
        if step.when and (missed := (yield from self._do_at_moment(step, number, played))):
            return self._give_up(step, missed)
        if isinstance(step.do, Query):
            if problem := (yield from self._query(step.do)):
                return Verdict.FAIL, problem
        elif step.do and not step.when:
            if any(one.when for one in self.evidence.scenario.step):
                self._claims = claims_in(self.system.frame())
            if error := (yield from self._do_with_retries(step, number, played)):
                return self._give_up(step, error)
        if step.send or step.expect:
            self._claims = None
        if step.send and (problem := (yield from self._send(step.send))):
            return Verdict.UNKNOWN, problem
        if step.expect is Expect.EQUAL_REPLICAS:
            return self._expect_equal_replicas(step)
        if isinstance(step.expect, ExpectedCatchUp):
            return (yield from self._expect_return(step.expect))
        if step.expect and (problem := (yield from self._expect(step.expect))):
            return Verdict.UNKNOWN if step.expect is Expect.STRIKE else Verdict.FAIL, problem
        return None

    def _do_at_moment(
        self, step: Step, number: int, played: PlayedStep
    ) -> Generator[None, None, CommandError | None]:
        """Wait for the moment, and run the command once: a retry would come too late. Return what prevented that."""
        missed = None
        try:
            yield from self._meet_moments(step, number, played)
        except NoClusterError:
            raise
        except CommandError as error:
            missed = error
        if step.do and not isinstance(step.do, Query):
            self.evidence.aims.append(Aim(f"`{printable(str(step.when))}`", is_hit=missed is None))
        return missed

    def _meet_moments(self, step: Step, number: int, played: PlayedStep) -> Iterator[None]:
        """Name a node `it` when its moment has come, and run the command. Raises `CommandError`."""
        moment = step.when
        assert moment is not None
        seed = self.evidence.seed
        nodes: tuple[int, ...] = ()
        is_each = moment.selector == EACH and EACH not in self._names
        if moment.selector != ANY and not is_each:
            nodes = select(self._named(moment.selector), self.system.frame(), seed=seed).nodes
        watch = Watch(self.system, moment, self.now, nodes, self._claims)
        standing_ms = max((one.left_ms or 0 for one in watch.frame.faults), default=0)
        seconds = self._timeout_s + min(standing_ms / 1000, self.evidence.scenario.seconds)
        deadline, met = self.now() + seconds, 0
        while met < (wanted := len(watch.frame.nodes) if is_each else 1):
            if due := watch.take()[:wanted]:
                met += len(due)
                self._names[IT], self._claims = (
                    self.evidence.names.join(due),
                    claims_in(watch.frame),
                )
                self._announce(f"  when: {moment._replace(selector=self._names[IT])}")
                if step.do and not isinstance(step.do, Query):
                    self._do(step, number, played)
            elif self.now() <= deadline or len(watch.due_s) > met:
                yield from watch.pause(self._busy_s)
            elif met:
                return
            else:
                why = _WHY_NO_MOMENT[moment.trigger]
                raise InconclusiveError(f"`{step.when}` did not come within {seconds:.0f} s; {why}")

    def _do_with_retries(
        self, step: Step, number: int, played: PlayedStep
    ) -> Generator[None, None, CommandError | None]:
        """Run the command until it succeeds. Return the last error if it never does."""
        may_fail = step.optional or self.evidence.is_action(step.do)
        deadline = self.now() + (_OPTIONAL_S if may_fail else self._timeout_s)
        while True:
            try:
                self._do(step, number, played)
            except NoClusterError:
                raise
            except CommandError as error:
                # A declared fault that has failed halfway is inconclusive, and must not run again.
                if isinstance(error, UsageError | InconclusiveError) or self.now() > deadline:
                    return error
            else:
                return None
            yield from self._until(lambda: False, 0.1)

    def _do(self, step: Step, number: int, played: PlayedStep) -> None:
        """Run the command, and note its effect in `played`."""
        match step.do:
            case Tune() as tune:
                changes: dict[str, Any] = dict(tune.changes)
                self.system.tune(unsafe=tune.unsafe, restart=tune.restart, **changes)
                played.command = tune
                self._announce(f"  {tune}")
            case Joining() as joining:
                added = self.system.add_nodes(
                    joining.nodes, learner=joining.learner, region=joining.region
                )
                played.command = joining
                self._names[step.name] = self.evidence.names.join(added)
                self._announce(f"  {joining}: {self._names[step.name]}")
            case Fault() as fault:
                self._inject(fault, step, number, played)
            case other:
                raise AssertionError(f"`{other}` changes nothing")

    def _inject(self, fault: Fault, step: Step, number: int, played: PlayedStep) -> None:
        verb, selector = fault.verb, fault.selector
        options = {
            name: self._named(str(value)) if name in SELECTING else value
            for name, value in fault.options.items()
        }
        lasts = "for_ms" in verb.options and verb.duration != "delay"
        duration = self._default_duration(verb, step) if lasts else {}
        seed = Stream(self.evidence.seed, "step", number).below(1 << 32)
        seed = seed if step.seed is None else step.seed
        given = {**duration, **verb.implied(options), **options}
        if isinstance(step, AimedStep) and (
            node := self._target(seed) or self._listener(verb, seed)
        ):
            declared = self.system.frame().declared if verb.name == DECLARED else ()
            if not declared or is_declared_for(declared, options["name"], node):
                selector = aimed(selector, self.evidence.names(node))
        result = self.system.act(verb.name, self._named(selector), seed=seed, **given)
        played.command = injected = Fault(verb, selector, options)
        played.seed, played.fault = seed, result.fault
        self._names[step.name] = self.evidence.names.join(result.nodes)
        self._fault = result.fault or self._fault
        if step.optional and result.fault:
            self.evidence.optional.append(result.fault)
        self._report(injected, result)

    def _query(self, query: Query) -> Generator[None, None, str]:
        """Show the cluster. Return what `status --wait` has missed, or an empty string."""
        self._show_command(str(query))
        usual_s, self._within_s = self._within_s, query.timeout_s or self._within_s
        missed = (yield from self._await(query.wait)) if query.wait else ""
        self._within_s, frame = usual_s, self.system.frame()
        if query.name == "status":
            lines = [*status_table(frame, width=_TABLE_COLUMNS).splitlines(), headline(frame)]
        elif query.name == "faults":
            lines = [str(fault) for fault in frame.faults] or ["no active faults"]
        else:
            why = frame.kind.lacks("elections") or explain(frame).why
            lines = [lost_quorum(frame) or (f"why: {why}" if why else headline(frame))]
        self._show_lines(lines)
        return missed

    def _named(self, selector: str) -> str:
        """Replace the names of steps, and leave out the nodes of terms such as `-old`. Raises `CommandError`."""
        terms = selector.split(",")
        wanted = ",".join(self._names.get(x, x) for x in terms if not x.startswith("-"))
        if not (unwanted := ",".join(x[1:] for x in terms if x.startswith("-"))):
            return wanted
        frame, seed = self.system.frame(), self.evidence.seed
        without = set(select(self._named(unwanted), frame, seed=seed).nodes)
        pool = {one.node for one in frame.nodes if one.process.state is ProcessState.RUNNING}
        if wanted == "follower":
            wanted, pool = "random", set(select("followers", frame).nodes)
        chosen = select(wanted, frame, candidates=tuple(pool - without), seed=seed).nodes
        if without.issuperset(chosen):
            raise OperationFailedError(f"selector {selector!r}: there is no such node now")
        return self.evidence.names.join(set(chosen) - without)

    def _expect(self, what: Expectation) -> Generator[None, None, str]:
        """Wait for something. Return what is wrong, or an empty string."""
        if what is Expect.NO_WRITES:
            scenario = self.evidence.scenario
            silence_s = SLOW_SILENCE_S if scenario.cluster.slow else SILENCE_S
            wrote = yield from self._wait_for_write(max(silence_s, 2 * scenario.answer_s))
            return "a write was acknowledged, but none was expected" if wrote else ""
        if what is Expect.WRITES:
            wrote = yield from self._wait_for_write(self._timeout_s)
            return "" if wrote else f"no write was acknowledged within {self._timeout_s:.0f} s"
        if what is Expect.STRIKE:
            struck = yield from self._until(self._has_struck, pause_s=self.look_s)
            return "" if struck else f"the fault did not take effect within {self._timeout_s:.0f} s"
        if isinstance(what, LeaderNot):
            return (yield from self._expect_successor(what.selector))
        if isinstance(what, ExpectedLogs):
            differences = what.differences
            same = yield from self._until(lambda: not differences(self._reported()))
            found = [] if same else differences(self._reported())
            return f"not within {self._timeout_s:.0f} s: {'; '.join(found)}" if found else ""
        if isinstance(what, Conditions):
            return (yield from self._await(what))
        return f"`{what}` needs your own nodes"

    def _await(self, conditions: Conditions) -> Generator[None, None, str]:
        held = yield from self._until(lambda: conditions(self._reported()), pause_s=self.look_s)
        if held:
            return ""
        return f"not within {self._timeout_s:.0f} s: {conditions.missing(self._reported())}"

    def _expect_equal_replicas(self, step: Step) -> Problem | None:
        """A difference fails the check of the replicas, because no fault excuses it."""
        if self.compare is None:
            return Verdict.UNKNOWN, "only the members of a real etcd can be compared during a run"
        why = "a single node has no replica"
        for found in self.compare():
            if found.verdict is Verdict.FAIL:
                self.evidence.found.append(found.with_facts(at_s=round(self.now(), 3)))
                return Verdict.FAIL, "the replicas differ"
            if is_skipped(found):
                why = found.notes[0]
            elif found.verdict is Verdict.PASS:
                return None
            else:
                why = found.reason
        if not step.optional:
            return Verdict.UNKNOWN, why
        self._announce(f"  {why}")
        return None

    def _expect_return(self, wanted: ExpectedCatchUp) -> Generator[None, None, Problem | None]:
        first = self.system.frame()
        if self.evidence.system == SIMULATED or not first.kind.runs_raft:
            return (
                Verdict.UNKNOWN,
                "only raftdeck's own node processes time their return; expect caughtup=all",
            )
        try:
            nodes = select(self._named(wanted.selector), first, seed=self.evidence.seed).nodes
        except OperationFailedError as error:
            return Verdict.FAIL, str(error)
        commit = commit_index(first, 0) or 0

        def problems() -> str:
            frame = self.system.frame()
            return "; ".join(filter(None, (wanted.problem(frame, node, commit) for node in nodes)))

        if (yield from self._until(lambda: not problems())) or not (found := problems()):
            return None
        return Verdict.FAIL, f"not within {self._timeout_s:.0f} s: {found}"

    def _expect_successor(self, selector: str) -> Generator[None, None, str]:
        try:
            old = select(self._named(selector), self.system.frame(), seed=self.evidence.seed).nodes
        except OperationFailedError as error:
            return str(error)
        if (yield from self._until(lambda: self._reported().leader() not in (None, *old))):
            return ""
        return f"within {self._timeout_s:.0f} s, no node other than {self.evidence.names.join(old)} led"

    def _reported(self) -> ClusterFrame:
        """Return the frame that expectations are judged by. An inferred role may only aim a fault."""
        return without_guesses(self.system.frame())

    def _has_struck(self) -> bool:
        """Tell whether the last fault has struck, or is over. A later check finds one that never did."""
        return all(one.strikes for one in self.system.frame().faults if one.number == self._fault)

    def _until(
        self, condition: Callable[[], bool], seconds: float | None = None, *, pause_s: float = 0
    ) -> Generator[None, None, bool]:
        deadline = self.now() + (self._timeout_s if seconds is None else seconds)
        while not condition():
            if (looked_s := self.now()) > deadline:
                return False
            yield
            while pause_s and self.now() < looked_s + pause_s:
                yield
        return True

    # ---- what subclasses override ------------------------------------------------------------

    def _planned_steps(self) -> list[Step]:
        """Return all steps, with those that the seed draws."""
        return self.evidence.scenario.steps_of(self.evidence.seed, names=self.evidence.names)

    def _end(self, steps: list[Step]) -> None:
        """Record that no step has failed."""
        reason = f"{len(steps) - len(self.evidence.left_out)} of {len(steps)} steps ran as expected"
        self.evidence.found.append(Finding("steps", Verdict.PASS, reason, topic=Topic.STEP))

    def _target(self, seed: int) -> int | None:
        """Return the node that an `AimedStep` strikes, if one is known."""
        return self.system.frame().leader()

    def _listener(self, verb: Action, seed: int) -> int | None:
        """For a fault of clients, draw a node of the part that serves them. At another part it would have no effect."""
        frame = self.system.frame()
        if verb.group != "client" or not frame.parts[1:]:
            return None
        return Stream(seed, "door").pick([one.node for one in frame.serving().nodes])

    def _record_failure(self, finding: Finding) -> None:
        """Record that a step has failed. A subclass adds what it knows about the failure."""
        self.evidence.found.append(finding)

    def _send(self, send: Send) -> Generator[None, None, str]:
        """Send the requests of a step. Return why that is not possible, or an empty string."""
        yield
        return f"`{send}` needs your own nodes"

    def _wait_until_due(self, at: float, number: int) -> Iterator[None]:
        """Wait for the time of a step. The end of the scenario has the number after the last step."""
        while self.now() < at + self._delay:
            yield

    def _default_duration(self, verb: Action, step: Step) -> Options:
        """Return the `--for` of a fault that has none, so that it ends even if this program dies."""
        scenario = self.evidence.scenario
        left_s = max(1, scenario.seconds - step.at)
        if verb.duration == "limit":
            usual_s = self._usual_timeout_s
            left_s += usual_s + sum(one.within_s or usual_s for one in scenario.step if one.expect)
        return {"for_ms": min(FOR_MS_MAX, round(1000 * left_s))}

    def _wait_for_write(self, seconds: float) -> Generator[None, None, bool]:
        """Tell whether a write that begins from now on is acknowledged in time."""
        began = self.now()
        return (yield from self._until(lambda: self.newest_write() > began, seconds))

    def _give_up(self, step: Step, error: CommandError) -> Problem | None:
        """Handle a command that could not be run."""
        what = str(step.do) if step.do else f"wait until {step.when}"
        if self.evidence.is_action(step.do) and not isinstance(error, UsageError):
            self.evidence.played[-1].command = step.do  # its beginning may be what a bug needs
            self._announce(f"  no effect: {what}: {error}")
            if (note := f"an action had no effect: {what}") not in self.evidence.notes:
                self.evidence.notes.append(note)
            return None
        if not step.optional:
            return Verdict.UNKNOWN, f"`{what}` could not be done: {error}"
        self.evidence.left_out.append(what)
        self._announce(f"  left out: {what}: {error}")
        return None

    def _report(self, fault: Fault, result: ActionResult) -> None:
        """Show a command that has taken effect."""
        selector = ",".join(map(self.evidence.names.renamed, fault.selector.split(",")))
        names = self.evidence.names.join(result.nodes)
        nodes = "" if selector in (names, "all") else f"  ({names})"
        self._announce(f"  {fault.at(selector)}{nodes}")

    def _show_command(self, line: str) -> None:
        self._announce(f"  {line}")

    def _show_lines(self, lines: list[str]) -> None:
        for line in lines:
            self._announce(f"    {line}")

    def _announce(self, text: str) -> None:
        if text := printable(text, keep="\n\t"):
            self.evidence.story.append((round(self.now(), 3), text))
            # Commands are indented. Those of a stage say little to a student, and the report has them.
            if not (text.startswith(" ") and self.evidence.scenario.stage):
                self.tell(f"{self.now():6.1f} s  {text}")


def heal_all(cluster: LocalCluster) -> None:
    """End all faults, and resume or start the nodes that do not run. Raises `CommandError`."""
    cluster.node.heal("all")
    states = [part.process.state for part in cluster.frame().nodes]
    if ProcessState.FROZEN in states:
        cluster.node.resume("frozen")
    if not all(state.alive for state in states):
        cluster.node.start("down")
