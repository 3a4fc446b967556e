"""Writes the verdicts of a run: results.json, a report.html that needs no other file, and JUnit XML."""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from html import escape
from pathlib import Path
from typing import Any, Final
from xml.etree import ElementTree

from cluster.chaos.charts import Charts
from cluster.chaos.evidence import REPORT, RESULTS, SIMULATED
from cluster.chaos.judges import Result, judge_directory
from cluster.check.budget import Budget
from cluster.check.history import Status
from cluster.check.linearizable.methods import Counterexample
from cluster.check.linearizable.picture import STYLE, draw_window
from cluster.check.verdict import Verdict

ROWS_OPEN_MAX: Final = 40
"""A longer table is folded."""
_STYLE: Final = """
h2 { font-size: 1.05rem; margin: 1.5rem 0 .4rem; } h3 { font-size: .9rem; margin: .6rem 0 0; }
h3 .soft { font-weight: 400; margin-left: .5rem; } summary { cursor: pointer; }
table { width: 100%; } td { vertical-align: top; white-space: nowrap; } tr:last-child td { border: 0; }
td:last-child { white-space: pre-wrap; overflow-wrap: anywhere; width: 100%; }
.pass { --c: #2f8a4c; } .fail { --c: #d0402f; } .unknown { --c: #b87800; }
b.pass, b.fail, b.unknown { color: var(--c); }
.badge { background: var(--c); color: #fff; border-radius: 6px; padding: .1em .5em; margin-right: .5em; }
.figures { display: flex; flex-wrap: wrap; gap: .5rem 1.5rem; justify-content: space-between; font-size: .85rem; } .figures b { display: block; font-size: 1.2rem; }
.node { --c: #f2a9d2; } .net { --c: #8fb8f0; } .disk { --c: #f2c063; } .clock { --c: #c3a2ee; } .file { --c: #7fd0c8; }
.leader { --c: #2f8a4c; } .follower { --c: #bfe0c8; } .candidate, .warn, .stale { --c: #e9d23c; }
.down { --c: #5d646b; } .starting, .dim { --c: #b4bac0; } .frozen { --c: #3fa9d6; }
.up { --c: #8fcba1; } .gap { --c: #f0705f; } .first { --c: #2b7bd6; } .second { --c: #e07b1f; } .third { --c: #a050c8; }
.charts rect { fill: var(--c); } .band { opacity: .2; } .idle { opacity: .35; } svg .inside { fill: #15181b; pointer-events: none; }
.line { fill: none; stroke: var(--c); stroke-width: 1.8; stroke-linecap: round; stroke-linejoin: round; }
.charts .key { background: var(--c); border: 0; } .charts svg { min-width: 50rem; }
"""
_LEGEND: Final = {
    "leader": "leads", "follower": "follows", "warn": "has no leader, or cannot store", "frozen": "frozen",
    "down": "down", "starting": "starts", "gap": "no write succeeds",
}  # fmt: skip


def conclude(directory: Path) -> Result:
    """Judge a run and write its verdicts. The data of a run that has passed is deleted."""
    result = judge_directory(directory, Budget())
    text = json.dumps(result.document(), indent=2, default=str)
    (directory / RESULTS).write_text(text + "\n", encoding="utf-8")
    (directory / REPORT).write_text(page(result), encoding="utf-8")
    if result.verdict is Verdict.PASS:
        shutil.rmtree(directory / "data", ignore_errors=True)
    return result


def page(result: Result) -> str:
    """Return report.html."""
    evidence, scenario = result.evidence, result.evidence.scenario
    facts = [evidence.system, f"{scenario.cluster.nodes} nodes", f"seed {evidence.seed}"]
    facts += [f"workload {scenario.workload.kind}"] if evidence.model else []
    facts += ["all times are simulated"] if evidence.system == SIMULATED else []
    facts += [f"based on {scenario.source}"] if scenario.source else []
    return f"""<!doctype html>
<html lang="en"><head><meta charset="utf-8"><title>{result.verdict}: {escape(scenario.name)}</title>
<meta name="viewport" content="width=device-width, initial-scale=1">
<style>{STYLE}{_STYLE}</style></head><body>
<h1><span class="badge {result.verdict}">{result.verdict}</span>{escape(scenario.name)}</h1>
<p>{escape(scenario.title)}<br><span class="soft">{escape(" · ".join(facts))}</span></p>
<div class="card figures">{_figures(result)}</div>
<h2>Invariants</h2>{_checks(result)}{_window(result)}
<h2>What happened</h2><div class="card charts">{_charts(result)}</div>
{_faults(result)}{_story(result)}
</body></html>
"""


def junit(documents: Sequence[Mapping[str, Any]], *, missing: int) -> bytes:
    """Return JUnit XML for the documents of runs. `unknown` is an error, so that no CI takes it for a pass."""
    if missing:
        check = {"name": "complete", "verdict": "unknown", "reason": f"{missing} runs did not end"}
        rest = {"scenario": "the rest", "seed": "-", "seconds": 0, "report": "none"}
        documents = [*documents, {**rest, "verdict": "unknown", "checks": [check]}]
    verdicts = [run["verdict"] for run in documents]
    counts = {"failures": str(verdicts.count("fail")), "errors": str(verdicts.count("unknown"))}
    suite = ElementTree.Element("testsuite", counts, name="raftdeck", tests=str(len(documents)))
    for run in documents:
        name = f"{run['scenario']}[seed {run['seed']}]"
        case = ElementTree.SubElement(
            suite, "testcase", classname="raftdeck", name=name, time=str(run["seconds"])
        )
        wrong = [f"{c['name']}: {c['reason']}" for c in run["checks"] if c["verdict"] != "pass"]
        if wrong:
            tag = "failure" if run["verdict"] == "fail" else "error"
            ElementTree.SubElement(case, tag, message=wrong[0]).text = "\n".join(wrong)
        ElementTree.SubElement(case, "system-out").text = f"report: {run['report']}"
    text: bytes = ElementTree.tostring(suite, "utf-8", xml_declaration=True)
    return re.sub(rb"[\x00-\x08\x0b-\x1f]", b"?", text)  # XML has no control characters


def _figures(result: Result) -> str:
    evidence, count = result.evidence, result.history.count
    struck = sum(bool(fault.strikes) for fault in evidence.faults.values())
    figures = {
        "duration": f"{evidence.seconds:.1f} s",
        "faults struck": f"{struck} of {len(evidence.faults)}",
    }
    if result.availability is not None:
        figures |= {
            "available for writes": f"{result.availability:.1%}",
            "longest gap": f"{result.longest_gap_s:.2f} s" if result.gaps else "none",
            "operations ok": f"{count(Status.OK):,}",
            "failed or in conflict": f"{count(Status.FAIL):,}",
            "outcome unknown": f"{count(Status.INFO):,}",
            "unsent: clients were waiting": f"{evidence.unsent:,}",
        }
    return "".join(
        f'<div><b>{v}</b><span class="soft">{name}</span></div>' for name, v in figures.items()
    )


def _checks(result: Result) -> str:
    passed = [one for one in result.judgement.findings if one.verdict is Verdict.PASS]
    rows = []
    for one in (*result.problems, *passed):
        text = "\n".join([one.reason, *[line for line in one.lines if line not in one.reason][-4:]])
        rows.append(
            (f'<b class="{one.verdict}">{one.verdict}</b>', escape(one.judge), escape(text))
        )
    return _table(rows)


def _window(result: Result) -> str:
    """Draw where the history fails. Judges without a counterexample name lines of the history."""
    example = result.judgement.counterexample
    first = result.judgement.findings[0]
    if example is None and result.evidence.model and first.verdict is Verdict.FAIL:
        lines = set(map(int, re.findall(r"line (\d+)", " ".join([first.reason, *first.lines[:4]]))))
        culprits = tuple(op for op in result.history.operations if op.line in lines)
        if culprits:
            key = culprits[0].key
            example = Counterexample(key, result.history.by_key()[key], first.reason, culprits)
    if example is None:
        return ""
    if example.stuck and example.stuck.next:
        operation, why = example.stuck.next[0]
        reason = f"no order explains {operation}: in the longest one, it {why}"
        example = replace(example, reason=reason, culprits=(operation,))
    at = f", at {(example.culprits[0].call_ns or 0) / 1e9:.2f} s" if example.culprits else ""
    return f"<h2>Where the history fails{at}</h2>{draw_window(example)}"


def _charts(result: Result) -> str:
    charts = Charts(result)
    groups = {group: group for group in ("node", "net", "disk", "clock", "file")}
    parts = [_titled("Faults", groups), _titled("Nodes", _LEGEND), charts.timeline()]
    if result.history.operations:
        parts += [
            _titled("Latency of writes", {"first": "median", "second": "slowest"}),
            charts.latency(),
        ]
        outcomes = {"first": "ok", "second": "failed or in conflict", "third": "outcome unknown"}
        parts += [_titled("Operations", outcomes), charts.rate()]
    if any(sample.memory_mb for sample in result.evidence.samples):
        processes = {"first": "the highest of all nodes", "second": "supervisor"}
        parts += [_titled("Memory", processes), charts.resource("memory_mb", " MB")]
        parts += [_titled("File descriptors", processes), charts.resource("descriptors", "")]
    return "".join(parts)


def _titled(title: str, legend: Mapping[str, str]) -> str:
    keys = "".join(f'<span class="key {style}"></span>{text}' for style, text in legend.items())
    return f'<h3>{title}<span class="soft">{keys}</span></h3>'


def _faults(result: Result) -> str:
    at, rows = result.evidence.at, []
    for fault in result.evidence.faults.values():
        end = "the end" if fault.ended_unix_ms is None else f"{at(fault.ended_unix_ms):.1f} s"
        rows.append(
            (f"{at(fault.began_unix_ms):.1f} to {end}", _cell(fault.text), escape(fault.proof))
        )
    return f"<h2>Faults and their proofs</h2>{_table(rows)}" if rows else ""


def _story(result: Result) -> str:
    evidence = result.evidence
    steps = [(f"{at:.1f} s", escape(text)) for at, text in evidence.story]
    events = [
        (f"{evidence.at(e.unix_ms):.2f} s", _cell(e.text + (f" → {e.effect}" if e.effect else "")))
        for e in evidence.events
    ]
    parts = {"Steps": steps, "Events": events}
    return "".join(f"<h2>{title}</h2>{_table(rows)}" for title, rows in parts.items() if rows)


def _cell(text: str) -> str:
    """Return a text as HTML. A fault's `--for` is only an upper bound; the table has its true times."""
    return escape(re.sub(r" --for \S+", "", text))


def _table(rows: Sequence[Iterable[str]]) -> str:
    """Return a table of cells that are HTML already."""
    body = "".join("<tr>" + "".join(f"<td>{cell}</td>" for cell in row) + "</tr>" for row in rows)
    table = f"<table>{body}</table>"
    if len(rows) > ROWS_OPEN_MAX:
        table = f"<details><summary>{len(rows):,} rows</summary>{table}</details>"
    return f'<div class="card">{table}</div>'
