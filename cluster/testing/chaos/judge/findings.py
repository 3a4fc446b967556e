"""The checks that several kinds of node share: a history by its model, and one leader per term."""

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final

from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.workloads.last_reads import CHANGES_MIN, check_kept, is_change
from cluster.testing.check.budget import Budget
from cluster.testing.check.finding import Finding, Judgement, Topic, Verdict
from cluster.testing.check.history import History, Status
from cluster.testing.check.judge import Rules, judge

KEPT_UP: Final = "raftdeck kept up"
"""The check that is unknown if the machine was too slow for a verdict."""
ADVICE: Final = "lower --rate or the number of nodes, or stop other programs"
_SHOWN_MAX: Final = 10
OF_PROGRAM: Final = (Topic.PROTOCOL, Topic.CRASH)
"""A program's own mistakes, which need not be mistakes of Raft."""


def judge_history(evidence: Evidence, history: History, budget: Budget) -> Judgement:
    """Judge a history by its model, and demand enough writes."""
    judgement = judge(history, evidence.model, Rules(budget))
    return judgement.plus(*check_kept(history, evidence.model), *too_few_writes(history))


def too_few_writes(history: History) -> Iterator[Finding]:
    """Yield the verdict unknown if too few writes were acknowledged."""
    acked = sum(op.status is Status.OK and is_change(op) for op in history.operations)
    if acked < CHANGES_MIN:
        reason = f"only {acked} writes were acknowledged; {CHANGES_MIN} are needed for a verdict"
        yield Finding("enough writes", Verdict.UNKNOWN, reason)


def judge_nodes(evidence: Evidence, _: History, findings: list[Finding]) -> list[Finding]:
    """Return `findings` with those on the nodes."""
    return [*findings, one_leader(evidence)]


def one_leader(evidence: Evidence) -> Finding:
    """Fail if the samples show two leaders of one term."""
    leaders = evidence.leaders
    pairs = [(one, two) for one, two in pairwise(leaders) if one[0] == two[0]]
    wrong = [
        f"{evidence.names(one)} and {evidence.names(two)} both led in term {term}"
        for (term, one), (_, two) in pairs
    ]
    first_s = {one: sample.at_s for sample in evidence.samples[::-1] for one in sample.leaders}
    at_s = max(first_s[leader] for leader in pairs[0]) if pairs else None
    otherwise = f"terms in which a leader was seen: {len(leaders)}"
    return finding_of("one leader per term", wrong, otherwise, at_s)


def finding_of(
    name: str,
    wrong: Sequence[str],
    otherwise: str,
    at_s: float | None = None,
    *,
    topic: Topic = Topic.DATA,
) -> Finding:
    """Return a failure if anything is wrong. `at_s` is the time of the first thing that is wrong."""
    if wrong:
        reason, *lines = wrong[:_SHOWN_MAX]
        return Finding(name, Verdict.FAIL, reason, lines, topic=topic).with_facts(at_s=at_s)
    return Finding(name, Verdict.PASS, otherwise, topic=topic)


def leading_failure(failed: Sequence[Finding]) -> Finding:
    """Return what a failed stage begins with: a program's own end or mistake, or else the failed step."""
    return min(failed, key=lambda one: (one.topic not in OF_PROGRAM, one.topic is not Topic.STEP))
