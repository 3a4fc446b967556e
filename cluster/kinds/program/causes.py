"""Names the rule behind the failure of a stage, from the recorded messages and the statuses."""

from __future__ import annotations

from bisect import bisect
from collections.abc import Iterable, Sequence
from itertools import groupby
from pathlib import Path
from typing import Final, NamedTuple

from cluster.chaos.evidence import Evidence
from cluster.chaos.profiles import Cause
from cluster.check.audit.audit import Audit
from cluster.check.audit.letters import Letter, Purpose, Reader, clock
from cluster.check.audit.rules import Offence, conclusion, first_cause
from cluster.recording.reader import Recording
from cluster.system.exits import CommandError
from cluster.view.messages import GAP, MessageRecord, named
from node.guest.rules import Rule
from node.guest.wire import guest_numbers
from wal.common.quantities import MS, SECOND

_BY_ABSENCE: Final = (
    Rule.ELECTED, Rule.NEWER_TERM, Rule.OLDER_TERM, Rule.COMMITTED, Rule.OWN_TERM,
    Rule.FOLLOWER_COMMIT, Rule.ANSWER, Rule.READ,
)  # fmt: skip
"""The proof of these is that some message did not come, so it needs a complete recording."""
_ENDS: Final = ("killed", "crashed", "stopped", "power cut")
_UNREPORTED_NS: Final = 300 * MS
"""A process that dies takes its last records with it."""


class _Event(NamedTuple):
    at_ns: int
    what: str
    """One of sent, received, power cut and started."""
    subject: Letter | str


def explain(evidence: Evidence, data_dir: Path) -> Cause | None:
    """Return which rule a failed stage points to, and why; None if the nodes have sent no status."""
    if not (evidence.reported.statuses or evidence.reported.breaches):
        return None
    try:
        with Recording.open(data_dir) as recording:
            records = named(recording.messages(), evidence.names)
    except CommandError as error:
        offences, missing = [], f"the recording cannot be read: {error}"
    else:
        offences, missing = (
            offences_in(evidence, records),
            "the recorded messages prove no broken rule",
        )
    cause = first_cause(offences)
    proven = next((x for x in evidence.reported.breaches if len(Rule.behind(x.rule)) == 1), None)
    if proven and (not cause or len(cause.rules) > 1):
        why = f"at {evidence.at(proven.at_ms):.3f} s, the statuses show that {proven.text}"
        return Cause(why, Rule.behind(proven.rule)[0].value, is_one_rule=True)
    if cause is None and any(one.facts.get("is_repeated") for one in evidence.found):
        why = "a node did not recognize a request that it had executed before"
        return Cause(why, Rule.ONCE.value, is_one_rule=True, needs_hint=True)
    if cause is None:
        return Cause(f"unknown; {missing}", conclusion(()), is_one_rule=False)
    first, *more = cause.text.splitlines()
    why = f"at {clock(cause.at_ns)} s, {cause.node} {first} (inferred from the messages)"
    return Cause(why, conclusion(cause.rules), len(cause.rules) == 1, more)


def offences_in(evidence: Evidence, records: Sequence[MessageRecord]) -> list[Offence]:
    """Audit the records of a run, which have the names that people read.

    Where records are missing, what was known of the nodes may be wrong, so a new audit begins after each gap.
    """
    origin_ms, names = evidence.began_unix_ms, guest_numbers(evidence.scenario.cluster.nodes)
    events = sorted(_events(evidence, records, Reader(names)), key=lambda x: x.at_ns)
    ends = sorted((x.unix_ms - origin_ms) * MS for x in evidence.events if x.kind in _ENDS)
    marked = ((x.unix_ms - origin_ms) * MS for x in records if x.kind == GAP)
    gaps = [at_ns for at_ns in marked if not _is_near(at_ns, ends)]
    for begin_s, end_s in evidence.overloads:
        gaps += range(round(begin_s * SECOND), round(end_s * SECOND) + 1, _UNREPORTED_NS)
    cut = (x for _, _, x in events if isinstance(x, Letter) and x.is_cut)
    gaps += (x.at_ns for x in cut if x.purpose is Purpose.OTHER and {x.src, x.dest} <= names.keys())
    gaps.sort()
    offences = []
    known = (event for event in events if not _is_near(event.at_ns, gaps))
    for gaps_before, part in groupby(known, lambda event: bisect(gaps, event.at_ns)):
        for one in _audited(Audit(names), part):
            is_complete = not gaps_before and not _is_near(one.at_ns, ends)
            offences += [one] if is_complete or one.rules[0] not in _BY_ABSENCE else []
    return offences


def _is_near(at_ns: int, times: Sequence[int]) -> bool:
    """`times` are in order."""
    first = bisect(times, at_ns - _UNREPORTED_NS)
    return first < len(times) and times[first] < at_ns + _UNREPORTED_NS


def _audited(audit: Audit, events: Iterable[_Event]) -> list[Offence]:
    for at_ns, what, subject in events:
        if isinstance(subject, Letter) and what == "sent":
            audit.sent(subject)
        elif isinstance(subject, Letter):
            audit.received(subject, at_ns)
        elif what == "started":
            audit.restarted(subject, at_ns)
        else:
            audit.power_failed(subject)
    return audit.found.offences


def _events(evidence: Evidence, records: Sequence[MessageRecord], reader: Reader) -> list[_Event]:
    origin_ns, events = evidence.began_unix_ms * MS, list[_Event]()
    originals: dict[tuple[str, str, object], Letter] = {}
    for record in records:
        fields, at_ns = record.fields, record.at_us * 1000 - origin_ns
        if "json" not in fields:
            continue
        route = (
            fields.get("from", record.sender),
            record.receiver or fields.get("to", record.sender),
        )
        key = *route, fields.get("id")
        letter = originals.get(key) if record.duplicate else None
        if letter is None:
            letter = originals[key] = reader.read(
                at_ns, route, record.kind, fields["json"].encode()
            )
            events.append(_Event(at_ns, "received" if "from" in fields else "sent", letter))
        if record.received_us is not None:
            events.append(_Event(record.received_us * 1000 - origin_ns, "received", letter))
    ended = set[int]()
    for event in evidence.events:
        if event.node is None:
            continue
        if event.kind == "power cut" or (event.kind == "started" and event.node in ended):
            at_ns = event.unix_ms * MS - origin_ns
            events.append(_Event(at_ns, event.kind, evidence.names(event.node)))
        if event.kind in _ENDS:
            ended.add(event.node)
    return events
