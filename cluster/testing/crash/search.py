"""Checks the states that the cuts can leave, and finds the smallest failure of each kind.

Each kind of step first gets one cut, with its three extreme outcomes. After that, the kinds take turns,
and so do the cuts of one kind, each with one outcome at a time. So a rare step gets all its outcomes early, and a time limit
leaves an even sample of the common ones. A failure counts only if it repeats, while a state without a cut passes in between.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Iterator, Sequence
from contextlib import closing
from itertools import chain, islice
from typing import Final, NamedTuple

from cluster.external.tracer.outcomes import Model, Outcome
from cluster.external.tracer.records import DATA_KINDS, Inode
from cluster.testing.crash.checker import Answer, Checked, Checker
from cluster.testing.crash.outcomes import damaged, extremes, proposed, smaller
from cluster.testing.crash.parallel_checks import ParallelChecks, worker_count
from cluster.testing.crash.recording import Cut
from cluster.testing.crash.scratch import Scratch
from cluster.testing.crash.states import Builder, Built, Key, State
from cluster.testing.crash.steps import by_kind, in_turns
from wal.common.system.clock import monotonic

FAILURES_MAX: Final = 50
"""The search ends after so many failed states."""
_OUTCOMES_AFTER_FAILURE: Final = 1_000
"""So long it looks for other causes, once the verdict is certain."""
ALONE_S: Final = 5.0
"""After checks have taken so long, the search tries to run several at a time."""
_BATCH: Final = 16
"""States for each worker, after which the workers wait for each other."""
_EARLIER_MAX: Final = 20
"""A failure is tried at so many of the first cuts after its oldest loss."""
CONFIRMATIONS: Final = 4
"""A check that fails at random gets through these rounds with a chance of at most 4 ** -4."""


class Failure(NamedTuple):
    """A state on which the check did not pass. `size` is that of its directory."""

    state: State
    checked: Checked
    size: int
    needs_last_lines: bool = True
    """False if it also fails without what was printed since the last operation."""

    @property
    def needs_strict(self) -> bool:
        """Whether only the strict model allows this state."""
        return self.state.cut.pending.needs_strict(self.state.outcome)

    @property
    def kind(self) -> tuple[object, ...]:
        """Failures of one kind probably have one cause."""
        cut, outcome = self.state
        lost = {x.kind in DATA_KINDS for x in cut.pending.changes if x.number in damaged(outcome)}
        return self.checked.answer, frozenset(lost), bool(outcome.torn or outcome.short)

    @property
    def order(self) -> tuple[int, ...]:
        """The least is the best to show."""
        cut, outcome = self.state
        is_torn = bool(outcome.torn or outcome.short)
        lost = len(damaged(outcome))  # without any, a kill repeats the failure
        return self.needs_strict, bool(lost), is_torn, self.size, cut.position, lost


class _Queue:
    """The states of all cuts, in the order of their turns. The end of the program comes first."""

    def __init__(self, cuts: Sequence[Cut], model: Model, seed: int) -> None:
        self._model, self._seed, self._count = model, seed, len(cuts)
        self.share_done = 0.0
        self.closed: set[int] = set()
        """The positions of the cuts that need no further outcome."""
        kinds = [[len(cuts) - 1], *by_kind((cut.kind for cut in cuts[:-1]), seed)]
        self._seen = defaultdict[int, set[int]](set)
        first = (state for kind in kinds for state in self._extremes(cuts[kind[0]]))
        rest = in_turns(in_turns(self._of(cuts[x]) for x in kind) for kind in kinds)
        self.states = chain(first, rest)

    def _extremes(self, cut: Cut) -> Iterator[State]:
        for outcome in extremes(cut.pending, self._model):
            if cut.position not in self.closed:
                self._seen[cut.position].add(hash(outcome))
                yield State(cut, outcome)

    def _of(self, cut: Cut) -> Iterator[State]:
        proposals = proposed(cut.pending, self._model, self._seed + cut.position)
        seen = self._seen.pop(cut.position, set())
        for proposal in proposals:
            self.share_done += 1 / (len(proposals) * self._count)
            if cut.position not in self.closed and hash(outcome := proposal()) not in seen:
                seen.add(hash(outcome))
                yield State(cut, outcome)


class Search:
    """Builds states in the scratch directory, and remembers what the check said about each."""

    def __init__(self, scratch: Scratch, checker: Checker, printed: bytes, limit_s: float) -> None:
        """`limit_s` is the time for one check."""
        self._scratch, self.checker, self._printed = scratch, checker, printed
        self.appeal: Checker | None = None
        """If set, a state fails only if this check rejects it too."""
        self.excused = 0
        """The states that only `appeal` has accepted."""
        self._digests: dict[Inode, bytes] = {}
        self._builder = Builder(scratch, self._digests)
        self._cuts: Sequence[Cut] = ()
        self._built: dict[tuple[int, Outcome], Built] = {}
        """The states that the workers have just built, by the position of the cut and the outcome."""
        self._checking_s = 0.0
        self.workers_used, self.why_alone = 1, ""
        self.limit_s = limit_s
        self._known: dict[Key, Checked] = {}
        self.tried: set[Hashable] = set()
        """The kinds of step with a checked cut."""
        self.failures: list[Failure] = []
        self.answers: dict[int, Counter[Answer]] = {}
        """By the position of the cut."""

    @property
    def checked(self) -> list[Checked]:
        """The result of each different state."""
        return list(self._known.values())

    def build(self, state: State) -> bytes:
        """Put a state into the scratch directory. Return what the check gets on stdin."""
        self._builder.build(state)
        return self._printed[: state.cut.printed]

    def check(self, state: State) -> Failure:
        """Check a state, unless an equal one was checked. The answer may also be `PASSED`."""
        built = self._built.pop((state.cut.position, state.outcome), None)
        if built is None or built.key not in self._known:
            built = self._builder.build(state)
        if built.key not in self._known:
            checked = self._run(state, self._printed[: state.cut.printed])
            self._known[built.key] = checked
            self._checking_s += checked.seconds
        return Failure(state, self._known[built.key], built.size)

    def _run(self, state: State, printed: bytes) -> Checked:
        """Check a state that has just been built."""
        checked = self.checker.run(printed, self.limit_s)
        if checked.answer is Answer.PASSED or self.appeal is None:
            return checked
        second = self.appeal.run(self.build(state), self.limit_s)
        self.excused += second.answer is Answer.PASSED
        return second if second.answer is Answer.PASSED else checked

    def explore(
        self, cuts: Sequence[Cut], model: Model, seed: int, goes_on: Callable[[float], bool]
    ) -> bool:
        """Check states while `goes_on(share_done)` says so. Return whether all were checked."""
        self._cuts, queue = cuts, _Queue(cuts, model, seed)
        if (line := self.checker.line) is None or worker_count() == 1:
            return self._explore(queue, queue.states, goes_on)
        with closing(ParallelChecks(line, self._scratch, self._printed, self.limit_s)) as workers:
            states = self._through(workers, queue.states, lambda: goes_on(queue.share_done))
            is_done = self._explore(queue, states, goes_on)
        self._built.clear()
        self.why_alone = workers.refusal
        if not self._is_disturbed(workers):
            return is_done
        self.workers_used, self.why_alone = 1, "they disturbed each other"
        self._known = {key: x for key, x in self._known.items() if key not in workers.passed}
        self.answers = {}  # failures were found alone, and stay
        queue = _Queue(cuts, model, seed)
        return self._explore(queue, queue.states, goes_on)

    def _explore(
        self, queue: _Queue, states: Iterator[State], goes_on: Callable[[float], bool]
    ) -> bool:
        after_failure, self.tried = 0, set()
        for state in states:
            after_failure += bool(self.failures)
            if len(self.failures) >= FAILURES_MAX or after_failure > _OUTCOMES_AFTER_FAILURE:
                return False
            if not self._built and not goes_on(queue.share_done):
                return False
            found = self._visit(state)
            if found.checked.answer is Answer.HANGS:
                return False
            # If the cut fails without any loss, its other outcomes can only hide that cause.
            if found.checked.answer is not Answer.PASSED and not damaged(found.state.outcome):
                queue.closed.add(state.cut.position)
        return True

    def _through(
        self, workers: ParallelChecks, states: Iterator[State], goes_on: Callable[[], bool]
    ) -> Iterator[State]:
        """Yield the same states. Once that pays, the workers check them first, so that most are known."""
        waiting = list[State]()
        while waiting := waiting or list(islice(states, _BATCH * len(workers) or 1)):
            if not workers and not workers.refusal and self._checking_s >= ALONE_S and goes_on():
                self._builder.clear()
                workers.open(State(self._cuts[-1], Outcome()), self._digests)
            built = list[Built]()
            if workers:
                self.workers_used = len(workers)
                self._builder.clear()
                built = workers.check(waiting, self._known, goes_on)
                self._known |= {
                    x.key: workers.passed[x.key] for x in built if x.key in workers.passed
                }
                places = ((state.cut.position, state.outcome) for state in waiting)
                self._built = dict(zip(places, built, strict=False))
            yield from waiting[: len(built) or 1]
            del waiting[: len(built) or 1]
            if self._is_disturbed(workers):
                return

    def _is_disturbed(self, workers: ParallelChecks) -> bool:
        """Tell whether a state has passed alone, but not in a worker."""
        alone = (self._known[key] for key in workers.others if key in self._known)
        return any(checked.answer is Answer.PASSED for checked in alone)

    def _visit(self, state: State) -> Failure:
        found = self.check(state)
        self.tried |= {state.cut.kind} - {None}
        if found.checked.answer in (Answer.LOST, Answer.NO_START):
            whole = self.check(State(state.cut, Outcome()))
            found = found if whole.checked.answer is Answer.PASSED else whole
        self.answers.setdefault(state.cut.position, Counter())[found.checked.answer] += 1
        if found.checked.answer is not Answer.PASSED:
            self.failures.append(found)
        return found

    def smallest(self, deadline: float) -> Iterator[Failure]:
        """Yield one failure of each kind, the best first. Shrinking ends at the deadline."""
        kinds, by_state = set[tuple[object, ...]](), dict[int, Failure]()
        for failure in sorted(self.failures, key=lambda x: (x.needs_strict, x.state.cut.position)):
            by_state.setdefault(id(failure.checked), failure)
        for failure in sorted(by_state.values(), key=lambda one: one.order):
            if failure.kind not in kinds:
                kinds.add(failure.kind)
                yield self._explained(self._shrunk(failure, deadline), deadline)

    def _explained(self, failure: Failure, deadline: float) -> Failure:
        """Find the step that makes a loss harmful. A sync helps only if the same loss passes before that step."""
        cut, outcome = failure.state
        if failure.checked.answer is Answer.HANGS or not damaged(outcome):
            return failure
        if earlier := self._earliest(failure, deadline):
            cut, outcome = (failure := self._shrunk(earlier, deadline)).state
        # A store into a mapping may have come after those lines.
        if cut.printed == cut.printed_earlier or any(x.is_store for x in cut.pending.changes):
            return failure
        silent = self.check(State(cut._replace(printed=cut.printed_earlier), outcome))
        return failure._replace(needs_last_lines=silent.checked.answer is Answer.PASSED)

    def _earliest(self, failure: Failure, deadline: float) -> Failure | None:
        (cut, outcome), answer = failure.state, failure.checked.answer
        model: Model = "strict" if failure.needs_strict else "ext4"
        oldest = min(damaged(outcome))
        cuts = (x for x in self._cuts if x.before and x.before.number > oldest)
        for earlier in islice(cuts, _EARLIER_MAX):
            if earlier.position >= cut.position or monotonic() > deadline:
                break
            found = self.check(State(earlier, earlier.pending.complete(outcome, model)))
            if found.checked.answer is answer and (model == "strict" or not found.needs_strict):
                return found
        return None

    def _shrunk(self, failure: Failure, deadline: float) -> Failure:
        cut, answer = failure.state.cut, failure.checked.answer
        candidates = smaller(cut.pending, failure.state.outcome)
        while answer is not Answer.HANGS and monotonic() < deadline:
            if (outcome := next(candidates, None)) is None:
                break
            if (found := self.check(State(cut, outcome))).checked.answer is answer:
                failure, candidates = found, smaller(cut.pending, outcome)
        return failure

    def doubt(self, failure: Failure, control: State) -> str | None:
        """Repeat a failure and a state that has passed, in turns. Say why the check cannot be trusted."""
        for _ in range(CONFIRMATIONS):
            again = self._run(failure.state, self.build(failure.state))
            if again.answer is not failure.checked.answer:
                return (
                    f"on the same state, it first {failure.checked.ending}, and then {again.ending}"
                )
            again = self._run(control, self.build(control))
            if again.answer is not Answer.PASSED:
                return f"without a cut, it first passed, and then {again.ending}"
        return None
