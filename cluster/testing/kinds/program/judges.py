"""The checks and figures that come from what the hosts of a user's nodes have seen."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.status.guests import GuestReport, Mistake
from cluster.emulator.status.symbols import FAULTS
from cluster.external.maelstrom.rules import ONE_LEADER, Breach, Claim, Rules
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.judge.findings import KEPT_UP, one_leader
from cluster.testing.chaos.scenario.traffic import options_of
from cluster.testing.chaos.workloads.verdicts import judge_workload
from cluster.testing.check.anomalies import failure
from cluster.testing.check.budget import Budget
from cluster.testing.check.finding import Anomaly, Finding, Judgement, Topic, Verdict
from cluster.testing.check.history import History, Status
from cluster.testing.kinds.program.overload import CAN_EXPLAIN, overload_at

_SHOWN_MAX: Final = 10


def judge_history(evidence: Evidence, history: History, budget: Budget) -> Judgement:
    """Judge the replies, the availability and the data type."""
    options = options_of(evidence.scenario, evidence.seed)
    return judge_workload(history, options, budget, final_s=evidence.paced_s)


def judge_nodes(evidence: Evidence, history: History, findings: list[Finding]) -> list[Finding]:
    """Return `findings` with those on the nodes. The protocol is first, because it explains other failures."""
    if (report := evidence.guests) is None:  # the supervisor did not answer, and the run says so
        return [*findings, one_leader(evidence)]
    return [
        check_protocol(evidence, report),
        *findings,
        *check_answered(evidence, history),
        *check_leaders(evidence, report),
    ]


def is_warning(evidence: Evidence, mistake: Mistake) -> bool:
    """Tell whether a correct node may do this too.

    It may gossip to a client, which ignores that. And its retries during a fault can look like a flood,
    also while their backlog is worked off afterwards.
    """
    follows_fault = any(one.began_unix_ms <= mistake.unix_ms for one in evidence.faults.values())
    return mistake.kind == "reply" or (mistake.kind in ("flood", "unread") and follows_fault)


def warnings(evidence: Evidence) -> list[str]:
    """Return a line for each kind of mistake that does not fail the run."""
    mistakes = evidence.reported.mistakes
    first = {one.kind: one for one in reversed(mistakes) if is_warning(evidence, one)}
    return [f"warning: {one.text}" for one in first.values()]


def excuse_for(evidence: Evidence, mistake: Mistake) -> str:
    """Return the overload that can explain a mistake; empty if there is none."""
    is_of_timing = mistake.kind in ("flood", "unread", "silent")
    return overload_at(evidence, evidence.at(mistake.unix_ms)) if is_of_timing else ""


def check_protocol(evidence: Evidence, report: GuestReport) -> Finding:
    """Fail on the first mistake of a program. The check `no crash` judges the ends of processes."""
    mistakes = [
        one for one in report.mistakes if one.kind != "crash" and not is_warning(evidence, one)
    ]
    excuses = [excuse_for(evidence, one) for one in mistakes]
    if mistakes and all(excuses):
        what = mistakes[0].text.partition(";")[0]
        return Finding(KEPT_UP, Verdict.FAIL, what).doubted(excuses[0], CAN_EXPLAIN)
    mistakes = [one for one, excuse in zip(mistakes, excuses, strict=True) if not excuse]
    if not mistakes:
        reason = "every line of the nodes was a valid message"
        return Finding("protocol", Verdict.PASS, reason, warnings(evidence))
    lines = [one.text for one in mistakes[1:_SHOWN_MAX]]
    reason, at_s = str(mistakes[0]), evidence.at(mistakes[0].unix_ms)
    return Finding("protocol", Verdict.FAIL, reason, lines, topic=Topic.PROTOCOL).with_facts(
        at_s=at_s
    )


def broken_rule(breach: Breach, at_s: float | None) -> Finding:
    """Return the failure for a rule that the statuses show to be broken."""
    return Finding(
        breach.rule, Verdict.FAIL, breach.text, topic=Topic.RULE, advice=breach.advice
    ).with_facts(at_s=at_s)


def check_leaders(evidence: Evidence, report: GuestReport) -> Iterator[Finding]:
    """Check every status message. Nodes that send none make no claim, so there is no finding."""
    rules = Rules(evidence.scenario.cluster.nodes, evidence.names)
    # The report of an earlier release has only these changes. They name no life, so each gets its own.
    for life, one in enumerate(sorted(report.statuses, key=lambda status: status.unix_ms)):
        rules.take(Claim(one.node, life, one.unix_ms, one.role, one.term, one.vote))
    breaches = {one.rule: one for one in report.breaches} | rules.breaches
    for breach in breaches.values():
        is_told = breach.rule in evidence.told_rules
        if breach.applies_to(evidence.scenario.workload.kind) and not is_told:
            yield broken_rule(breach, evidence.at(breach.at_ms))
    if ONE_LEADER in breaches:
        return
    if report.statuses_lost:
        reason = f"{report.statuses_lost:,} changes of role or term were not kept"
        yield Finding(ONE_LEADER, Verdict.UNKNOWN, reason)
    elif report.statuses:
        led = {one.term for one in report.statuses if one.role == "leader"}
        yield Finding(ONE_LEADER, Verdict.PASS, f"terms in which a node led: {len(led)}")


def check_answered(evidence: Evidence, history: History) -> Iterator[Finding]:
    """Fail on an echo without an answer, unless a fault can explain it or the run allows it."""
    scenario = evidence.scenario
    is_excused = (
        scenario.invariants.availability_min is not None
        or any(fault.strikes for fault in evidence.faults.values())
        or any(event.kind in FAULTS - {"fault"} for event in evidence.events)
        or any(finding.topic is Topic.EARLY_END for finding in evidence.found)
    )
    missing = [op for op in history.operations if op.status is not Status.OK]
    if scenario.workload.kind == "echo" and missing and not is_excused:
        text = (
            f"no fault took effect, but {len(missing):,} of {len(history.operations):,} echoes did not"
            f" come back; the first ended with {missing[0].error}"
        )
        yield failure(
            "answers", [Anomaly("unanswered", text, missing[:3])], {}, topic=Topic.SERVICE
        )


def without_traffic(evidence: Evidence) -> list[FaultTruth]:
    """Return the faults that stood on links which the nodes never used, so no timing could make them strike."""
    if evidence.reported.used_links is None:
        return []
    used = set(evidence.reported.used_links)
    return [
        fault
        for fault in evidence.faults.values()
        if not fault.strikes
        and (links := evidence.fault_links.get(fault.number))
        and used.isdisjoint(links)
    ]


def traffic_note(evidence: Evidence) -> str:
    """Explain the faults of `without_traffic`; empty if there are none."""
    faults = without_traffic(evidence)
    if not faults:
        return ""
    is_cut = all(fault.action in ("net-partition", "net-ring") for fault in faults)
    noun, verb = ("partition", "cut") if is_cut else ("fault", "affect")
    which = f"the {noun}" if len(faults) == 1 else f"{len(faults)} {noun}s"
    where = " over the affected links" if evidence.reported.used_links else ""
    return f"{which} had nothing to {verb}: the nodes sent each other no message{where} in the whole run"


def measures(report: GuestReport, findings: Sequence[Finding]) -> dict[str, Any]:
    """Return the counts of messages and the latencies, for results.json. Messages of services are servers'."""
    counts = {"clients": report.client_messages, "servers": report.server_messages}
    counts = {"all": sum(counts.values()), **counts}
    operations = next((one.operations for one in findings if one.operations), None)
    each = {name: round(count / operations, 2) for name, count in counts.items() if operations}
    plain = next(filter(None, (one.latencies_ms for one in findings)), None)
    stable = next(filter(None, (one.stable_latencies_ms for one in findings)), None)
    latencies = {"latencies_ms": plain or {}, "stable_latencies_ms": stable or {}}
    return {"messages": counts, "messages_per_operation": each, **latencies}


def figures(measured: Mapping[str, Any]) -> dict[str, str]:
    """Return `measures` as texts, by their labels."""
    found = {}
    if each := measured["messages_per_operation"]:
        found["messages per operation"] = f"{each['all']:g} ({each['servers']:g} between servers)"
    for label, name in (("latency", "latencies_ms"), ("stable latency", "stable_latencies_ms")):
        if (ms := measured[name]) and ms.get("1") is not None:
            found[f"{label}, median / p99 / max"] = (
                " / ".join(f"{ms[q]:,.{int(ms[q] < 10)}f}" for q in ("0.5", "0.99", "1")) + " ms"
            )
    return found
