"""Judges the limits that a scenario declares.

Each limit ends in a finding. One that this run could not measure is `unknown`, and its advice names the remedy. The
planner has already removed those limits of the built-in scenarios that these nodes cannot show, because nobody declared
them for this run.
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Final

from cluster.testing.chaos.evidence.record import SIMULATED, Evidence
from cluster.testing.chaos.judge.blame import listed
from cluster.testing.chaos.scenario.expectations import OF_WRITES
from cluster.testing.chaos.scenario.files import has_shipped_limit, has_shipped_write_checks
from cluster.testing.check.finding import Finding, Topic, Verdict

GAP_S: Final = 0.2
"""The cluster counts as unavailable if no write succeeds for so long."""
_SUPERVISOR: Final = "supervisor"

type Gaps = Sequence[tuple[float, float]]


def judge_limits(evidence: Evidence, gaps: Gaps) -> Iterator[Finding]:
    """Yield the findings on `[invariants]`, and on the steps' expectations that the run could not check."""
    limits = evidence.scenario.invariants
    if limits.elections_max is not None:
        yield from _elections(evidence, limits.elections_max)
    if limits.gap_s_max is not None:
        yield _gap(evidence, gaps, limits.gap_s_max)
    if limits.memory_mb_max is not None:
        yield _memory(evidence, limits.memory_mb_max)
    if limits.descriptors_max is not None:
        yield _descriptors(evidence, limits.descriptors_max)
    if not evidence.model:  # otherwise the workload's checks cover these two
        if limits.availability_min is not None:
            yield _without_workload("availability_min")
        if limits.every_node_serves:
            yield _without_workload("every_node_serves")
    if evidence.client is not None:
        yield from _expected_writes(evidence)


def least_gap_s(evidence: Evidence) -> float:
    """Return the longest time without a write that is normal, at a low rate or far from the nodes."""
    rate = evidence.scenario.workload.rate
    return max(GAP_S, 10 / rate if rate else 0, 2 * evidence.scenario.answer_s)


def _compared(
    key: str, value: float, limit: float, unit: str = "", topic: Topic = Topic.DATA
) -> Finding:
    verdict = Verdict.PASS if value <= limit else Verdict.FAIL
    return Finding(
        key, verdict, f"measured: {value:g}{unit}; the limit is {limit:g}{unit}", topic=topic
    )


def _unchecked(key: str, reason: str, remedy: str) -> Finding:
    return Finding(
        key, Verdict.UNKNOWN, reason, advice=f"{remedy}, or remove {key} from the scenario"
    )


def _without_workload(key: str) -> Finding:
    return _unchecked(key, "no workload ran", "give the scenario a workload with a rate above 0")


def _elections(evidence: Evidence, limit: int) -> Iterator[Finding]:
    key, terms = "elections_max", [term for term, _ in evidence.leaders]
    if not terms:
        yield _unchecked(
            key, "no node sent a status as the leader", "let the nodes report their roles and terms"
        )
        return
    if any(terms):
        yield _compared(key, terms[-1] - terms[0], limit, topic=Topic.ELECTIONS)
        return
    # Without terms, a change of the leader proves an election, but a leader that wins again looks like none.
    leaders = [sample.leaders for sample in evidence.samples if len(sample.leaders) == 1]
    changes = sum(before != after for before, after in pairwise(leaders))
    if changes > limit:
        yield _compared(key, changes, limit, topic=Topic.ELECTIONS)
    elif not has_shipped_limit(
        evidence.scenario, key
    ):  # otherwise nobody has declared it for these nodes
        reason = "the nodes report no terms, so an election that the same node wins is invisible"
        yield _unchecked(key, reason, "add `term` to the recipe's [role]")


def _gap(evidence: Evidence, gaps: Gaps, limit: float) -> Finding:
    key = "gap_s_max"
    if evidence.client is not None:
        reason = "raftdeck cannot tell which of the command's writes succeeded"
        advice = "remove gap_s_max from the scenario, and let the command measure its gaps"
        return Finding(key, Verdict.UNKNOWN, reason, advice=advice)
    if limit < (least_s := least_gap_s(evidence)) and not gaps:
        reason = f"at this rate, only gaps above {least_s:g} s can be detected"
        return _unchecked(key, reason, "raise the limit or workload.rate")
    if not evidence.model:
        return _without_workload(key)
    begin_s, end_s = max(gaps, key=lambda gap: gap[1] - gap[0], default=(0.0, 0.0))
    found = _compared(key, round(end_s - begin_s, 2), limit, " s", Topic.SERVICE)
    if found.verdict is Verdict.PASS:
        return found
    reason = f"{_gap_text(evidence, begin_s, end_s)}; the limit is {limit:g} s"
    return found.changed(reason=reason).with_facts(at_s=round(end_s, 3))


def _memory(evidence: Evidence, limit: int) -> Finding:
    peaks = _peaks(evidence, [sample.memory_mb for sample in evidence.samples])
    found = _compared("memory_mb_max", max(peaks.values(), default=0), limit, " MB")
    if found.verdict is Verdict.PASS and not peaks.keys() - {_SUPERVISOR}:
        return _unmeasured(evidence, "memory_mb_max", "memory")
    return found


def _descriptors(evidence: Evidence, limit: int) -> Finding:
    key = "descriptors_max"
    peaks = _peaks(evidence, [sample.descriptors for sample in evidence.samples])
    found = _compared(key, max(peaks.values(), default=0), limit)
    if found.verdict is Verdict.FAIL:
        return found
    seen = _peaks(evidence, [sample.memory_mb for sample in evidence.samples])
    if uncounted := sorted(seen.keys() - peaks.keys()):
        reason = f"the descriptors of {', '.join(uncounted)} were not counted"
        advice = "remove descriptors_max from the scenario: it cannot be checked on other hosts, or for a real server"
        return Finding(key, Verdict.UNKNOWN, reason, advice=advice)
    return found if peaks.keys() - {_SUPERVISOR} else _unmeasured(evidence, key, "descriptors")


def _peaks(evidence: Evidence, samples: Sequence[Mapping[str, float]]) -> dict[str, float]:
    """Return the highest value of each process. A limit for another system does not bind raftdeck's supervisor."""
    peaks: dict[str, float] = {}
    for sample in samples:
        for name, value in sample.items():
            peaks[name] = max(value, peaks.get(name, 0))
    if not evidence.scenario.kind.runs_raft:
        peaks.pop(_SUPERVISOR, None)
    return peaks


def _unmeasured(evidence: Evidence, key: str, what: str) -> Finding:
    if evidence.system == SIMULATED:
        return _unchecked(
            key, f"a simulated node has no {what} to measure", "leave out --simulated"
        )
    return _unchecked(key, f"the {what} of no node was measured", "let the nodes run for longer")


def _expected_writes(evidence: Evidence) -> Iterator[Finding]:
    """Under a user's command, a step that expects writes, or none, only waits."""
    scenario = evidence.scenario
    expected = sorted({f'expect = "{x.expect}"' for x in scenario.step if x.expect in OF_WRITES})
    if expected and not has_shipped_write_checks(scenario):
        reason = f"raftdeck cannot tell which of the command's writes succeeded, so it cannot check {' and '.join(expected)}"
        advice = 'expect a condition such as "leader=1", or delay the next step with `at`'
        yield Finding("expected writes", Verdict.UNKNOWN, reason, advice=advice)


def _gap_text(evidence: Evidence, begin_s: float, end_s: float) -> str:
    """Describe a gap, with the newest fault at its beginning. The last write may come a little before that fault."""
    text = f"no write for {end_s - begin_s:.2f} s, from {begin_s:.1f} to {end_s:.1f} s"
    slack_s = least_gap_s(evidence)
    standing = [
        one
        for one in evidence.faults.values()
        if one.strikes
        and evidence.at(one.began_unix_ms) <= begin_s + slack_s
        and (one.ended_unix_ms is None or evidence.at(one.ended_unix_ms) >= begin_s - slack_s)
    ]
    newest = max(standing, key=lambda one: one.began_unix_ms, default=None)
    if newest is None:
        return text
    before = [x for x in evidence.samples if x.at_s <= evidence.at(newest.began_unix_ms)]
    is_leader = before and any(before[-1].states.get(node) == "leader" for node in newest.nodes)
    text += f", after {listed(evidence, [newest])}"
    return f"{text}, which hit the leader" if is_leader else text
