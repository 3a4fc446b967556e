"""Chooses the moments of a run whose messages the report draws: its failure, and its elections."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from math import inf
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from cluster.common.exits import CommandError
from cluster.emulator.recording.reader import Recording
from cluster.emulator.status.ballots import PRELUDE_US, began_us
from cluster.emulator.status.faults import FaultTruth, without_duration
from cluster.emulator.status.guests import CLIENTS, StatusChange
from cluster.emulator.status.messages import MessageRecord, filtered, named
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.report.relevance import (
    DETAILS_MAX,
    Interval,
    relevant,
    without_heartbeats,
)
from cluster.testing.chaos.report.sequence import Diagram, Mark, diagram
from cluster.testing.check.finding import Culprit, Finding

ELECTIONS_MAX: Final = 12
"""With `sequence.ROWS_MAX`, the diagrams take at most about 1 MB."""
AROUND_US: Final = 1_000_000
NEAR_US: Final = 20_000
"""The margin around an election and after an operation: a node may act before its status, or after its reply."""
CLOCKS_US: Final = 2_000
"""The margin before an operation. The beginning of a run is known only to the millisecond."""


@dataclass(frozen=True, slots=True)
class Episode:
    """A diagram with its title."""

    title: str
    diagram: Diagram


def around_failure(evidence: Evidence, at_s: float | None, reason: str) -> Episode | None:
    """Draw the messages around a failure, or the last ones if its time is unknown. None without messages.

    They begin with the election before it, if the diagram has room for that.
    """
    if not evidence.messages:
        return None
    if at_s is None:
        at_us, marks = evidence.messages[-1].at_us, []
        title = "The last messages: the failed check names no time"
    else:
        at_us = evidence.began_unix_ms * 1000 + round(at_s * 1e6)
        marks = [Mark(at_us, reason, "failed")]
        title = f"Messages around the failure at {at_s:.2f} s"
    begin_us = at_us - 2 * PRELUDE_US
    if won := [r for r in evidence.messages if r.kind == "elected" and r.at_us <= at_us]:
        begin_us = min(begin_us, began_us(evidence.messages, won[-1].sender, won[-1].at_us))
    span = range(begin_us, at_us + PRELUDE_US)
    return Episode(title, _draw(evidence, evidence.messages, at_us, span, marks))


def around_operations(
    evidence: Evidence, data_dir: Path, failed: Sequence[Finding], at_s: float | None
) -> list[Episode]:
    """Draw the recorded messages of a user's nodes during the first two operations that a failure names.

    A lost write and the read that misses it can be far apart, and then each gets a diagram. A failure that
    names no operation gets the messages before its time.
    """
    origin_us = evidence.began_unix_ms * 1000
    culprits = next((one.culprits for one in failed if one.culprits), ())
    calls = [(one, origin_us + one.call_ns // 1000) for one in culprits if one.call_ns is not None]
    marks = [mark for call in calls for mark in _ends(origin_us, *call)]
    groups: list[list[Interval]] = []
    for interval in sorted(_interval(origin_us, *call) for call in calls[:2]):
        if not groups or interval.begin_us > groups[-1][-1].end_us + AROUND_US:
            groups.append([])
        groups[-1].append(interval)
    moments = [(max(one.end_us for one in group) - NEAR_US, group) for group in groups]
    timed = [one for one in failed if at_s is not None and one.at_s == at_s]
    at_us = origin_us + round((evidence.seconds if at_s is None else at_s) * 1e6)
    if not groups or any(not one.culprits for one in timed):
        marks += [Mark(at_us + 1000, one.reason, "failed") for one in timed]
        statuses = evidence.reported.statuses
        wrong = [one for one in statuses if one.unix_ms == at_us // 1000]
        moments.append((at_us + 1000, [_campaign(statuses, one) for one in wrong]))
    episodes = []
    for us, intervals in sorted(moments, key=lambda moment: moment[0]):
        title = f"Messages around the failure at {(us - origin_us) / 1e6:.2f} s"
        if at_s is None and not groups:
            title = "The last messages: the failed check names no time"
        episodes.append(_recorded(evidence, data_dir, _Cut(title, us, intervals), marks))
    return episodes


def _interval(origin_us: int, culprit: Culprit, begin_us: int) -> Interval:
    ret_ns = culprit.ret_ns
    end_us = begin_us + AROUND_US if ret_ns is None else origin_us + ret_ns // 1000
    return Interval(begin_us - CLOCKS_US, end_us + NEAR_US, culprit.client)


def _ends(origin_us: int, culprit: Culprit, begin_us: int) -> list[Mark]:
    """Mark the call and the return of an operation. The return is rounded up, so that it follows the reply."""
    ret_ns, text = culprit.ret_ns, culprit.text
    marks = [Mark(begin_us, f"begins: {text}", "failed")]
    if ret_ns is not None:
        marks.append(Mark(origin_us + ret_ns // 1000 + 1000, f"ends: {text}", "failed"))
    return marks


def around_statuses(evidence: Evidence, data_dir: Path, near_s: float) -> tuple[list[Episode], int]:
    """Draw the elections that a user's nodes have reported, as `around_elections` does for raftdeck's own."""
    statuses = evidence.reported.statuses
    won = [status for status in statuses if status.role == "leader"]
    chosen = sorted(won, key=lambda one: abs(evidence.at(one.unix_ms) - near_s))[:ELECTIONS_MAX]
    chosen.sort(key=lambda status: status.unix_ms)
    return [_reported_election(evidence, data_dir, statuses, one) for one in chosen], len(won)


def _reported_election(
    evidence: Evidence, data_dir: Path, statuses: Sequence[StatusChange], won: StatusChange
) -> Episode:
    """Draw from the first status of the term on, without the clients."""
    mark = _elected(evidence, won)
    title = f"{_when(evidence, won.unix_ms)}: {mark.text}"
    cut = _Cut(title, mark.at_us, [_campaign(statuses, won)], hidden=(CLIENTS,))
    return _recorded(evidence, data_dir, cut, [])


def _campaign(statuses: Sequence[StatusChange], last: StatusChange) -> Interval:
    """Return the time from the first status of a term until another one of that term."""
    at_us = last.unix_ms * 1000
    first_us = 1000 * min(status.unix_ms for status in statuses if status.term == last.term)
    return Interval(max(first_us, at_us - 2 * AROUND_US) - NEAR_US, at_us + NEAR_US, client="")


def _elected(evidence: Evidence, won: StatusChange) -> Mark:
    words = f"{evidence.names(won.node)} is elected leader in term {won.term}"
    return Mark((won.unix_ms + 1) * 1000, words)  # after the messages of the same millisecond


class _Cut(NamedTuple):
    """The part of a recording that `intervals` cover, without the `hidden` families.

    Without intervals, it has the last messages before `at_us`.
    """

    title: str
    at_us: int
    intervals: Sequence[Interval]
    hidden: Collection[str] = ()


def _recorded(evidence: Evidence, data_dir: Path, cut: _Cut, marks: Sequence[Mark]) -> Episode:
    title, at_us, intervals, hidden = cut
    begin_us = min((one.begin_us for one in intervals), default=at_us - 2 * AROUND_US)
    end_us = max((one.end_us for one in intervals), default=at_us)
    try:
        with Recording.open(data_dir) as recording:  # earlier messages show what is a heartbeat
            records = recording.messages((begin_us - AROUND_US) // 1000, end_us // 1000 + 1)
    except CommandError as error:
        records, title = [], f"{title}; the recording cannot be read: {error}"
    else:
        title += "" if records else "; the recording has none from this time"
    records = [r for r in records if r.family not in hidden and r.at_us <= end_us]
    if not intervals:
        last = without_heartbeats(records)[-DETAILS_MAX:]
        begin_us = last[0].at_us if last else begin_us
        intervals = [Interval(begin_us, end_us)]
    span = range(begin_us, end_us + 1)
    marks = [*_situation(evidence, span), *(mark for mark in marks if mark.at_us in span)]
    return Episode(
        title, _draw(evidence, records, at_us, span, marks, only=relevant(records, intervals))
    )


def _situation(evidence: Evidence, span: range) -> list[Mark]:
    """Return what led to a span (the standing faults, the last fault and the last election), and its elections."""
    statuses = evidence.reported.statuses
    won = sorted((one for one in statuses if one.role == "leader"), key=lambda one: one.unix_ms)
    elections = [_elected(evidence, one) for one in won]
    marks = [mark for mark in elections if mark.at_us < span.start][-1:]
    earlier = [one for one in evidence.faults.values() if one.began_unix_ms * 1000 < span.start]
    for fault in earlier:
        if fault is earlier[-1] or (fault.ended_unix_ms or inf) * 1000 >= span.start:
            marks += [mark for mark in _fault_marks(fault) if mark.at_us < span.start]
    return marks + [mark for mark in elections if mark.at_us in span]


def around_elections(evidence: Evidence, near_s: float) -> tuple[list[Episode], int]:
    """Draw the elections that are nearest to a time, those of group 0 first. Also return the number of all."""
    near_us = evidence.began_unix_ms * 1000 + near_s * 1e6
    won = [record for record in evidence.messages if record.kind == "elected"]
    chosen = sorted(won, key=lambda r: (bool(r.group), abs(r.at_us - near_us)))[:ELECTIONS_MAX]
    chosen.sort(key=lambda record: record.at_us)
    has_groups = any(record.group for record in evidence.messages)  # distributed logs add their own
    return [_election(evidence, record, names_group=has_groups) for record in chosen], len(won)


def _election(evidence: Evidence, won: MessageRecord, *, names_group: bool) -> Episode:
    own = filtered(evidence.messages, group=won.group)
    begin_us = began_us(own, won.sender, won.at_us)
    end_us = won.at_us + max(PRELUDE_US, (won.at_us - begin_us) // 2)
    for other in (record for record in own if record.kind == "elected"):
        if other.at_us < won.at_us:
            begin_us = max(begin_us, other.at_us + 1)
        elif other.at_us > won.at_us:
            end_us = min(end_us, (won.at_us + other.at_us) // 2)
    when = _when(evidence, won.unix_ms)
    where = f" of group {won.group}" if names_group or evidence.scenario.cluster.groups > 1 else ""
    title = f"{when}: {won.sender} is elected leader{where} in term {won.fields['term']}"
    return Episode(title, _draw(evidence, own, won.at_us, range(begin_us, end_us + 1), []))


def _when(evidence: Evidence, unix_ms: int) -> str:
    at_s = evidence.at(unix_ms)
    return f"{at_s:.2f} s" if at_s >= 0 else "Before the run"


def _draw(
    evidence: Evidence,
    records: Sequence[MessageRecord],
    at_us: int,
    span: range,
    marks: Sequence[Mark],
    *,
    only: Collection[int] | None = None,
) -> Diagram:
    """Draw the records and the faults of a span of time, around a moment in it.

    With `only`, the records with these numbers get a row each, and all others are folded.
    """
    records = [replace(r, fault=without_duration(r.fault)) for r in records if r.at_us in span]
    records, rest = named(records, evidence.names), []
    if only is not None:
        rest = [record for record in records if record.sequence not in only]
        records = [replace(record, family="") for record in records if record.sequence in only]
    marks = [*(mark for mark in _marks(evidence) if mark.at_us in span), *marks]
    at_s, samples = evidence.at(at_us // 1000), evidence.samples
    nearest = min(samples, key=lambda sample: abs(sample.at_s - at_s), default=None)
    names = [evidence.names(node) for node in nearest.states] if nearest else []
    origin_us = evidence.began_unix_ms * 1000
    return diagram(records, at_us, origin_us=origin_us, names=names, marks=marks, background=rest)


def _marks(evidence: Evidence) -> list[Mark]:
    """Return the beginning and the end of each fault, and the crashes."""
    marks = [Mark(e.unix_ms * 1000, e.text) for e in evidence.events if e.kind == "crashed"]
    return marks + [mark for fault in evidence.faults.values() for mark in _fault_marks(fault)]


def _fault_marks(fault: FaultTruth) -> list[Mark]:
    text = without_duration(fault.text)
    marks = [Mark(fault.began_unix_ms * 1000, text)]
    if fault.ended_unix_ms is not None:
        marks.append(Mark(fault.ended_unix_ms * 1000, f"end of: {text}"))
    return marks
