"""The content of report.html for a test that ran a cluster."""

import math
import shlex
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, get_args

from cluster.common.html.axis import Drawing
from cluster.common.text.plain import printable
from cluster.emulator.faults.table import ACTIONS_BY_NAME, Group
from cluster.emulator.status.catch_up import outcome_text, phases_text
from cluster.emulator.status.faults import without_duration
from cluster.testing.chaos.evidence.copies import CopyRecord
from cluster.testing.chaos.evidence.record import EVIDENCE, SIMULATED, Evidence
from cluster.testing.chaos.report.by_kind import reporter_of
from cluster.testing.chaos.report.charts import BANDS_MAX, Charts
from cluster.testing.chaos.report.cluster_text import (
    emulation,
    lines_of_test,
    scenario_hint,
    statement,
    story,
    summary,
)
from cluster.testing.chaos.report.common import shown_findings, shown_problems
from cluster.testing.chaos.report.episodes import (
    Episode,
)
from cluster.testing.chaos.report.judged import JudgedResult
from cluster.testing.chaos.report.page import CheckRow, CopyRow, Page
from cluster.testing.chaos.report.requests import request_figures, request_table
from cluster.testing.check.anomalies import explanation
from cluster.testing.check.finding import Topic, Verdict
from cluster.testing.check.history import Status
from cluster.testing.check.linearizable.picture import Window, window
from cluster.testing.check.report.explanations import explain
from cluster.testing.check.report.setting import Setting
from cluster.testing.check.report.timeline import LEGEND, later_note

_OF_USER: Final = (Topic.TEST, Topic.COMMAND)
"""The messages and elections of Raft do not explain these failures."""
_LEGEND: Final = {
    "leader": "leads", "follower": "follows", "warn": "has no leader, or cannot store", "frozen": "frozen",
    "down": "down", "starting": "starts", "gap": "no write succeeds",
}  # fmt: skip
_FIGURES: Final = (
    ("Commit index", "", {"commit_max": "the highest of all nodes", "commit_min": "the lowest"}),
    ("Acknowledged writes", "/s", {"writes_per_s": "all clients"}),
    ("Latency over two seconds", " ms", {"p50_ms": "median", "p99_ms": "p99"}),
    ("Entries per fsync", "", {"leader_per_fsync": "leader", "others_per_fsync": "median of the other nodes"}),
    ("MB/s written", " MB/s", {"user_bytes_per_s": "payload", "wal_bytes_per_s": "all WALs", "all_bytes_per_s": "all files"}),
)  # fmt: skip
"""The charts of `Sample.figures`: title, unit, and the legend of each line."""


def cluster_page(result: JudgedResult, notes: Sequence[str]) -> Page:
    """Draw a run, with the most detail around its first failure."""
    evidence = result.evidence
    charts = Charts(result)
    counterexample = result.judgement.counterexample
    failing = None if counterexample is None else window(counterexample)
    explanations = explain(result.problems, charts.setting)
    failed_s, failure_messages = _failure(result, failing)
    spans = [explained.span for explained in explanations if explained.span]
    span = min(spans, default=None if failed_s is None else (failed_s, failed_s))
    timeline = charts.timeline(explanations, span)

    user_checks = {problem.judge for problem in result.problems if problem.topic in _OF_USER}
    of_cluster = [explained for explained in explanations if explained.judge not in user_checks]
    elections: list[Episode] = []
    left_out: list[str] = []
    if of_cluster or not explanations:
        data_dir = result.directory / "data"
        elections, count = reporter_of(evidence).draw_elections(evidence, data_dir, failed_s or 0)
        left_out = list(_left_out(result, len(elections), count))

    return Page(
        test_name=evidence.scenario.name,
        description=evidence.scenario.title,
        facts=_facts(evidence),
        figures=_figures(result),
        notes=notes,
        checks=list(_checks(result)),
        summary=printable("\n".join([*summary(result), *story(result)]), keep="\n"),
        statement=printable("\n".join(statement(result)), keep="\n"),
        hint=scenario_hint(result),
        is_cut_short=len(shown_findings(result)) < len(result.judgement.findings),
        exploration=evidence.exploration,
        has_faults=bool(evidence.faults),
        timeline=timeline,
        legends=_legends(timeline, result) if timeline else {},
        overview=list(_overview(charts.setting, span)) if span else [],
        failed_when=charts.setting.when(*span) if span else "",
        later=later_note(result.history, charts.setting),
        transcript=_transcript(result),
        copies=[_copy_row(copy, evidence) for copy in evidence.copies],
        requests=request_table(evidence, span[1] if span else math.inf),
        explanations=[shown for shown in of_cluster if shown.anomalies or shown.summary],
        window=failing,
        failure_messages=failure_messages,
        charts=[] if evidence.exploration else list(_charts(result, charts)),
        elections=elections,
        left_out=left_out,
        tables=_tables(result),
    )


def _facts(evidence: Evidence) -> list[str]:
    scenario = evidence.scenario
    system, nodes = shlex.join(evidence.command) or evidence.system, scenario.cluster.nodes
    facts = [system, f"{nodes} node{('s' if nodes > 1 else '')}", f"seed {evidence.seed}"]
    facts += [printable(shlex.join(evidence.client.words))] if evidence.client else []
    facts += [f"workload {scenario.workload.kind}"] if evidence.model else []
    facts += ["all times are simulated"] if evidence.system == SIMULATED else []
    facts += ["on emulated hardware"] if emulation(evidence) else []
    facts += [f"based on {scenario.source}"] if scenario.source else []
    return facts


def _figures(result: JudgedResult) -> dict[str, str]:
    evidence, count = result.evidence, result.history.count
    struck = sum(bool(fault.strikes) for fault in evidence.faults.values())
    figures = {
        "duration": f"{evidence.seconds:.1f} s",
        "faults took effect": f"{struck} of {len(evidence.faults)}",
    }
    if explored := evidence.exploration:
        tried = len(explored.tried)
        figures = {
            "faults tried": f"{tried:,} of {tried + len(explored.untried):,}",
            "duration of this run": figures["duration"],
        }
    if evidence.requests is not None and not result.history.operations:
        figures |= request_figures(evidence.requests)
    if result.availability is not None:
        gap = f"{result.longest_gap_s:.2f} s" if result.gaps else "none"
        # A cas that finds another value is served, but writes nothing.
        if reporter_of(result.evidence).counts_requests:
            for finding in result.judgement.findings:
                if (share := finding.availability) is not None:
                    figures["requests served"] = f"{int(share * 1000) / 10:.1f}%"  # as its finding
            figures["longest gap between writes"] = gap
        else:
            figures |= {"available for writes": f"{result.availability:.1%}", "longest gap": gap}
        figures |= {
            "operations ok": f"{count(Status.OK):,}",
            "failed or in conflict": f"{count(Status.FAIL):,}",
            "outcome unknown": f"{count(Status.INFO):,}",
            "unsent: clients were waiting": f"{evidence.unsent:,}",
        }
    return figures | (
        reporter_of(result.evidence).figures(result.measures) if result.measures else {}
    )


def _checks(result: JudgedResult) -> Iterator[CheckRow]:
    passed = [finding for finding in shown_findings(result) if finding.verdict is Verdict.PASS]
    passed.sort(key=lambda finding: finding.topic not in _OF_USER)
    for finding in (*shown_problems(result), *passed):
        lines = (
            explanation(finding)
            or [line for line in finding.lines if line not in finding.reason][-4:]
        )
        if finding.anomalies and finding.verdict is Verdict.FAIL:  # its explanation follows
            lines = []
        reason = finding.reason
        if own := lines_of_test(finding):
            first, *rest = reason.split("\n")
            reason, lines = printable("\n".join([first, *own, *rest]), keep="\n\t"), []
        yield CheckRow.of(finding.changed(reason=reason, lines=lines))


def _failure(result: JudgedResult, failing: Window | None) -> tuple[float | None, list[Episode]]:
    """Return the time of the first failure that has one, and the messages around it."""
    failed = [finding for finding in result.problems if finding.verdict is Verdict.FAIL]
    if all(finding.topic in _OF_USER for finding in failed):
        return None, []
    times = [(finding.at_s, finding.reason) for finding in failed if finding.at_s is not None]
    if failing is not None and failing.at_s is not None:
        times.append((failing.at_s, failing.reason))
    at_s, reason = min(times, default=(None, ""))
    data_dir = result.directory / "data"
    return at_s, reporter_of(result.evidence).draw_failure(
        result.evidence, data_dir, failed, at_s, reason
    )


def _overview(setting: Setting, failure: tuple[float, float]) -> Iterator[tuple[str, str]]:
    """Yield the CSS class and the place of each fault and of the failure, for a screen that hides most of the timeline."""
    faults = [(fault.style, fault.begin, fault.end) for fault in setting.faults if fault.has_struck]
    for style, *span in [*faults[-BANDS_MAX:], ("failure", *failure)]:
        begin, end = (min(1, max(0, at_s / setting.axis.length)) for at_s in span)
        yield style, f"left:{begin:.1%};width:{end - begin:.1%}"


def _left_out(result: JudgedResult, drawn: int, elections: int) -> Iterator[str]:
    """Say what the diagrams do not show."""
    evidence = result.evidence
    if drawn < elections:
        yield f"{drawn} of {elections:,} elections are drawn; {EVIDENCE} has the others."
    if drawn:
        yield from reporter_of(result.evidence).diagram_notes
    if count := evidence.messages_left_out:
        yield f"{count:,} records from the middle of the run were not kept."
    if evidence.messages and not any(record.family for record in evidence.messages):
        yield "Heartbeats and accepted appends were not recorded."


def _legends(timeline: Drawing, result: JudgedResult) -> dict[str, Mapping[str, str]]:
    """Return the legends of the timeline, with the colours that it uses: texts by CSS class."""
    used = {str(element.attributes["class"]).partition(" ")[0] for element in timeline.elements}
    nodes = _LEGEND if result.evidence.leaders else _LEGEND | {"follower": "runs"}
    legends = {"Faults": {group: group for group in get_args(Group)}, "Nodes": nodes}
    legends["Requests"] = LEGEND | {"hit": "hit by a fault", "explored": "the explored block"}
    if not result.history.operations:  # then only the mark of a failed check is red
        del legends["Requests"]["culprit"]
    shown = {
        title: {style: text for style, text in legend.items() if style in used}
        for title, legend in legends.items()
    }
    return {title: legend for title, legend in shown.items() if legend}


def _charts(
    result: JudgedResult, charts: Charts
) -> Iterator[tuple[str, Mapping[str, str], Drawing]]:
    """Yield the title, the legend (texts by CSS class) and the drawing of each chart."""
    if result.history.operations:
        yield "Latency of writes", {"first": "median", "second": "slowest"}, charts.latency()
        outcomes = {"first": "ok", "second": "failed or in conflict", "third": "outcome unknown"}
        yield "Operations", outcomes, charts.rate()
    known = {
        name
        for sample in result.evidence.samples
        for name, value in sample.figures.items()
        if value
    }
    for title, unit, lines in _FIGURES:
        styled = zip(("first", "second", "third"), lines, strict=False)
        if names := {style: name for style, name in styled if name in known}:
            legend = {style: lines[name] for style, name in names.items()}
            where = (
                ", at the load while it runs, else" if "at_client" in known else ""
            ) + " at the leader"
            yield title + where if unit == " ms" else title, legend, charts.figures(names, unit)
    for title, name, unit in (
        ("Memory", "memory_mb", " MB"),
        ("File descriptors", "descriptors", ""),
    ):
        legend = {style: text for style, (text, _) in charts.processes(name).items()}
        if set(legend.values()) - {"supervisor"}:
            yield title, legend, charts.resource(name, unit)


def _transcript(result: JudgedResult) -> list[tuple[float, str, str]]:
    """Return the time, CSS class and text of a command's lines, with the faults and new leaders between them."""
    evidence, at = result.evidence, result.evidence.at
    if (client := evidence.client) is None:
        return []
    if evidence.copies:  # they have rows of their own, so this is from the setup and the check
        return [(at_s, "", text) for at_s, text in client.output]
    rows = [(min(at_s, client.ended_s), "", text) for at_s, text in client.output]
    for fault in evidence.faults.values():
        group, text = ACTIONS_BY_NAME[fault.action].group, without_duration(fault.text)
        rows.append(
            (at(fault.began_unix_ms), group, text + (" (no effect)" if not fault.strikes else ""))
        )
        if fault.ended_unix_ms is not None and fault.ended_unix_ms > fault.began_unix_ms:
            rows.append((at(fault.ended_unix_ms), group, f"end of {text}"))
    first_s = {
        leader: sample.at_s for sample in evidence.samples[::-1] for leader in sample.leaders
    }
    rows += [
        (at_s, "follower", f"{evidence.names(node)} leads") for (_, node), at_s in first_s.items()
    ]
    if client.connected_s is not None:
        rows.append((client.connected_s, "odd", "the command has connected"))
    rows.append((client.ended_s, "odd", "the command has ended"))
    return sorted((row for row in rows if row[0] <= client.ended_s), key=lambda row: row[0])


def _copy_row(copy: CopyRecord, evidence: Evidence) -> CopyRow:
    """Return the output of a service's copy, with its starts, its ends and its faults between the lines."""
    rows = [(at_s, "", text) for at_s, text in copy.output]
    for incarnation in copy.incarnations:
        rows.append((incarnation.began_s, "odd", "it starts"))
        if incarnation.ended_s is not None:
            rows.append((incarnation.ended_s, "odd", f"it {incarnation.ending}"))
    for request in evidence.requests or ():
        if request.copy == copy.number and (fault := evidence.faults.get(request.fault)):
            text = f"{request.title}: {without_duration(fault.text)}"
            rows.append((request.began_s, "client", printable(text)))
    rows.sort(key=lambda row: row[0])
    return CopyRow(copy.number, printable(shlex.join(copy.words)), rows)


def _tables(result: JudgedResult) -> dict[str, Sequence[Sequence[str]]]:
    """Return the rows of the tables at the end of the page, by title."""
    evidence, at = result.evidence, result.evidence.at
    faults = []
    for fault in evidence.faults.values():
        end = "the end" if fault.ended_unix_ms is None else f"{at(fault.ended_unix_ms):.1f} s"
        span = f"{at(fault.began_unix_ms):.1f} to {end}"
        faults.append((span, without_duration(fault.text), fault.proof))
    steps = [(f"{seconds:.1f} s", text) for seconds, text in evidence.story]
    events = []
    for event in evidence.events:
        text = event.text + (f" → {event.effect}" if event.effect else "")
        events.append((f"{at(event.unix_ms):.2f} s", without_duration(text)))
    returns = [
        (
            f"{at(way.began_unix_ms):.2f} s",
            f"{evidence.names(way.node)} {outcome_text(way)}\n{phases_text(way)}",
        )
        for way in evidence.returns
    ]
    return {
        "Faults and their effects": faults,
        "Returns": returns,
        "Steps": steps,
        "Events": events,
    }
