"""Judges a finished simulation: `judge_run` gives the verdict.

Theory of operation. First, `oracle` compares replicas and answers with a replay of the committed log. Then
the checkers of `cluster.testing.check` run. `oracle` and `invariants` use knowledge from inside the simulator. The
checkers here use only what a test of a real cluster could collect: the clients' answers, the state of each
replica, and the files on the disks. They don't use the oracle's replay. So an error in one of the two does
not hide an error in the product from the other.

Exactly-once is checked in every run. An operation took effect if the state machine answered OK with a new
revision; (session, sequence number) identifies the operation. The other checks cost more, so only one seed of
`ALL_EVERY` runs them: linearizability by revisions and by search, equal replicas, and the logs on disk.

A restore of the whole cluster ends a timeline. The oracle judges each timeline against its own log. So a write
may be missing later only if its client had the answer before the restore.

If a node has lost unsynced writes, the judges first set aside the answers that this excuses (`checks.exposure`).
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from cluster.testing.check.budget import Budget
from cluster.testing.check.data_types.cycles import Consistency
from cluster.testing.check.data_types.list_append import check_list_append
from cluster.testing.check.exactly_once import Attempt, Effect, check_exactly_once
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.check.formats.detect import read_history
from cluster.testing.check.fsck import LogPlace, check_logs
from cluster.testing.check.history import Status
from cluster.testing.check.judge import Rules, judge
from cluster.testing.check.linearizable.methods import Method
from cluster.testing.check.log import check_log
from cluster.testing.check.replicas import check_replicas
from cluster.testing.sim.campaigns.history import contents_of, history_of, replicas_of
from cluster.testing.sim.checks.coverage import Mark
from cluster.testing.sim.checks.exposure import Exposure
from cluster.testing.sim.checks.oracle import (
    Applied,
    Op,
    OracleError,
    Replay,
    check_expiries,
    check_history,
    check_replica,
)
from cluster.testing.sim.checks.timeline import Timeline
from cluster.testing.sim.world.transactions import TransactionUsers
from cluster.testing.sim.world.world import World
from node.kv.commands import Opcode, OutcomeCode, unpack_prefix, unpack_stamp
from node.kv.machine import KeyValueMachine
from node.kv.outcomes import Outcome
from node.raft.types import FOREVER, GroupId

ALL_EVERY: Final = 4
"""One of so many seeds is judged by all judges: that takes 3.7 ms, and a seed of lite takes 90."""
_SECONDS_MAX: Final = 10.0
"""Enough for a history of a hundred operations. One that needs more should be examined."""
_LOG: Final = "wal"
_WRITES: Final = (Opcode.PUT, Opcode.DELETE, Opcode.CAS, Opcode.BATCH)


@dataclass(slots=True)
class WorldResult:
    """What happened in one world without a failure."""

    operations: int = 0
    acked: int = 0
    unknown: int = 0
    faults: int = 0
    turns: int = 0
    events: int = 0
    elections: int = 0
    copies: int = 0
    """Batches that were appended to the log again, so that old segments can go."""
    virtual_ns: int = 0
    digests: list[str] = field(default_factory=list)


class JudgeError(AssertionError):
    """A judge found a violation. `name` is the property."""

    def __init__(self, finding: Finding) -> None:
        """Take the reason and the evidence."""
        super().__init__(f"{finding.judge}: {finding.reason}; {'; '.join(finding.lines)}")
        self.name = finding.judge


def judge_run(world: World) -> WorldResult:
    """Judge a world that has run. Every violation is raised as an AssertionError."""
    if world.log is not None:
        _demand(check_log(world.log.judged()))
        if isinstance(world.log, TransactionUsers):
            _demand(
                check_list_append(
                    read_history(world.log.lists.getvalue().encode()), Consistency.SNAPSHOT
                )
            )
        return _result(world, [write.status for write in world.log.history.writes], [])
    history = world.timeline.operations = world.operations()
    timelines = (*world.undone, world.timeline)
    if world.exposure.has_loss:
        for timeline in timelines:
            _doubt_lost(timeline, world.groups, world.exposure)
    replays = [_replays_of(timeline, world.groups) for timeline in timelines]
    digests = [_common_digest(world, group, replays[-1][group]) for group in world.groups]
    for timeline, own in zip(timelines, replays, strict=True):
        check_history(timeline.operations, own)
        if world.plan.keeps_time:
            check_expiries(timeline.operations, own[0])
    _check_lease_ids([own[0] for own in replays])
    for mark in +replays[-1][0].leases.marks:
        world.sometimes(mark)
    if any(node.malformed for node in world.nodes.values()):
        world.sometimes(Mark.CORRUPT_DROPPED)
    if any(node.disk.shorts_mended for node in world.nodes.values()):
        world.sometimes(Mark.SHORT_MENDED)
    judge_world(world)
    statuses = {"ok": Status.OK, "unknown": Status.INFO}
    return _result(world, [statuses.get(op.status, Status.FAIL) for op in history], digests)


def _doubt_lost(timeline: Timeline, groups: Sequence[GroupId], exposure: Exposure) -> None:
    """Count the answers from lost entries as unknown. A write that `exposure` does not excuse keeps its answer."""
    for group in groups:
        lost = timeline.lost_revisions(group)
        operations = [op for op in timeline.operations if op.group == group]
        for op in operations:
            is_doubtful = op.status == "ok" and lost.get(op.revision, FOREVER) <= op.completed
            if is_doubtful and (op.kind == "get" or exposure.excuses(op.invoked, op.completed)):
                op.status, op.result = "unknown", None
        answers = [(op.completed, op.revision) for op in operations if op.status == "ok"]
        for op in operations:
            op.floor = min(op.floor, max((x for at, x in answers if at <= op.invoked), default=0))


def _replays_of(timeline: Timeline, groups: Sequence[GroupId]) -> list[Replay]:
    """Check exactly-once in a timeline, and return the replay of each group's log."""
    history, replays = timeline.operations, []
    for group in groups:
        committed = timeline.committed(group)
        judge_sessions([op for op in history if op.group == group], list(committed.values()))
        replay = Replay()
        for term, base in timeline.places(group):
            count, body, _ = timeline.bodies[group][term, base]
            replay.advance(*timeline.times[group, term, base])
            replay.apply(base, count, body)
        replays.append(replay)
    return replays


def _check_lease_ids(replays: Sequence[Replay]) -> None:
    """No id names two leases, because a client may still hold the first one after a restore."""
    owners: dict[int, tuple[int, int]] = {}
    for lease, name in (grant for replay in replays for grant in replay.leases.grants):
        if owners.setdefault(lease, name) != name:
            raise OracleError(f"lease {lease} is granted to {owners[lease]}, and again to {name}")


def _result(world: World, statuses: list[Status], digests: list[str]) -> WorldResult:
    return WorldResult(
        operations=len(statuses),
        acked=statuses.count(Status.OK),
        unknown=statuses.count(Status.INFO),
        faults=world.faults,
        turns=sum(node.turns for node in world.nodes.values()),
        events=world.heap.steps,
        elections=world.elections,
        copies=world.copies,
        virtual_ns=world.heap.now,
        digests=digests,
    )


def _common_digest(world: World, group: GroupId, replay: Replay) -> str:
    """Compare every replica of a group with the replay; return their common digest."""
    digests = set()
    for node in world.members():
        machine = node.machine(group)
        assert isinstance(machine, KeyValueMachine)
        digests.add(machine.digest().hex())
        check_replica(replay, *contents_of(machine))
    if len(digests) != 1:
        raise OracleError(f"group {group}: equal logs, and digests {sorted(digests)}")
    return digests.pop()


def judge_sessions(operations: Sequence[Op], batches: Sequence[Applied]) -> None:
    """Judge the operations on one group by its committed batches, in order. Raises JudgeError."""
    attempts: list[Attempt] = []
    known: dict[tuple[int, int], tuple[int, int]] = {}
    for number, op in enumerate(operations):
        if op.kind in ("get", "lease") or not (op.names or op.status == "ok"):
            continue  # reads and unsent operations change nothing; the oracle judges leases
        name = next(iter(op.names), (0, number))
        known.update(dict.fromkeys(op.names, name))
        attempts.append(Attempt(*name, _status(op)))
    effects = []
    for session, seq, revision in _changes(batches):
        effects.append(Effect(*known.get((session, seq), (session, seq)), revision))
    if attempts or effects:
        _demand(check_exactly_once(attempts, effects))


def _status(op: Op) -> Status:
    """Return the reply that a client got. CONFLICT and ABSENT mean that nothing changed."""
    if op.status == "ok":
        assert isinstance(op.result, Outcome)
        return Status.OK if op.result.code == OutcomeCode.OK else Status.FAIL
    return Status.FAIL if op.status == "refused" else Status.INFO


def _changes(batches: Sequence[Applied]) -> list[tuple[int, int, int]]:
    """Return (session, sequence number, revision) of each write that made a new revision.

    The end of a lease makes revisions too, which the next outcome shows.
    """
    found = []
    revision = 0
    for count, body, outcomes in batches:
        start = 4 * count
        for place, outcome in enumerate(outcomes):
            if outcome.revision > revision:
                revision = outcome.revision
                prefix, seq, _ = unpack_stamp(body, start)
                opcode, *_, session = unpack_prefix(prefix)
                if opcode in _WRITES and outcome.code == OutcomeCode.OK:
                    found.append((session, seq, revision))
            start += int.from_bytes(body[4 * place : 4 * place + 4], "little")
    return found


def judge_world(world: World) -> None:
    """Run the expensive judges, if it is this seed's turn. Raises JudgeError."""
    if world.plan.seed % ALL_EVERY == 0:
        for finding in findings_of(world):
            _demand(finding)


def findings_of(world: World) -> list[Finding]:
    """Return the findings of the judges about a healed world: histories, replicas, disks."""
    operations = (op for client in world.clients for op in client.history)
    history = history_of(op for op in operations if op.linearizable)
    findings = []
    for way in (Method.WITNESS, Method.SEARCH):
        found = judge(history, "register", Rules(Budget(_SECONDS_MAX), way)).findings
        if way is Method.WITNESS:  # unknown outcomes leave a choice, and the search tries all
            found = [x for x in found if x.verdict is not Verdict.UNKNOWN or not x.open_outcomes]
        findings += [one.changed(judge=f"{one.judge} by {way.value}") for one in found]
    members = world.members()
    if len(members) > 1:
        findings += [check_replicas(replicas_of(world, group)) for group in world.groups]
    places = [LogPlace(f"n{node.node}", node.disk, _LOG) for node in members]
    return findings + check_logs(places)


def _demand(finding: Finding) -> None:
    """The verdict "unknown" is a failure here: the worlds are small enough for a definite answer."""
    if finding.verdict is not Verdict.PASS:
        raise JudgeError(finding)
