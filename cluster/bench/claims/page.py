"""The findings on the claims as text for a terminal, as Markdown (docs/reference/claims.md), and as JSON."""

import textwrap
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import groupby
from typing import Any, Final

import msgspec

from cluster.bench.claims.claims import (
    Claim,
    ClaimFinding,
    ClaimVerdict,
    Measurement,
    Undecided,
    judge,
    rows_of,
    table,
)
from cluster.bench.engines.tables import Tables
from cluster.bench.page import Section
from cluster.bench.report import BenchReport

_INTRODUCTION: Final = """\
# The claims of the source documents

raftdeck was built from [five documents](../explanation/documents.md); that page shows their main results. This one
checks each of their claims, tables and graphs. `raftdeck claims` writes it, so do not edit it.

    raftdeck claims dlog    # the verdicts that come with raftdeck, on one document

| verdict | meaning |
|---|---|
| reproduced | The result meets the row's rule for "reproduced". |
| refuted | The result meets the row's rule for "refuted". |
| … on emulated hardware | Each node had an [emulated disk and NIC](hardware.md). Such a verdict is about proportions; absolute numbers need the real machines. |
| decided by the model | The verdict follows from the model of the emulated hardware alone, so it is not a finding, and the totals count it apart. The run shows only that real code comes close to the formula. |
| needs other hardware | No verdict: the claim depends on hosts, disks or a network that this machine lacks. |
| not built | No verdict: raftdeck has no system or bench that could test the claim. |
| inconclusive | No verdict: the result lies between the two rules, a [condition](#what-a-verdict-needs) is not met, or the results are older than the rule. |
| no testable claim | No verdict: it is a description, an opinion or a plan. |
| not measured | A command failed, a peer is not installed, or the computer was too slow for the emulated machines. The exit code is then 3. |

In JSON, the four kinds without a verdict have `"verdict": "out of reach here"`, and their kind in `undecided`.
`emulated` and `by_model` mark the rows on emulated hardware. A row that the model decides keeps its verdict in JSON and for `--verdict`.

Nobody types a result or a verdict. A rule in `cluster/bench/claims/documents/` computes both from the JSON output of a
command. A row without a command calculates with the numbers of its document. The rules for speed leave a gap between
the two verdicts, so that a noisy result decides nothing. A slow result of Python on one machine does not refute a result
of ten large hosts. Text in “quotation marks” is the document's own.

## What a verdict needs

- **Every round agrees.** If a bench stores the rounds of a metric, each round must meet the rule, as well as the median.
- **The threshold comes from the document.** If a claim names a number, a result that misses it by more than a tenth
  does not reproduce it. That tolerance and the other thresholds are ours, and we knew the results when we set them.
- **No parameter of our choice decides.** If the document leaves a size or an interval open, the verdict must hold for
  all values that we measured. One example is enough for a claim that something is possible, and one counterexample
  refutes a guarantee.
- **The mechanism is the document's.** If raftdeck reaches a number in another way, the row is inconclusive.
- **No error is hidden.** A read of damaged data passes only if it reports the damage.

## Measure again

    raftdeck claims --run --out mine.json    # not tested: it takes most of an hour
    raftdeck claims --results mine.json      # not tested: it needs the line above

`--run` needs the extras `engines`, `analytics`, `etcd` and `kafka`, and 30 GB of free disk space. Some rows need the extra
`peers`, [a real Kafka](../how-to/real-servers.md) or [kube-apiserver](../how-to/kubernetes.md).
The rows on BadgerDB need [Go](../explanation/engines.md#badgerdb).
With `--quick`, the benches have less data and fewer rounds. They then show their
results, but give no verdict. The same holds if `--data` is in memory, as on tmpfs.

`--out` saves after each command. It keeps an earlier result, and says so, if the new run fails or fills fewer rows.
[The performance page](performance.md#renewing-this-page) tells how to renew the results that come with raftdeck.
"""
_DECIDED_BY_MODEL: Final = "decided by the model"
_OUTCOMES: Final = (
    ClaimVerdict.REPRODUCED,
    ClaimVerdict.REFUTED,
    _DECIDED_BY_MODEL,
    *Undecided,
    ClaimVerdict.NOT_MEASURED,
)


def _counted_as(finding: ClaimFinding) -> str:
    return _DECIDED_BY_MODEL if finding.is_decided and finding.claim.by_model else finding.outcome


def tally(found: Sequence[ClaimFinding]) -> str:
    """Return the number of rows with each verdict."""
    counts = Counter(map(_counted_as, found))
    return ", ".join(f"{counts[verdict]} {verdict}" for verdict in _OUTCOMES if counts[verdict])


def as_section(run: str, report: BenchReport, needs: str) -> Section:
    """Judge the claims of a run by a bench's own report. `needs` says what the other claims need.

    Some claims need no run, because the document's own numbers decide them. These are judged too.
    """
    measurement = Measurement(
        "", "", None, 0, (0, 0), dict(report.machine), rows_of(report.document())
    )
    sources = {claim.source for claim in table().claim if claim.run == run}
    found = [
        judge(claim, measurement)
        for claim in table().claim
        if claim.run == run or (claim.source in sources and claim.refuted and not claim.run)
    ]
    judged = [one for one in found if one.verdict is not ClaimVerdict.NOT_MEASURED]
    texts = [
        f"{x.outcome_text.upper()}: {x.claim.sentence} {x.figure} {x.reason}".strip()
        for x in judged
    ]
    if len(judged) < len(found):
        texts.append(f"This run cannot check {len(found) - len(judged)} further claims. {needs}")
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


def emulated_paper_sections(report: BenchReport) -> list[Section]:
    """Return the tables of `bench smr-vs-wal --emulated`, and its verdicts."""
    from cluster.bench.paper.emulated import sections

    needs = "They need results for 3, 5, 7, 9 and 11 nodes."
    return [*sections(report), as_section("smr-vs-wal-emulated", report, needs)]


def as_text(found: Sequence[ClaimFinding], width: int) -> str:
    """Return the findings for a terminal."""
    if not found:
        return "0 claims have this verdict."
    lines, indent = [], " " * 24
    for source, own in _by_source(found):
        lines += [f"From {source}", ""]
        for finding in own:
            claim, measurement = finding.claim, finding.measurement
            texts = (f"{claim.place}: {claim.sentence}", _figure(finding), finding.reason)
            where = finding.outcome_text.removeprefix(finding.outcome).strip()
            heads = (f"  {finding.outcome:<22}", f"  {where:<22}", indent)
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
    lines.append("For the rule behind each verdict, run: raftdeck docs claims")
    return "\n".join([*lines, f"{len(found)} claims: {tally(found)}."])


def summary(found: Sequence[ClaimFinding], page: str = "") -> list[str]:
    """Return the lines of a table that counts the verdicts. Its links lead to `page`."""
    shown = [one for one in _OUTCOMES if any(_counted_as(x) == one for x in found)]
    lines = _head("document", *shown)
    for source, own in _by_source(found):
        counts = Counter(map(_counted_as, own))
        link = f"[{source}]({page}#from-{source.lower().replace(' ', '-')})"
        lines.append(_line(link, *(str(counts[verdict]) for verdict in shown)))
    return lines


def as_markdown(found: Sequence[ClaimFinding]) -> str:
    """Return docs/reference/claims.md."""
    lines = [_INTRODUCTION, "## Summary", "", *summary(found)]
    for source, own in _by_source(found):
        lines += [
            "",
            f"## From {source}",
            "",
            *_head("claim", "verdict", "result and reason", "rule and run"),
        ]
        lines += map(_row, own)
    lines += [
        "",
        "## The runs",
        "",
        "The load is the load average before and after the command.",
        "",
    ]
    lines += _head("command", "date", "commit", "machine", "load", "seconds")
    for run in _runs(found).values():
        load = ", ".join(f"{load:.1f}" for load in run.load if load is not None)
        cells = run.date, commit_text(run), machine_text(run), load, f"{run.seconds:.0f}"
        lines.append(_line(f"`{run.command}`", *cells))
    return "\n".join(lines) + "\n"


def as_document(found: Sequence[ClaimFinding]) -> dict[str, Any]:
    """Return the JSON document. A row without a run has null as its command, machine, commit and date."""
    facts = ("command", "machine", "commit", "date", "load")
    claims = [
        {name: getattr(x.claim, name) for name in ("name", "source", "place", "sentence")}
        | {"verdict": x.verdict.value, "figure": x.figure, "reason": x.reason}
        | {"undecided": x.undecided and x.undecided.value, "rule": _rules(x.claim)}
        | {"emulated": x.claim.is_emulated, "by_model": x.claim.by_model}
        | {name: msgspec.to_builtins(getattr(x.measurement, name, None)) for name in facts}
        for x in found
    ]
    return {"schema": "raftdeck.claims/2", "claims": claims}


def _row(finding: ClaimFinding) -> str:
    claim, run = finding.claim, finding.measurement
    proof = [f"{verdict} if `{rule}`" for verdict, rule in _rules(claim).items()]
    if run:
        proof.append(f"`{run.command}` ([{run.date}, {commit_text(run)}](#the-runs))")
    return _line(
        f"**{claim.place}**<br>{claim.sentence}",
        f"**{finding.outcome_text}**",
        "<br>".join(filter(None, (_figure(finding), finding.reason))),
        "<br>".join(proof),
    )


def _rules(claim: Claim) -> dict[str, str]:
    both = {"reproduced": claim.reproduced, "refuted": claim.refuted}
    return {verdict: rule for verdict, rule in both.items() if rule}


def _figure(finding: ClaimFinding) -> str:
    label = "Measured" if finding.measurement else "From its own numbers"
    return finding.figure and f"{label}: {finding.figure}"


def _by_source(found: Sequence[ClaimFinding]) -> Iterator[tuple[str, list[ClaimFinding]]]:
    return ((source, list(own)) for source, own in groupby(found, lambda x: x.claim.source))


def _runs(found: Sequence[ClaimFinding]) -> dict[str, Measurement]:
    return {x.claim.run: x.measurement for x in found if x.measurement}


def commit_text(run: Measurement) -> str:
    """Return the short name of the measured commit."""
    commit = run.commit or "unknown"
    return commit if commit.startswith("version") else commit[:7] + commit[40:]


def machine_text(run: Measurement) -> str:
    """Return where a command ran."""
    facts = {
        "cores": " cores",
        "cpu": "",
        "memory_gib": " GiB",
        "file_system": "",
        "kernel": "",
        "python": "",
    }
    return ", ".join(f"{run.machine.get(name, '–')}{unit}" for name, unit in facts.items())


def _head(*columns: str) -> list[str]:
    return [_line(*columns), "|" + "---|" * len(columns)]


def _line(*cells: str) -> str:
    return "| " + " | ".join(cell.replace("|", r"\|").replace("~", r"\~") for cell in cells) + " |"
