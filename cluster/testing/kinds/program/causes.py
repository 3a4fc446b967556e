"""Explains a failure on real processes, from the recorded messages and the statuses."""

from bisect import bisect
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from cluster.common.exits import CommandError
from cluster.common.names import NUMBERED
from cluster.emulator.recording.reader import Recording
from cluster.emulator.status.expectation import Expectation
from cluster.emulator.status.messages import GAP, MessageRecord, named
from cluster.external.maelstrom.journal import Incident, Sent, Step
from cluster.external.maelstrom.rules import CATCH_UP, ONE_LEADER, Rule
from cluster.external.maelstrom.wire import guest_numbers, is_client
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.judge.by_kind import Cause
from cluster.testing.chaos.judge.findings import OF_PROGRAM, leading_failure
from cluster.testing.chaos.scenario.expectations import Directed, Expect
from cluster.testing.check.audit.causes import Causes
from cluster.testing.check.audit.findings import Offence, conclusion, first_cause
from cluster.testing.check.audit.inquiry import Inquiry
from cluster.testing.check.audit.relevance import ELECTION_CHECKS, can_fail
from cluster.testing.check.audit.stall import Stall
from cluster.testing.check.audit.words import clock
from cluster.testing.check.finding import Finding, Topic, Verdict
from cluster.testing.kinds.program.panics import panic_in
from wal.common.quantities import MS, SECOND

_BY_ABSENCE: Final = (
    Rule.ELECTED, Rule.NEWER_TERM, Rule.OLDER_TERM, Rule.COMMITTED, Rule.OWN_TERM,
    Rule.FOLLOWER_COMMIT, Rule.ANSWER, Rule.READ,
)  # fmt: skip
"""The proof of these is that some message did not come, so it needs a complete recording."""
_BEHIND_EXPECTATION: Final[dict[Expectation | None, set[Rule]]] = {
    Directed.NO_LEADER: {Rule.ELECTED},
    Directed.NO_NEW_LEADER: {Rule.ELECTED, Rule.OLDER_TERM},
    Expect.NO_WRITES: {Rule.ANSWER, Rule.COMMITTED},
}
"""The rules whose breach does what a step forbids."""
_ENDS: Final = ("killed", "crashed", "stopped", "power cut")
_UNREPORTED_NS: Final = 300 * MS
"""A process that dies takes its last records with it."""
_STEP_NS: Final = 2 * MS
"""What a node sends so soon after a message counts as its reaction."""
_STALL_NS_MIN: Final = SECOND
"""So long, writes must have failed at every node."""
_RECORDS_MAX: Final = 100_000
"""Of a longer run, only so many records before the failure are read."""


def explain(evidence: Evidence, findings: Sequence[Finding], data_dir: Path) -> Cause | None:
    """Return what the nodes' stderr and messages show about a run that has not passed."""
    cause = _of_messages(evidence, findings, data_dir)
    if any(x.topic in OF_PROGRAM and x.verdict is Verdict.FAIL for x in findings):
        return cause  # such a finding shows stderr by itself
    if panic := next(_panics(evidence, data_dir), ""):
        cause = cause or Cause(
            "unknown; a thread or task has failed", conclusion(()), is_one_rule=False
        )
        return cause._replace(story=[*panic.splitlines(), *cause.story])
    return cause


def _panics(evidence: Evidence, data_dir: Path) -> Iterator[str]:
    for node in range(1, evidence.scenario.cluster.nodes + 1):
        try:
            log = (data_dir / NUMBERED(node) / "node.log").read_text("utf-8", "replace")
        except OSError:  # the node has not started, or it ran on another host
            continue
        if panic := panic_in(log):
            yield f"{evidence.names(node)} {panic}"


def _of_messages(evidence: Evidence, findings: Sequence[Finding], data_dir: Path) -> Cause | None:
    """Return what the messages of a run of lin-kv show. Without a failure, that is at most a stall."""
    if evidence.scenario.workload.kind != "lin-kv":
        return None
    failed = [one for one in findings if one.verdict is Verdict.FAIL]
    culprits = next((one.culprits for one in failed if one.culprits), ())
    records, missing = (
        list[MessageRecord](),
        "the recorded messages prove no broken rule that leads to this",
    )
    try:
        with Recording.open(data_dir) as recording:
            records = named(recording.messages(), evidence.names)
    except CommandError as error:
        missing = f"the recording cannot be read: {error}"
    if len(records) > _RECORDS_MAX and (ends := [x.ret_ns for x in culprits if x.ret_ns]):
        end_ms = evidence.began_unix_ms + (max(ends) + SECOND) // MS
        records = [x for x in records if x.unix_ms <= end_ms]
    inquiry = inquire(evidence, records)
    check = failed[0].judge if len(failed) == 1 else ""
    causes = Causes(inquiry, culprits, _stall(evidence, inquiry, findings), check)
    story = causes.stall.lines() if causes.stall else []
    story += "\n".join(causes.symptoms()).splitlines()
    if not failed:
        return Cause("", "", is_one_rule=False, story=story)
    if evidence.scenario.stage:
        cause = _of_stage(evidence, inquiry, failed, missing)
        return cause and cause._replace(story=[*story, *cause.story])
    steps = [f"at {clock(x.at_ns)} s, {x.node} {x}." for x in causes.offences]
    story += [*"\n".join(x.replace("\n", "\n  ") for x in steps).splitlines(), *causes.rule()]
    return Cause("", "", is_one_rule=False, story=story)


def _of_stage(
    evidence: Evidence, inquiry: Inquiry, failed: Sequence[Finding], missing: str
) -> Cause | None:
    """Return which rule a failed stage points to, and why; None if the nodes have sent no status."""
    if not (evidence.reported.statuses or evidence.reported.breaches):
        return None
    failure = leading_failure(failed)
    check = next(iter(evidence.told_rules), "") if failure.topic is Topic.STEP else failure.judge
    cause = _broken_rule(evidence, inquiry, failure, check)
    # A crash, or a step that has waited in vain, has no wrong status or answer to trace back.
    is_traced = failure.topic not in OF_PROGRAM and bool(check or failure.culprits)
    if cause and is_traced:
        return cause
    if failure.step and not is_traced:
        steps = evidence.scenario.step[failure.step - 1 : failure.step]
        rules = {rule for x in steps for rule in _BEHIND_EXPECTATION.get(x.expect, ())}
        if offence := first_cause([x for x in inquiry.offences if rules.intersection(x.rules)]):
            return _of_offence(offence)
    also = [f"also broken, perhaps unrelated: {cause.rule}", f"  {cause.why}"] if cause else []
    if failure.topic not in OF_PROGRAM and any(one.is_repeated for one in evidence.found):
        why = "a node did not recognize a request that it had executed before"
        return Cause(why, Rule.ONCE.value, is_one_rule=True, needs_hint=True, story=also)
    return Cause(f"unknown; {missing}", conclusion(()), is_one_rule=False, story=also)


def _broken_rule(
    evidence: Evidence, inquiry: Inquiry, failure: Finding, check: str
) -> Cause | None:
    """Return the first broken rule that the failure does not rule out."""
    breaches = evidence.reported.breaches
    of_statuses = check in ELECTION_CHECKS or bool(Rule.behind(check))
    culprits = () if of_statuses else failure.culprits or ()
    cause = first_cause(Causes(inquiry, culprits, None, check).offences)
    exact = [x for x in breaches if len(Rule.behind(x.rule)) == 1]
    has_rivals = check not in ELECTION_CHECKS and any(x.rule == ONE_LEADER for x in breaches)
    if (of_statuses or culprits) and not has_rivals:
        exact = [x for x in exact if can_fail(inquiry, Rule.behind(x.rule)[0], check)]
    proven = next(iter(exact), None)
    if proven and (not cause or len(cause.rules) > 1 or not cause.is_proven):
        why = f"at {evidence.at(proven.at_ms):.3f} s, the statuses show that {proven.text}"
        return Cause(why, Rule.behind(proven.rule)[0].value, is_one_rule=True)
    return _of_offence(cause) if cause else None


def _of_offence(cause: Offence) -> Cause:
    first, *more = cause.text.splitlines()
    source = "inferred from the messages" if cause.is_proven else "likely, but not proven"
    why = f"at {clock(cause.at_ns)} s, {cause.node} {first} ({source})"
    return Cause(why, conclusion(cause.rules), len(cause.rules) == 1, more, not cause.is_proven)


def _stall(evidence: Evidence, inquiry: Inquiry, findings: Sequence[Finding]) -> Stall | None:
    """Return the time after the last fault, gap and acknowledged write, if the nodes should have advanced in it."""
    failed = [one for one in findings if one.verdict is Verdict.FAIL]
    ends_ms = [x.ended_unix_ms for x in evidence.faults.values()]
    if None in ends_ms or any(x.topic in OF_PROGRAM for x in failed):
        return None
    ends_ms += [x.unix_ms for x in evidence.events if x.kind == "started"]
    began_ns = max([0, *inquiry.gaps, *((x - evidence.began_unix_ms) * MS for x in ends_ms if x)])
    if any(x.judge == CATCH_UP for x in failed):
        return Stall(inquiry, began_ns) if began_ns < inquiry.end_ns else None
    acked = (x.at_ns + 1 for x in inquiry.messages if x.kind in ("write_ok", "cas_ok"))
    began_ns = max([began_ns, *acked])
    later = (x for x in inquiry.messages if x.at_ns >= began_ns + _STALL_NS_MIN)
    tried = {x.dest for x in later if is_client(x.origin) and x.kind == "write"}
    return Stall(inquiry, began_ns) if tried == inquiry.audit.members.keys() else None


def inquire(evidence: Evidence, records: Sequence[MessageRecord]) -> Inquiry:
    """Make the journal of a run from its records, which have the names that people read, and audit it."""
    origin_ms, kept = evidence.began_unix_ms, records[-_RECORDS_MAX:]
    end_ns = (kept[-1].unix_ms - origin_ms) * MS if kept else 0
    ends = sorted((x.unix_ms - origin_ms) * MS for x in evidence.events if x.kind in _ENDS)
    marked = ((x.unix_ms - origin_ms) * MS for x in kept if x.kind == GAP)
    gaps = [at_ns for at_ns in marked if not _is_near(at_ns, ends)]
    gaps += [at_ns for x in kept[:1] if (at_ns := (x.unix_ms - origin_ms) * MS) > SECOND]
    for begin_s, end_s in evidence.overloads:
        gaps += range(round(begin_s * SECOND), round(end_s * SECOND) + 1, _UNREPORTED_NS)
    gaps.sort()
    # Which records are missing around a gap is unknown, so each of them stands between two gaps.
    steps = list(_steps(evidence, kept))
    gaps += [x.at_ns for x in steps if _is_near(x.at_ns, gaps)]
    incidents = [*_incidents(evidence), *(Incident(at_ns, "gap") for at_ns in gaps)]
    journal = _joined(sorted([*incidents, *steps], key=lambda x: x.at_ns))
    inquiry = Inquiry(evidence.scenario.cluster.nodes, "lin-kv", journal, end_ns)
    whole_ns = min(gaps, default=end_ns + SECOND)
    for offences in (inquiry.offences, inquiry.hasty_answers):
        offences[:] = [
            x
            for x in offences
            if x.rules[0] not in _BY_ABSENCE or (x.at_ns < whole_ns and not _is_near(x.at_ns, ends))
        ]
    return inquiry


def _is_near(at_ns: int, times: Sequence[int]) -> bool:
    """`times` are in order."""
    first = bisect(times, at_ns - _UNREPORTED_NS)
    return first < len(times) and times[first] < at_ns + _UNREPORTED_NS


def _steps(evidence: Evidence, records: Sequence[MessageRecord]) -> Iterator[Step]:
    """Yield a step for each sending and each arrival."""
    origin_ns, numbers = evidence.began_unix_ms * MS, guest_numbers(evidence.scenario.cluster.nodes)
    originals: dict[tuple[str, str, object], Sent] = {}
    for record in records:
        fields, at_ns = record.fields, record.at_us * 1000 - origin_ns
        if "json" not in fields:
            continue
        node, body = numbers[record.sender], fields["json"].encode()
        if "from" in fields:
            sent = Sent(0, at_ns, 0, fields["from"], record.sender, record.kind, body)
            yield Step(at_ns, node, 0, sent, b"")
            continue
        dest = record.receiver or fields.get("to", record.sender)
        key = record.sender, dest, fields.get("id")
        if not (record.duplicate and key in originals):
            src = fields.get("src", record.sender)
            originals[key] = Sent(0, at_ns, node, src, dest, record.kind, body)
            yield Step(at_ns, node, 0, None, b"", sent=[originals[key]])
        if record.failed:
            originals[key].dropped = record.fault or record.fate
        elif record.ended_us is not None and record.receiver:
            # If its fate is unknown, it may have arrived.
            arrival_ns = (record.received_us or record.at_us) * 1000 - origin_ns
            originals[key].arrivals.append(arrival_ns)
            yield Step(arrival_ns, numbers[dest], 0, originals[key], b"")


def _joined(entries: Sequence[Step | Incident]) -> list[Step | Incident]:
    """Add what a node sends to the step of the message that it has just got."""
    journal: list[Step | Incident] = []
    latest: dict[int, Step] = {}
    for entry in entries:
        if isinstance(entry, Incident):
            latest.clear()
        elif entry.cause:
            latest[entry.node] = entry
        elif (step := latest.get(entry.node)) and entry.at_ns - step.at_ns <= _STEP_NS:
            step.sent += entry.sent
            continue
        else:
            latest.pop(entry.node, None)
        journal.append(entry)
    return journal


def _incidents(evidence: Evidence) -> Iterator[Incident]:
    nodes = range(1, evidence.scenario.cluster.nodes + 1)
    yield from (Incident(-1 << 62, "start", (node,)) for node in nodes)
    ended = set[int]()
    for event in (x for x in evidence.events if x.node is not None):
        at_ns, node = (event.unix_ms - evidence.began_unix_ms) * MS, event.node or 0
        if event.kind == "power cut":
            yield Incident(at_ns, "power", (node,))
        elif event.kind == "started" and node in ended:
            yield Incident(at_ns, "start", (node,))
        if event.kind in _ENDS:
            ended.add(node)
