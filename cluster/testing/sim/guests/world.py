"""One simulated run of a user's program, and its verdict.

Faults and requests come until `safety_ns`, and each status is checked as it arrives. Then the faults end, in many
plans at first only for a bare majority. A store of lin-kv must acknowledge a change with that majority, and again
with all nodes, and its followers must catch up. The workload's final requests follow, and the judges of
`raftdeck test` get the history. If it passes, the other workloads must acknowledge a write too.
Without a status, faults and clients follow the roles that the messages show.
"""

import contextlib
import sys
from collections.abc import Callable
from typing import Final

from cluster.external.maelstrom.program import why_silent
from cluster.external.maelstrom.rules import (
    CHANGES_KEPT,
    ENTRIES_KEPT,
    Breach,
    Claim,
    Rule,
    lagging,
)
from cluster.external.maelstrom.wire import LineReader, MistakeError
from cluster.testing.chaos.workloads.verdicts import judge_workload
from cluster.testing.check.budget import Budget
from cluster.testing.check.finding import Verdict
from cluster.testing.check.formats.detect import read_history
from cluster.testing.check.history import Status
from cluster.testing.sim.guests.clients import Clients
from cluster.testing.sim.guests.context import Run, RunEndedError
from cluster.testing.sim.guests.faults import GuestFaults
from cluster.testing.sim.guests.members import Members
from cluster.testing.sim.guests.network import GuestNetwork
from cluster.testing.sim.guests.node import GuestNode
from cluster.testing.sim.guests.outcome import GuestFailure, GuestOutcome
from cluster.testing.sim.guests.plan import GuestPlan
from cluster.testing.sim.guests.processes import Processes
from node.raft.types import NodeId
from wal.common.quantities import MS, SECOND

LIVENESS_S: Final = 120
"""Virtual time for each demand on a healed cluster. A slow Raft repairs a log by one entry per heartbeat."""
LIVENESS_STEPS: Final = 20_000
"""Per node. It ends that wait early if messages go round without a pause; a tick every ms still gets 20 s."""
_LOOK_NS: Final = 50 * MS
_WARNING_S: Final = 30
"""Virtual time for a bare majority of a program that only gets a warning."""
_NEEDS_MORE: Final = (
    f"a bare majority of the nodes acknowledged no write in {_WARNING_S} s, until the others returned;"
    " this fails a run only if the program reports elections in its status, or with --majority"
)
_TWO_LEADERS: Final = (
    "in seed {seed}, {both} both seem to lead term {term}, as inferred from their messages;"
    " this fails a run only if the program reports it in its status"
)
_MAJORITY_HINT: Final = (
    "Any majority must elect a leader and commit without the other nodes,"
    " also if its members have different terms and logs."
)
_BUSY_HINT: Final = (
    "The nodes were busy all the time. Look for messages that cause each other without end."
)
_EMPTIED_HINT: Final = (
    "A crash can come between any two requests to wal."
    " Append the new records first, and then drop the old ones."
)
_REAL_WAIT: Final = (
    "{} has a thread that waited on real time in native code. On real time the other threads would go on, but"
    " the adapter cannot run them meanwhile, so the later failure of the check {!r} proves nothing;"
    " guard what it waits for with a threading.Lock{}"
)


class GuestWorld:
    """A user's nodes, their clients and their faults, on one heap."""

    def __init__(self, run: Run) -> None:
        self._run, self._name = run, run.name_of
        self.plan, self.heap, self.rules = run.plan, run.heap, run.rules
        post, numbers = GuestNetwork(run), map(NodeId, range(1, run.plan.nodes + 1))
        post.nodes = self.nodes = {node: GuestNode(run, post, node, self._see) for node in numbers}
        self.clients = Clients(run, post)
        self._faults = GuestFaults(run, post.network, self.nodes, self._see_lives)
        post.faults, self._faults.on_leader_cut = self._faults.active, self.clients.burst
        self._is_store = self._follows_leaders = run.plan.traffic.kind == "lin-kv"
        run.guesses.on_change = self._see_guess
        self._seeming_leaders: dict[int, int] = {}
        """By term, the first node that was inferred to lead it."""

    def run(self) -> None:
        """Run all phases. Raises `RunEndedError`."""
        clients, scheduler = self.clients, self.clients.scheduler
        for number in self.nodes:
            self._faults.boot(number)
        clients.begin(scheduler.work)
        self.heap.run_until(self.plan.safety_ns)
        is_stalled = self._can_demand_writes and not self._majority_works()
        were_absent = self._run.absent
        self._faults.heal()
        if were_absent:
            self._prefer_leaders()
        self._demand_init()
        if self._is_store and self.plan.quiet_healing:
            self._demand_quiet_repair()
        if self._can_demand_writes:
            self._demand_progress()
        if is_stalled:
            self._run.warn("majority", _NEEDS_MORE)
        scheduler.stop()
        self._follows_leaders = False
        clients.prefer([])
        self._finish_phase()
        if self._is_store:
            self._demand_catching_up()
            self._demand_changes()
        for phase in scheduler.ending(lambda _: None):
            clients.begin(phase)
            self._finish_phase()

    def demand_last_writes(self) -> None:
        """Do for the other workloads what `_demand_progress` does for a store. Raises `RunEndedError`.

        It follows a verdict of pass, so that a stored schedule still fails in the same way.
        """
        if self._can_demand_writes or not self._run.outcome.struck or not self.plan.traffic.rate:
            return
        last = self.clients.last_writes()
        self.clients.begin(last.work)
        self._finish_phase()
        for finding in last.judge():
            self._run.fail(finding.judge, finding.reason)  # its advice is for real processes
        self._run.outcome.unknown = last.doubt()
        if last.excuse:
            self._run.warn("last write", f"no write succeeded after the last fault: {last.excuse}")

    def _reaches(self, goal: Callable[[], bool], seconds: int = LIVENESS_S) -> bool:
        end = self.heap.now + seconds * SECOND
        outcome = self._run.outcome
        steps_max = outcome.steps + LIVENESS_STEPS * self.plan.nodes
        while not goal() and self.heap.now < end and outcome.steps < steps_max:
            self.heap.run_until(self.heap.now + _LOOK_NS)
        return goal()

    def _finish_phase(self) -> None:
        while self.clients.running:
            self.heap.run_until(self.heap.now + _LOOK_NS)

    def _demand_init(self) -> None:
        if not self._reaches(lambda: all(node.is_ready for node in self.nodes.values())):
            text = f"did not answer init; {why_silent(LineReader(), 'init_ok')}"
            silent = next(node for node in self.nodes.values() if not node.is_ready)
            silent.blame(MistakeError("init", text))

    @property
    def _can_demand_writes(self) -> bool:
        """Followers may refuse all requests, so this needs a busy client at every node."""
        traffic = self.plan.traffic
        return self._is_store and traffic.concurrency >= self.plan.nodes and bool(traffic.rate)

    def _majority_works(self) -> bool:
        """Run the phase with a bare majority, if the plan has one.

        Only the user, or a status that shows elections, promises progress here. A fixed primary is linearizable too.
        A node that has lost its memory may need the absent nodes to recover, as in Viewstamped Replication.
        """
        run = self._run
        if not self._faults.heal_majority() or self._faults.has_erased_a_node:
            return True
        self._prefer_leaders()
        began_ns, is_promised = (
            self.heap.now,
            run.outcome.elections > 0 or self.plan.demands_majority,
        )
        if self._writes_within(LIVENESS_S if is_promised else _WARNING_S):
            run.outcome.exercised.majorities += 1
            return True
        if is_promised:
            present = ", ".join(
                name for name, node in run.numbers.items() if node not in run.absent
            )
            when = f"in which a majority ({present}) had no faults"
            self._fail_stalled("majority", began_ns, when, _MAJORITY_HINT)
        return False

    def _demand_progress(self) -> None:
        healed_ns = self.heap.now
        if not self._writes_within(LIVENESS_S):
            self._fail_stalled("progress", healed_ns, "after the last fault")
        # The judges want to see each kind of request succeed.
        self.clients.scheduler.writes_min = sys.maxsize
        self._reaches(lambda: self.clients.answers >= {"read_ok", "write_ok", "cas_ok"}, 10)

    def _writes_within(self, seconds: int) -> bool:
        scheduler, healed_ns = self.clients.scheduler, self.heap.now

        def has_written() -> bool:
            # Bursts find the leader at any rate, and leave a slow one time for its backlog.
            is_burst = (self.heap.now - healed_ns) % (10 * SECOND) < SECOND
            scheduler.writes_min = sys.maxsize if is_burst else 0
            return scheduler.newest_write >= healed_ns / SECOND

        return self._reaches(has_written, seconds)

    def _fail_stalled(self, kind: str, since_ns: int, when: str, advice: str = "") -> None:
        states = "".join(
            f"; {self._name(one.node)} is {one.role} in term {one.term}"
            for one in self.rules.latest.values()
            if one.node not in self._run.absent
        )
        waited_s = (self.heap.now - since_ns) / SECOND
        text = f"no write was acknowledged in the {waited_s:.3g} s {when}{states}"
        if waited_s < LIVENESS_S:
            advice = f"{_BUSY_HINT} {advice}".strip()
        self._run.fail(kind, text, advice=advice)

    def _demand_quiet_repair(self) -> None:
        """New entries can free a follower that is stuck, but a leader in Raft must repair it without any.

        Other protocols may notice a gap only at the next request, so `vote` must show that this is Raft.
        """
        if self._faults.leaders() and any(claim.vote for claim in self.rules.latest.values()):
            self.clients.is_quiet = True
            self._demand_catching_up()
            self.clients.is_quiet = False

    def _demand_catching_up(self) -> None:
        rules, mark = self.rules, self.rules.led_commit

        def breach() -> Breach | None:
            return lagging(rules.latest.values(), min(mark, rules.led_commit), self._name)

        self._reaches(lambda: breach() is None)
        if (found := breach()) is not None:
            self._run.fail(found.rule, found.text, advice=found.advice)

    def _demand_changes(self) -> None:
        members = self.members
        if not self._reaches(lambda: not members.lost_change()):
            self._run.fail(CHANGES_KEPT, members.lost_change(), advice=Rule.CHANGED.hint)

    @property
    def members(self) -> Members:
        """The changes of members in this run."""
        return self._faults.members

    def _see_lives(self) -> None:
        """The clients set a restarted node up again, and leave a dead leader."""
        self.clients.scheduler.see_starts({one.name: one.life for one in self.nodes.values()})
        self._prefer_leaders()

    def _prefer_leaders(self) -> None:
        if self._follows_leaders:
            leaders = (node for node in self._faults.leaders() if node not in self._run.absent)
            self.clients.prefer([self._name(node) for node in leaders])

    def _check_recovery(self, before: Claim, claim: Claim) -> None:
        """Fail a Raft whose crash in the middle of a rewrite has left it with nothing.

        The leader usually refills such a node before any client notices. `Rules` must excuse it, because
        statuses alone do not tell it from a node that has not yet read its log.
        """
        run, node = self._run, self.nodes[NodeId(claim.node)]
        is_erased = node.wal.was_emptied and not (claim.term or run.processes.has_files(node.node))
        if is_erased and before.vote is not None and before.commit:
            text = f"{node.name} had committed entry {before.commit}, and restarted in term 0 with an empty wal"
            run.fail(ENTRIES_KEPT, text, advice=_EMPTIED_HINT)

    def _see(self, claim: Claim) -> None:
        """Check a status."""
        if self._run.guesses.aims:
            self._run.guesses.give_way()
        before = self.rules.latest.get(claim.node)
        self.rules.take(claim)
        self.members.see(claim)
        for breach in self.rules.breaches.values():
            if breach.applies_to(self.plan.traffic.kind):
                self._run.fail(breach.rule, breach.text, advice=breach.advice)
        if self._is_store and before and self._run.outcome.exercised.interrupted:
            self._check_recovery(before, claim)
        if claim.role == "candidate" and (before is None or before.term != claim.term):
            self._run.outcome.elections += 1
        self._aim(before, claim)

    def _see_guess(self, before: Claim, guess: Claim) -> None:
        """A guess never fails a run, so two leaders of one term give only a warning."""
        if guess.role == "leader" and self._is_store:
            first = self._seeming_leaders.setdefault(guess.term, guess.node)
            if first != guess.node:
                both = " and ".join(sorted(map(self._name, (first, guess.node))))
                self._run.warn(
                    "leaders", _TWO_LEADERS.format(seed=self.plan.seed, both=both, term=guess.term)
                )
        self._aim(before, guess)

    def _aim(self, before: Claim | None, claim: Claim) -> None:
        """Point the clients at a new leader, and release the faults that wait for the change."""
        if before is None or before.role != claim.role:
            self._prefer_leaders()
            if claim.role == "leader":
                self.clients.burst()
        self._faults.see(before, claim)


def run_guest(plan: GuestPlan, processes: Processes, *, journal: bool = False) -> GuestOutcome:
    """Run a plan and judge it. Raises `NotOptedInError`, and `UsageError` for wrong options."""
    processes.begin_run(plan)
    run, resets = Run(plan, processes, journal=journal), processes.resets
    world = GuestWorld(run)
    try:
        with contextlib.suppress(RunEndedError):
            world.run()
        if not processes.has_missed_files:
            _conclude(run.outcome, world)
            world.members.conclude()
            _look_elsewhere(run, world)
    finally:
        for node, guest in world.nodes.items():
            guest.look_for_outside_data()
            processes.end_run(node)
    if processes.has_missed_files:
        return run_guest(plan, processes, journal=journal)
    outcome = run.outcome
    outcome.resets = processes.resets - resets
    outcome.exercised.discarded = processes.mirror.undelivered()
    waiter = next((node for node in world.nodes.values() if node.real_wait), None)
    if outcome.failure and waiter:
        outcome.unknown = _REAL_WAIT.format(waiter.name, outcome.failure.kind, waiter.real_wait)
        outcome.failure = None
        outcome.exercised.adapter_errors += 1
    if outcome.failure:
        outcome.changed_copies = processes.mirror.changed_copies()
    elif not outcome.unknown:
        outcome.unknown = outcome.untested
    if panicked := next((node for node in world.nodes.values() if node.panic), None):
        _show_panic(outcome, panicked)
    return outcome


def _look_elsewhere(run: Run, world: GuestWorld) -> None:
    """Ask for a tracer if files beyond the power cuts may be the reason for a pass. It sees whether they are data."""
    processes, outcome = run.processes, run.outcome
    if not (outcome.failure or outcome.unknown) and processes.has_written_elsewhere():
        outcome.has_other_files = True
        has_cuts = any(node.has_lost_power for node in world.nodes.values())
        processes.has_missed_files |= has_cuts and not processes.is_watching


def _show_panic(outcome: GuestOutcome, node: GuestNode) -> None:
    """A program may survive the end of a thread, so that decides no verdict. A crash shows stderr by itself."""
    if outcome.unknown and not outcome.failure:
        outcome.unknown += f"\n{node.name} {node.panic}"
    elif not (outcome.failure and outcome.failure.kind == "no crash"):
        outcome.warnings.append(f"a node {node.panic}")


def _conclude(outcome: GuestOutcome, world: GuestWorld) -> None:
    outcome.virtual_ns = world.heap.now
    _judge(outcome, world.clients)
    if not (outcome.failure or outcome.unknown):
        try:
            world.demand_last_writes()
        except RunEndedError:
            outcome.history, outcome.virtual_ns = world.clients.history.getvalue(), world.heap.now


def _judge(outcome: GuestOutcome, clients: Clients) -> None:
    outcome.history, outcome.requests = clients.history.getvalue(), tuple(clients.requests)
    if outcome.history.count("\n") == 1:  # only its header
        outcome.unknown = outcome.unknown or ("" if outcome.failure else "no request was sent")
        return
    history, evidence = read_history(outcome.history.encode()), clients.evidence
    outcome.operations = len(history.operations)
    outcome.acked, outcome.indefinite = history.count(Status.OK), history.count(Status.INFO)
    # Wrong replies explain a lack of progress better than the lack itself.
    if outcome.unknown or (
        outcome.failure and outcome.failure.kind not in ("progress", "majority")
    ):
        return
    judgement = judge_workload(history, clients.options, Budget(), final_s=evidence.final_s)
    findings = [*judgement.findings, *evidence.found]
    if failed := next((one for one in findings if one.verdict is Verdict.FAIL), None):
        outcome.failure = GuestFailure(failed, outcome.virtual_ns, is_of_history=True)
    elif outcome.failure is None:
        # Their advice is for real processes.
        unknown = (one.reason for one in findings if one.verdict is Verdict.UNKNOWN)
        outcome.unknown = next(unknown, "")
