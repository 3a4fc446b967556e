"""The findings on the claims as text for a terminal, as Markdown (docs/reference/claims.md), and as JSON."""

from __future__ import annotations

import textwrap
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import groupby
from typing import Any, Final

import msgspec

from cluster.bench.claims.claims import Claim, Finding, Measurement, Verdict, judge, rows_of, table
from cluster.bench.engines.tables import Tables
from cluster.bench.page import Section
from cluster.bench.report import BenchReport

_INTRODUCTION: Final = """\
# The claims of the source documents

raftdeck was built from [five documents](sources.md). This page gives a verdict on each of their claims, tables and
graphs. `raftdeck claims` writes it, so do not edit it.

    raftdeck claims dlog    # the verdicts that come with raftdeck, on one document

| verdict | meaning |
|---|---|
| reproduced | The figure meets the row's rule for "reproduced". |
| refuted | The figure meets the row's rule for "refuted". |
| out of reach here | Neither rule holds, or the row has none. It tells why: other hardware, a missing system, or noise. |
| not measured | This is no verdict. A command failed, or a peer is not installed. The exit code is then 3. |

Nobody types a figure or a verdict. A rule in `cluster/bench/claims/claims.toml` computes both from the JSON output of a
command. A row without a command calculates with the numbers of its document. The rules for speed leave a gap between
the two verdicts, so that a noisy figure decides nothing. A slow result of Python on one machine does not refute a result
of ten large hosts. Text in “quotation marks” is the document's own.

## Measure again

    raftdeck claims --run --quick --out mine.json    # not tested: it takes minutes
    raftdeck claims --results mine.json              # not tested: it needs the line above

`--run` needs the extras `engines` and `analytics`, and 30 GB of free disk space. The row on ClickHouse needs the extra
`peers`. Five rows on BadgerDB need Debian's packages `golang-go`, `golang-github-dgraph-io-badger-dev` and
`golang-github-coreos-bbolt-dev`. Without `--quick`, the stores and tables are larger, and there are more rounds.

`--out` saves after each command. It keeps an earlier result, and says so, if the new run fails or fills fewer rows.
In a checkout, the first command below renews the results that come with raftdeck. The second one writes this page
and [the performance page](performance.md) from them; after a change to a rule, it is enough.

    raftdeck claims --run --quick --out cluster/bench/claims/claims.json    # not tested: it takes minutes
    .venv/bin/python -m scripts.performance                          # not tested: it changes the checkout
"""


def tally(found: Sequence[Finding]) -> str:
    """Return the number of rows with each verdict."""
    counts = Counter(finding.verdict for finding in found)
    return ", ".join(f"{counts[verdict]} {verdict}" for verdict in Verdict if counts[verdict])


def as_section(run: str, report: BenchReport, needs: str) -> Section:
    """Judge the claims of a run by a bench's own report. `needs` says what the other claims need.

    Some claims need no run, because the document's own numbers decide them. These are judged too.
    """
    measurement = Measurement("", "", None, 0, (0, 0), {}, rows_of(report.document()))
    sources = {claim.source for claim in table().claim if claim.run == run}
    found = [
        judge(claim, measurement)
        for claim in table().claim
        if claim.run == run or (claim.source in sources and claim.refuted and not claim.run)
    ]
    judged = [one for one in found if one.verdict is not Verdict.NOT_MEASURED]
    texts = [
        f"{x.verdict.upper()}: {x.claim.sentence} {x.figure} {x.reason}".strip() for x in judged
    ]
    if len(judged) < len(found):
        texts.append(f"This run cannot judge {len(found) - len(judged)} further claims. {needs}")
    return Section("The paper's claims", texts)


def engines_sections(report: BenchReport) -> list[Section]:
    """Return the tables of `bench engines`, and its verdicts."""
    return [*Tables(report).sections(), as_section("engines", report, "They need --peers.")]


def paper_sections(report: BenchReport) -> list[Section]:
    """Return the tables of `bench smr-vs-wal`, and its verdicts."""
    from cluster.bench.paper.tables import sections

    nodes = [row["nodes"] for row in report.section("measured")]
    is_comparable = nodes[:1] + nodes[-1:] == [3, 11]
    judged = report if is_comparable else replace(report, rows=report.section("programs"))
    needs = "The paper compares 3 with 11 nodes: add --nodes 3,7,11"
    return [*sections(report), as_section("smr-vs-wal", judged, needs)]


def as_text(found: Sequence[Finding], width: int) -> str:
    """Return the findings for a terminal."""
    lines, indent = [], " " * 21
    for source, own in _by_source(found):
        lines += [f"From {source}", ""]
        for finding in own:
            claim, measurement = finding.claim, finding.measurement
            texts = (f"{claim.place}: {claim.sentence}", _figure(finding), finding.reason)
            heads = (f"  {finding.verdict:<19}", indent, indent)
            for head, text in zip(heads, texts, strict=True):
                lines += textwrap.wrap(text, width, initial_indent=head, subsequent_indent=indent)
            lines += [f"{indent}$ {measurement.command}", ""] if measurement else [""]
    runs = _runs(found).values()
    for origin in dict.fromkeys(
        f"{x.date}, commit {commit_text(x)}, {machine_text(x)}" for x in runs
    ):
        lines += textwrap.wrap(f"Measured on {origin}.", width)
    if runs:
        loads = [load for run in runs for load in run.load if load is not None]
        lines.append(f"The load average was {min(loads):.1f} to {max(loads):.1f}.")
    return "\n".join([*lines, f"{len(found)} claims: {tally(found)}."])


def as_markdown(found: Sequence[Finding]) -> str:
    """Return docs/reference/claims.md."""
    lines = [_INTRODUCTION, "## Summary", "", *_head("document", *Verdict)]
    for source, own in _by_source(found):
        counts = Counter(finding.verdict for finding in own)
        link = f"[{source}](#from-{source.lower().replace(' ', '-')})"
        lines.append(_line(link, *(str(counts[verdict]) for verdict in Verdict)))
    for source, own in _by_source(found):
        lines += ["", f"## From {source}", "", *_head("claim", "verdict", "figure and reason", "rule and run")]  # fmt: skip
        lines += map(_row, own)
    lines += ["", "## The runs", "", "The load is the load average before and after the command.", ""]  # fmt: skip
    lines += _head("command", "date", "commit", "machine", "load", "seconds")
    for run in _runs(found).values():
        load = ", ".join(f"{load:.1f}" for load in run.load if load is not None)
        cells = run.date, commit_text(run), machine_text(run), load, f"{run.seconds:.0f}"
        lines.append(_line(f"`{run.command}`", *cells))
    return "\n".join(lines) + "\n"


def as_document(found: Sequence[Finding]) -> dict[str, Any]:
    """Return the JSON document. A row without a run has null as its command, machine, commit and date."""
    facts = ("command", "machine", "commit", "date", "load")
    claims = [
        {name: getattr(x.claim, name) for name in ("name", "source", "place", "sentence")}
        | {"verdict": x.verdict.value, "figure": x.figure, "reason": x.reason}
        | {"rule": _rules(x.claim)}
        | {name: msgspec.to_builtins(getattr(x.measurement, name, None)) for name in facts}
        for x in found
    ]
    return {"schema": "raftdeck.claims/2", "claims": claims}


def _row(finding: Finding) -> str:
    claim, run = finding.claim, finding.measurement
    proof = [f"{verdict} if `{rule}`" for verdict, rule in _rules(claim).items()]
    if run:
        proof.append(f"`{run.command}` ([{run.date}, {commit_text(run)}](#the-runs))")
    return _line(
        f"**{claim.place}**<br>{claim.sentence}",
        f"**{finding.verdict}**",
        "<br>".join(filter(None, (_figure(finding), finding.reason))),
        "<br>".join(proof),
    )


def _rules(claim: Claim) -> dict[str, str]:
    both = {"reproduced": claim.reproduced, "refuted": claim.refuted}
    return {verdict: rule for verdict, rule in both.items() if rule}


def _figure(finding: Finding) -> str:
    label = "Measured" if finding.measurement else "From its own numbers"
    return finding.figure and f"{label}: {finding.figure}"


def _by_source(found: Sequence[Finding]) -> Iterator[tuple[str, list[Finding]]]:
    return ((source, list(own)) for source, own in groupby(found, lambda x: x.claim.source))


def _runs(found: Sequence[Finding]) -> dict[str, Measurement]:
    return {x.claim.run: x.measurement for x in found if x.measurement}


def commit_text(run: Measurement) -> str:
    """Return the short name of the measured commit."""
    commit = run.commit or "unknown"
    return commit if commit.startswith("version") else commit[:7] + commit[40:]


def machine_text(run: Measurement) -> str:
    """Return where a command ran."""
    facts = {"cores": " cores", "cpu": "", "memory_gib": " GiB", "file_system": "", "kernel": "", "python": ""}  # fmt: skip
    return ", ".join(f"{run.machine.get(name, '–')}{unit}" for name, unit in facts.items())


def _head(*columns: str) -> list[str]:
    return [_line(*columns), "|" + "---|" * len(columns)]


def _line(*cells: str) -> str:
    return "| " + " | ".join(cell.replace("|", r"\|").replace("~", r"\~") for cell in cells) + " |"
