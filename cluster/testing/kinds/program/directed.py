"""Plays a scenario whose steps decide which node gets which request. The nodes are a user's Raft.

Rare bugs need an exact order of writes, cuts and elections, which a random workload seldom finds. So a step
can `send` requests of lin-kv to chosen nodes, and `expect` a leader or successful reads. The steps rely only on
status messages and on answers, so they hold for any correct Raft, whatever its messages are called.

Each key is written once, with its own number as the value. So every read has a known right answer, and a
wrong one fails the step that saw it, whose hint can then name the rule.
"""

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from itertools import cycle
from typing import Any, Final, override

from cluster.common.exits import CommandError
from cluster.common.names import NUMBERED, NodeNames
from cluster.emulator.status.expectation import Expectation
from cluster.emulator.status.guests import GuestReport, StatusChange
from cluster.emulator.status.selectors import select
from cluster.emulator.status.states import ProcessState
from cluster.external.maelstrom.client import GuestClient, NodeDownError
from cluster.external.maelstrom.rules import (
    CATCH_UP,
    ENTRIES_KEPT,
    LEADER_COMPLETE,
    ONE_LEADER,
    VOTES_KEPT,
    Breach,
)
from cluster.external.maelstrom.services import DEFINITE, ErrorCode
from cluster.testing.chaos.play import last_writes
from cluster.testing.chaos.play.player import STEP_TIMEOUT_S, Player, Problem
from cluster.testing.chaos.scenario.expectations import (
    Directed,
    Expect,
    LeaderNot,
    Send,
    Sent,
    VotersChanged,
)
from cluster.testing.chaos.scenario.script import Step
from cluster.testing.chaos.workloads.last_reads import LAST_READS
from cluster.testing.chaos.workloads.sessions import described
from cluster.testing.check.finding import Culprit, Finding, Verdict
from cluster.testing.kinds.program.catching_up import REPORT_S, catch_up
from cluster.testing.kinds.program.retried import Probe, Retried
from cluster.testing.kinds.program.voters import disagreement, has_changed
from node.status.metrics import WalSnapshot

FIRST_KEY: Final = 1_000_000_000
"""Above the keys of a workload that runs at the same time."""
STEADY_S: Final = 1.0
"""For "one leader", the leader must keep its term for so long."""
NO_LEADER_S: Final = 2.0
"""How long "no leader" and "no new leader" watch."""
CAMPAIGN_S: Final = 4.0
"""How long "campaigns" waits. A node that asks for pre-votes need not become a candidate."""
SEND_S: Final = 0.5
"""How long `send` waits for answers. Later ones are still judged."""
RETRY_S: Final = 2.0
"""How long "writes" and "reads" wait for an answer before they ask again."""
COMPACTION_WRITES: Final = 500
"""After so many writes, "compacted" gives up. That is two snapshots of a node that takes one every 200 entries."""
_WRITES_AT_ONCE: Final = 10
_READS_AT_ONCE: Final = 25
"""A slow node would not answer hundreds of reads within `RETRY_S`, and each retry would add to its backlog."""
NO_STATUS: Final = "no node has sent a status, so raftdeck cannot know which one leads"
SEND_STATUS: Final = (
    'At the start and on every change, send a body such as {"type": "status", "role": "leader", "term": 3}'
    ' to the dest "raftdeck". To test a Raft without that, name no scenario: -w lin-kv --nemesis partition'
)
_DEPOSED: Final = "Refuse a request whose term is older than yours. Its sender has been deposed."


@dataclass(slots=True)
class Request:
    """One read or write. `present` is what was known about the key when the request was sent."""

    kind: str
    key: int
    node: int
    present: str
    outcome: str = ""
    """Empty while it is open. Then "ok", or what came instead."""
    client: str = ""
    sent_s: float = 0.0
    answered_s: float = 0.0


class Keys:
    """What the answers so far say about each key. No I/O."""

    def __init__(self, names: NodeNames = NUMBERED) -> None:
        self._names = names
        self.written: list[int] = []
        self.wrong = ""
        """The first answer that no correct node gives."""
        self.culprits: list[Request] = []
        """The request with that answer, and the one that it contradicts."""
        self._proofs: dict[int, Request] = {}
        self._present: dict[int, str] = {}
        self._refused: dict[int, str] = {}

    @property
    def has_any(self) -> bool:
        """Whether any key is known to exist."""
        return bool(self._present)

    def write(self, node: int) -> Request:
        """Return the write of a new key."""
        self.written.append(FIRST_KEY + len(self.written))
        return Request("write", self.written[-1], node, "")

    def reads(self, node: int) -> list[Request]:
        """Return a read of every key."""
        return [Request("read", key, node, self._present.get(key, "")) for key in self.written]

    def take(self, request: Request, reply: dict[str, Any], at_s: float) -> None:
        """Judge the answer to a request, and set its outcome."""
        key, who, when = request.key, self._names(request.node), f"at {at_s:.1f} s"
        code = reply.get("code") if reply.get("type") == "error" else None
        is_ok, wrong = reply.get("type") == f"{request.kind}_ok", ""
        request.outcome = "ok" if is_ok else f"{who} answered {str(reply)[:200]}"
        if request.kind == "write":
            if is_ok:
                self._present.setdefault(key, f"{who} had acknowledged its write {when}")
            elif isinstance(code, int) and code in DEFINITE:
                self._refused[key] = f"{who} refused its write with error {code} {when}"
        elif is_ok:
            self._present.setdefault(key, f"{who} had returned its value {when}")
            if reply.get("value") != key:
                wrong = f"{who} returned {reply.get('value')!r:.80} for the key {key}, whose only value is {key}"
        elif code == ErrorCode.KEY_DOES_NOT_EXIST:
            request.outcome = "ok"
            if request.present:
                wrong = (
                    f"{who} said {when} that the key {key} does not exist, but {request.present}"
                )
        if key in self._present and key in self._refused:
            wrong = f"the key {key} exists, although {self._refused[key]}"
        request.answered_s = at_s
        if wrong and not self.wrong:
            self.wrong, self.culprits = wrong, [request, *filter(None, [self._proofs.get(key)])]
        if is_ok or key in self._refused:
            self._proofs.setdefault(key, request)


def _new_leader(statuses: Sequence[StatusChange], first: int, names: NodeNames) -> tuple[str, str]:
    """Return the description and the advice."""
    led = max((one.term for one in statuses[:first] if one.role == "leader"), default=-1)
    latest = {one.node: one for one in statuses[:first]}
    for one in statuses[first:]:
        before, latest[one.node] = latest.get(one.node, one), one
        if one.term <= led:
            continue
        if one.role == "leader":
            text = f"{names(one.node)} leads in term {one.term}, although no majority can have voted for it"
            return text, ""
        gives_up = (before.role, one.role, before.term) == ("candidate", "follower", one.term)
        if gives_up and one.leader and one.leader != before.leader:
            text = f"{names(one.node)} follows {names(one.leader)} in term {one.term}, which has no leader"
            return text, _DEPOSED
    return "", ""


class DirectedPlayer(Player):
    """A `Player` with a client of its own. The caller closes the client."""

    def __init__(
        self,
        player: Player,
        client: GuestClient,
        *,
        report: Callable[[], GuestReport] = GuestReport,
        stop_workload: Callable[[], None] = lambda: None,
    ) -> None:
        super().__init__(
            player.system, player.evidence, player.now, player.newest_write, tell=player.tell
        )
        self._client, self._ask_report, self._stop_workload = client, report, stop_workload
        self._seen, self._seen_s = GuestReport(), 0.0
        self._step = Step()
        self._step_began = 0
        """The number of statuses before the present step."""
        self._keys = Keys(player.evidence.names)
        self._open: list[tuple[Request, Future[dict[str, Any]]]] = []
        self._retried = Retried()
        self._is_repeated = False
        """Whether a step has failed because a request took effect twice, or got another answer."""
        self._advice = ""
        """Advice for the problem of the present step that is more exact than its hint."""
        self._breach: Breach | None = None
        """The broken rule that is the problem of the present step."""
        self._sent = 0
        self._last_outcome = ""

    @override
    def play_step(self, step: Step, number: int) -> Generator[None, None, Problem | None]:
        """Play one step now. A wrong answer or a broken rule fails it, whatever it expects."""
        self._step, self._step_began = step, len(self._seen.statuses)
        self._advice, self._breach = "", None
        problem = yield from super().play_step(step, number)
        self._step, self._seen = Step(), self._ask_report()
        self._take_answers()
        breach = None if self._keys.wrong else self._broken()
        if wrong := self._keys.wrong or (breach.text if breach else self._crash(step)):
            self._advice, self._breach = "", breach
            return Verdict.FAIL, wrong
        return problem

    @override
    def _record_failure(self, finding: Finding) -> None:
        if (breach := self._breach) is None:
            finding = finding.changed(advice=self._advice or finding.advice)
        elif finding.advice and breach.rule in (ENTRIES_KEPT, CATCH_UP):
            finding = finding.changed(rule_advice=breach.advice)
        else:
            finding = finding.changed(advice=breach.advice or finding.advice)
        self.evidence.told_rules += [breach.rule] if breach else []
        super()._record_failure(self._with_culprits(finding))

    def _broken(self) -> Breach | None:
        """Return a rule that the statuses show to be broken."""
        # These have many causes. The hint of a later read, or of the scenario, names the likely one.
        vague = ONE_LEADER, VOTES_KEPT, LEADER_COMPLETE
        return next((one for one in self._seen.breaches if one.rule not in vague), None)

    def _crash(self, step: Step) -> str:
        """Describe a crash, if the step has a hint that may explain it."""
        crashes = [one for one in self._seen.mistakes if one.kind == "crash"]
        if crashes and step.hint and not self.evidence.scenario.needs_power_loss:
            return f"{self.evidence.names(crashes[0].node)} has crashed"
        return ""

    def _has_failed(self) -> bool:
        self._take_answers()
        if self.now() > self._seen_s + REPORT_S:
            self._seen, self._seen_s = self._ask_report(), self.now()
        return bool(self._keys.wrong or self._broken() or self._crash(self._step))

    def read_back(self) -> Iterator[None]:
        """After the last fault has ended, read every key of the steps, and add the finding to the evidence."""
        found, steps = self.evidence.found, self.evidence.scenario.step
        if not self._keys.written or any(one.verdict is not Verdict.PASS for one in found):
            return
        nodes = cycle(range(1, self.evidence.scenario.cluster.nodes + 1))
        is_read = yield from self._until_served(Directed.READS, nodes)
        verdict, reason = Verdict.PASS, "every key that the steps wrote was read"
        if self._keys.wrong:
            verdict, reason = Verdict.FAIL, self._keys.wrong
        elif not is_read:
            verdict = Verdict.UNKNOWN
            reason = f"at the end, with no fault left, not all keys were read: {self._last_outcome}"
        elif not self._keys.has_any and {step.expect for step in steps} <= {None, Expect.STRIKE}:
            verdict, reason = Verdict.UNKNOWN, "no write of the steps took effect"
        finding = Finding(f"{LAST_READS} of the steps", verdict, reason)
        found.append(self._with_culprits(finding) if self._keys.wrong else finding)
        if verdict is Verdict.PASS and self._keys.has_any and not self.evidence.model:
            yield from self._write_again(nodes)

    def _write_again(self, nodes: Iterator[int]) -> Iterator[None]:
        """Without a workload, only this shows that the nodes still take writes after their faults."""
        deadline = self.now() + max(
            last_writes.RESUME_S, 3 * self.evidence.scenario.workload.settle_s
        )
        while self.evidence.faults and not (yield from self._until_served(Expect.WRITES, nodes)):
            if self.now() > deadline or self._has_failed():
                self.evidence.found.append(last_writes.refusal(self._last_outcome, self.now()))
                return

    def _has_status(self) -> bool:
        """Tell whether any node has ever sent a status."""
        was_seen = any(sample.terms for sample in self.evidence.samples)
        return was_seen or any(role for role, _ in self._states().values())

    def _with_culprits(self, finding: Finding) -> Finding:
        culprits = []
        for one in self._keys.culprits:
            text = f"{one.kind} {one.key} on {self.evidence.names(one.node)}"
            call_ns, ret_ns = round(one.sent_s * 1e9), round(one.answered_s * 1e9)
            culprits.append(Culprit(text, one.client, call_ns, ret_ns))
        is_repeated = self._is_repeated or None
        return finding.with_facts(at_s=self.now(), culprits=culprits, is_repeated=is_repeated)

    @override
    def _send(self, send: Send) -> Generator[None, None, str]:
        if send.kind is Sent.STOP:
            self._stop_workload()
            return ""
        if not (yield from self._until(lambda: bool(self._selected(send.to)))):
            if self._has_status():
                return f"`{send}` could not be sent: there is no such node"
            self._advice = SEND_STATUS
            return f"`{send}` could not be sent: {NO_STATUS}"
        nodes = self._selected(send.to)
        if send.kind is Sent.WRITE:
            requests = [self._keys.write(node) for node in nodes for _ in range(send.count)]
        elif send.member:
            return (yield from self._send_change(send.kind, send.member, nodes[0]))
        else:
            requests = [request for node in nodes for request in self._keys.reads(node)]
        self._announce(f"  send {send}  ({self.evidence.names.join(nodes)})")
        yield from self._ask(requests, SEND_S)
        return ""

    @override
    def _expect(self, what: Expectation) -> Generator[None, None, str]:
        needs_status = what is Expect.WRITES or isinstance(
            what, Directed | LeaderNot | VotersChanged
        )
        if needs_status and not (yield from self._until(self._has_status)):
            self._advice = SEND_STATUS
            return NO_STATUS
        if what in (Directed.CAMPAIGNS, Directed.NO_NEW_LEADER, Directed.CAUGHT_UP):
            return (yield from self._expect_statuses(what))
        if isinstance(what, VotersChanged):
            return (yield from self._expect_change(what.change, what.selector))
        if what is Directed.SAME_VOTERS:
            is_met = yield from self._until(lambda: not disagreement(self._reported()))
            return "" if is_met else disagreement(self._reported())
        if what is Directed.COMPACTED:
            return (yield from self._expect_compaction())
        if what in (Directed.SESSIONS, Directed.SESSIONS_TWICE, Directed.ONCE):
            probes = self._retried.retries() if what is Directed.ONCE else self._retried.new_cases()
            return (
                yield from self._expect_answers(probes, 2 if what is Directed.SESSIONS_TWICE else 1)
            )
        late = f"within {self._timeout_s:.0f} s"
        if what is Directed.ONE_LEADER:
            is_met = yield from self._until(self._steady_leader())
            problem = f"{late}, the nodes did not agree on one leader for {STEADY_S:g} s"
        elif what is Directed.NO_LEADER:
            is_met = not (yield from self._until(lambda: bool(self._leader()), NO_LEADER_S))
            problem = "a node leads, although no majority can have voted for it"
        elif isinstance(what, LeaderNot):
            without = self._selected(what.selector)
            is_met = yield from self._until(lambda: bool(self._leader(without)))
            problem = f"{late}, the nodes other than {self.evidence.names.join(without)} elected no leader"
        elif what in (Expect.WRITES, Directed.READS):
            is_met = yield from self._until_served(what, iter(()))
            return (
                ""
                if is_met
                else f"no {what} succeeded {late}; in the last attempt, {self._last_outcome}"
            )
        elif what is Expect.NO_WRITES:
            requests = [self._keys.write(node) for node in self._selected("up")]
            yield from self._ask(requests, RETRY_S)
            acked = [request.node for request in requests if request.outcome == "ok"]
            return (
                f"{self.evidence.names.join(acked)} acknowledged a write without a majority"
                if acked
                else ""
            )
        else:
            return (yield from super()._expect(what))
        return "" if is_met else f"{problem}: {self._roles()}"

    def _expect_statuses(self, what: Expectation) -> Generator[None, None, str]:
        names = self.evidence.names
        if what is Directed.CAMPAIGNS:
            yield from self._until(lambda: False, STEADY_S)  # an election under way ends
            yield from self._until(
                lambda: all(role != "follower" for role, _ in self._states().values()), CAMPAIGN_S
            )
            return ""
        if what is Directed.NO_NEW_LEADER:
            yield from self._until(lambda: False, NO_LEADER_S)
            text, self._advice = _new_leader(self._ask_report().statuses, self._step_began, names)
            return text
        yield from self._until(lambda: False, SEND_S)  # the leader's last commit becomes known
        if self._has_failed():
            return ""
        self._breach = yield from catch_up(self._ask_report, self._selected("up"), names, self.now)
        return self._breach.text if self._breach else ""

    def _expect_compaction(self) -> Generator[None, None, str]:
        """Write until each running node has dropped all that its service `wal` holds now."""
        marks = {node: max(1, log.last_entry) for node, log in self._logs().items()}

        def keeping() -> list[int]:
            return [
                node for node, log in self._logs().items() if log.first_entry <= marks.get(node, 1)
            ]

        for _ in range(COMPACTION_WRITES // _WRITES_AT_ONCE):
            if problem := (yield from self._expect(Expect.WRITES)):
                return problem
            if not keeping():
                return ""
            nodes = self._leader()[:1] * (_WRITES_AT_ONCE - 1)
            yield from self._ask([self._keys.write(node) for node in nodes], RETRY_S)
        if (yield from self._until(lambda: not keeping(), RETRY_S)):
            return ""
        names = self.evidence.names.join(keeping())
        return f"after {COMPACTION_WRITES} more writes, {names} had not dropped the older records from wal"

    def _logs(self) -> dict[int, WalSnapshot]:
        return {
            part.node: part.snapshot.wal if part.snapshot else WalSnapshot()
            for part in self._reported().nodes
            if part.process.state is ProcessState.RUNNING
        }

    @override
    def _until(
        self, condition: Callable[[], bool], seconds: float | None = None, *, pause_s: float = 0
    ) -> Generator[None, None, bool]:
        return (
            yield from super()._until(
                lambda: self._has_failed() or condition(), seconds, pause_s=pause_s
            )
        )

    # ---- requests ----------------------------------------------------------------------------

    def _until_served(
        self, what: Expectation, others: Iterator[int]
    ) -> Generator[None, None, bool]:
        """Ask the leader for one write, or for a read of every key, until it succeeds. Without one, ask `others`."""
        deadline, unread = self.now() + STEP_TIMEOUT_S, set(self._keys.written)
        while self.now() < deadline and not self._has_failed():
            if (leader := self._reported().leader() or next(others, None)) is None:
                self._last_outcome = f"no node led: {self._roles()}"
            else:
                reads = [one for one in self._keys.reads(leader) if one.key in unread]
                requests = (
                    reads[:_READS_AT_ONCE] if what is Directed.READS else [self._keys.write(leader)]
                )
                yield from self._ask(requests, RETRY_S)
                unread -= {one.key for one in requests if one.outcome == "ok"}
                failed = [one for one in requests if one.outcome != "ok"]
                if not failed:
                    if what is not Directed.READS or not unread:
                        return True
                    deadline = self.now() + STEP_TIMEOUT_S
                    continue
                self._last_outcome = (
                    failed[0].outcome or f"{self.evidence.names(leader)} did not answer"
                )
            yield from self._until(lambda: False, 0.2)
        return False

    def _ask(self, requests: Sequence[Request], seconds: float) -> Generator[None]:
        """Send requests, and wait some time for their answers."""
        for request in requests:
            body: dict[str, Any] = {"type": request.kind, "key": request.key}
            if request.kind == "write":
                body["value"] = request.key
            name = self._new_client()
            request.client, request.sent_s = name, self.now()
            answer = self._client.submit(request.node, body, name=name, timeout_s=STEP_TIMEOUT_S)
            self._open.append((request, answer))
        yield from self._until(lambda: all(one.outcome for one in requests), seconds)

    def _new_client(self) -> str:
        """A client has one open request, so each request gets its own name."""
        self._sent += 1
        return f"c{FIRST_KEY + self._sent}"

    def _expect_answers(self, probes: Iterable[Probe], copies: int) -> Generator[None, None, str]:
        """Ask the leader for one probe after another. Return the first problem."""
        for probe in probes:
            deadline, is_answered = self.now() + STEP_TIMEOUT_S, False
            while not (is_answered or self._has_failed()):
                if self.now() > deadline:
                    late = f"{described(probe.body)} got no answer within {STEP_TIMEOUT_S:.0f} s"
                    return f"{late}; in the last attempt, {self._last_outcome}"
                if (leader := self._reported().leader()) is None:
                    self._last_outcome = f"no node led: {self._roles()}"
                else:
                    who = self.evidence.names(leader)
                    replies = yield from self._replies(leader, probe.body, copies)
                    for reply in replies:
                        if mistake := probe.mistake(reply, who):
                            is_lost = reply.get("code") == ErrorCode.KEY_DOES_NOT_EXIST
                            self._is_repeated = (
                                self._step.expect is not Directed.SESSIONS and not is_lost
                            )
                            return mistake
                    is_answered = probe.expected is None or any(map(probe.is_answered, replies))
                    said = f"answered {replies[0]!s:.200}" if replies else "did not answer"
                    self._last_outcome = f"{who} {said}"
                if not is_answered:
                    yield from self._until(lambda: False, 0.2)
        return ""

    def _replies(
        self, node: int, body: dict[str, Any], copies: int
    ) -> Generator[None, None, list[dict[str, Any]]]:
        """Send copies of a request at once. A right node may answer only one of them."""
        answers = [
            self._client.submit(node, body, name=self._new_client(), timeout_s=RETRY_S)
            for _ in range(copies)
        ]
        yield from self._until(lambda: any(answer.done() for answer in answers))
        yield from self._until(lambda: all(answer.done() for answer in answers), SEND_S)
        return [one.result() for one in answers if one.done() and one.exception() is None]

    def _take_answers(self) -> None:
        for request, answer in self._open:
            if answer.done():
                try:
                    self._keys.take(request, answer.result(), self.now())
                except TimeoutError, NodeDownError:
                    request.outcome = f"{self.evidence.names(request.node)} did not answer"
        self._open = [one for one in self._open if not one[0].outcome]

    # ---- members -----------------------------------------------------------------------------

    def _send_change(self, verb: str, selector: str, node: int) -> Generator[None, None, str]:
        """Ask a node for a change, which need not succeed."""
        if not (members := self._selected(selector)):
            return f"the selector {selector!r} names no node now"
        names = self.evidence.names
        self._announce(f"  send {verb} {names(members[0])} to {names(node)}")
        yield from self._replies(node, {"type": f"{verb}_member", "node": names(members[0])}, 1)
        return ""

    def _expect_change(self, done: str, selector: str) -> Generator[None, None, str]:
        """Ask the leader until it has added or removed each selected node."""
        if not (members := self._selected(selector)):
            return f"the selector {selector!r} names no node now"
        names, kind = self.evidence.names, "add_member" if done == "added" else "remove_member"
        for member in members:
            body, deadline = {"type": kind, "node": names(member)}, self.now() + STEP_TIMEOUT_S
            while not (self._has_failed() or has_changed(self._reported(), kind, member)):
                if self.now() > deadline:
                    return (
                        f"within {STEP_TIMEOUT_S:.0f} s, no leader's status showed voters with {names(member)}"
                        f" {done} and its whole log committed; in the last attempt, {self._last_outcome}"
                    )
                if (leader := self._reported().leader()) is None:
                    self._last_outcome = f"no node led: {self._roles()}"
                else:
                    replies = yield from self._replies(leader, body, 1)
                    said = f"answered {replies[0]!s:.200}" if replies else "did not answer"
                    self._last_outcome = f"{names(leader)} {said}"
                yield from self._until(lambda: False, 0.3)
        return ""

    # ---- leaders -----------------------------------------------------------------------------

    def _selected(self, selector: str) -> tuple[int, ...]:
        try:
            return select(self._named(selector), self._reported(), seed=self.evidence.seed).nodes
        except CommandError:  # no leader at present
            return ()

    def _states(self) -> dict[int, tuple[str, int]]:
        """Return the role and the term of each node that runs. Without a status, the role is empty."""
        return {
            part.node: (state.role, state.term) if (state := part.group(0)) else ("", 0)
            for part in self._reported().nodes
            if part.process.state is ProcessState.RUNNING
        }

    def _leader(self, without: Sequence[int] = ()) -> list[int]:
        """Return the nodes that lead in the newest term of these nodes."""
        states = {node: state for node, state in self._states().items() if node not in without}
        newest = max((term for _, term in states.values()), default=0)
        return [node for node, state in states.items() if state == ("leader", newest)]

    def _steady_leader(self) -> Callable[[], bool]:
        """Return a condition: all nodes have followed one leader in one term for `STEADY_S`."""
        seen, since = self._states(), self.now()

        def is_steady() -> bool:
            nonlocal seen, since
            if (states := self._states()) != seen:
                seen, since = states, self.now()
            roles = [role for role, _ in states.values() if role != "follower"]
            is_agreed = roles == ["leader"] and len({term for _, term in states.values()}) == 1
            return is_agreed and self.now() - since >= STEADY_S

        return is_steady

    def _roles(self) -> str:
        return ", ".join(
            f"{self.evidence.names(node)} is {role} in term {term}"
            if role
            else f"{self.evidence.names(node)} has sent no status"
            for node, (role, term) in self._states().items()
        )
