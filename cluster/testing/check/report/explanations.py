"""Explains each kind of anomaly of the failed checks: which operations, when, on which node, near which fault."""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from cluster.common.html.axis import Drawing
from cluster.common.text.plain import printable
from cluster.testing.check.anomalies import described
from cluster.testing.check.finding import Anomaly, Finding, Topic, Verdict
from cluster.testing.check.history import Operation
from cluster.testing.check.report.cycle import draw_cycle
from cluster.testing.check.report.meanings import meaning_of
from cluster.testing.check.report.setting import FaultSpan, Setting, node_of

KINDS_MAX: Final = 12
EXAMPLES_MAX: Final = 3
ROWS_MAX: Final = 12
_TEXT_MAX: Final = 2_000
"""With these four, the explanations of a page stay below a megabyte."""
_NAMED_MAX: Final = 5
_BETWEEN: Final = ("still there: ", "gone: ")
_PLACED_MAX: Final = 1_000
"""Of more anomalies of one kind, an even sample is compared with the faults."""


class Row(NamedTuple):
    """An operation that shows an anomaly. What is unknown is empty."""

    when: str
    node: str
    leader: str
    operation: str
    faults: str


@dataclass(frozen=True, slots=True)
class Example:
    """One anomaly."""

    text: str
    rows: Sequence[Row] = ()
    left_out: int = 0
    """Further operations."""
    cycle: Drawing | None = None
    dependencies: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class Explanation:
    """All anomalies of one name that one check has found, or a failure that names no operation."""

    judge: str
    name: str
    meaning: str
    count: int
    summary: Sequence[tuple[str, str]]
    """When and where all of them are, as labels and texts."""
    examples: Sequence[Example]
    anomalies: Sequence[Anomaly] = ()
    span: tuple[float, float] | None = None
    """When the failure, or the first of the anomalies, began and ended, if that is known."""


def explain(findings: Iterable[Finding], setting: Setting) -> list[Explanation]:
    """Return at least one explanation for each failed finding."""
    found: list[Explanation] = []
    for finding in (one for one in findings if one.verdict is Verdict.FAIL):
        kinds: dict[str, list[Anomaly]] = {}
        for anomaly in finding.anomalies:
            is_listed = anomaly.name in kinds or len(kinds) < KINDS_MAX
            kinds.setdefault(anomaly.name if is_listed else "others", []).append(anomaly)
        found += [_of_kind(finding, *kind, setting) for kind in kinds.items()]
        found += [] if kinds else [_of_finding(finding, setting)]
    return found


def _of_finding(finding: Finding, setting: Setting) -> Explanation:
    span, summary = None, []
    if (at_s := finding.at_s) is not None:
        gaps = setting.gaps if finding.topic is Topic.SERVICE else ()
        span = next((gap for gap in gaps if round(gap[1], 3) == at_s), (at_s, at_s))
        summary = [("when", setting.when(*span)), ("faults", setting.near(*span))]
    reason, lines = finding.worded()
    example = Example(_text("\n".join(dict.fromkeys([reason, *lines]))))
    known = [pair for pair in summary if pair[1]]
    return Explanation(finding.judge, "", "", 1, known, [example], span=span)


def _of_kind(
    finding: Finding, name: str, anomalies: Sequence[Anomaly], setting: Setting
) -> Explanation:
    # The first, one from the middle and the last say more than three neighbours.
    last = len(anomalies) - 1
    places = sorted({last * n // (EXAMPLES_MAX - 1) for n in range(EXAMPLES_MAX)})
    examples = [_example(anomalies[place], setting) for place in places]
    firsts = [one.operations[0] for one in anomalies if one.operations]
    facts = [("cause", finding.cause)]
    if last and firsts:
        when, via, nearest = _summary(firsts, setting)
        facts += [when, via] if finding.cause else [when, via, nearest]
    summary = [pair for pair in (*facts, _damage(anomalies, setting)) if pair[1]]
    span = min(((setting.began(op),) * 2 for op in firsts), default=None)
    return Explanation(
        finding.judge, name, meaning_of(name), len(anomalies), summary, examples, anomalies, span
    )


def _summary(operations: Sequence[Operation], setting: Setting) -> Iterator[tuple[str, str]]:
    spans = [(setting.began(op), setting.ended(op)) for op in operations]
    yield "when", setting.when(min(spans)[0], max(end for _, end in spans))
    yield "via", _counted(Counter(filter(None, map(node_of, operations))), "{} ({:,})")
    sample = spans[:: -(-len(spans) // _PLACED_MAX)]
    places = Counter(filter(None, (_place(*span, setting) for span in sample)))
    yield "faults" + _share(sample, spans), _counted(places, "{1:,} {0}", "\n")


def _damage(anomalies: Sequence[Anomaly], setting: Setting) -> tuple[str, str]:
    """Say between which reads the damage happened, and which faults struck in that time."""
    spans = [
        (setting.began(x.between[0]), setting.ended(x.between[1])) for x in anomalies if x.between
    ]
    sample = spans[:: 1 + len(spans) // _PLACED_MAX]
    places: Counter[str] = Counter()
    for span, count in Counter(sample).items():
        faults = setting.near(*span).replace("\n", ", ")
        places[f"within {setting.when(*span)}" + (f": {faults}" if faults else "")] += count
    return "vanished" + _share(sample, spans), _counted(places, "{1:,} {0}", "\n")


def _share(sample: Sequence[object], whole: Sequence[object]) -> str:
    return "" if len(sample) == len(whole) else f", for {len(sample):,} of them"


def _place(begin: float, end: float, setting: Setting) -> str:
    """Name the one fault that is nearest to a span."""

    def distance(fault: FaultSpan) -> float:
        return max(0, fault.begin - end, begin - fault.end)

    fault = min(reversed(setting.nearest(begin, end)), key=distance, default=None)
    if fault is None:
        return ""
    word = "before" if fault.begin > end else "after" if fault.end < begin else "during"
    return f"{word} {fault.text} ({setting.when(fault.begin, fault.end)})"


def _counted(counts: Counter[str], form: str, separator: str = ", ") -> str:
    first = counts.most_common(_NAMED_MAX)
    rest = counts.total() - sum(count for _, count in first)
    texts = [form.format(*pair) for pair in first] + ([f"{rest:,} others"] if rest else [])
    return _text(separator.join(texts))


def _example(anomaly: Anomaly, setting: Setting) -> Example:
    operations = list({op.number: op for op in anomaly.operations}.values())
    notes = {op.number: note for op, note in zip(anomaly.between or (), _BETWEEN, strict=False)}
    listed = {op.number: op for op in (*operations[:ROWS_MAX], *(anomaly.between or ()))}
    ordered = sorted(listed.values(), key=lambda op: op.call)
    rows = [_row(op, setting, notes.get(op.number, "")) for op in ordered]
    dependencies = [
        _text(f"T{one.before.number} → T{one.after.number} ({one.kind}): {one.why}")
        for one in anomaly.cycle[:ROWS_MAX]
    ]
    cycle = draw_cycle(anomaly.cycle) if anomaly.cycle else None
    text = "" if cycle else _text(anomaly.text.removeprefix(f"{anomaly.name}: "))
    return Example(text, rows, len(operations[ROWS_MAX:]), cycle, dependencies)


def _row(op: Operation, setting: Setting, note: str) -> Row:
    span = setting.began(op), setting.ended(op)
    text = note + described(op) + (f": {setting.error_text(op.error):.200}" if op.error else "")
    cells = node_of(op), setting.leaders_at(span[0]), text, setting.near(*span)
    return Row(setting.when(*span), *map(_text, cells))


def _text(text: str) -> str:
    return printable(text if len(text) <= _TEXT_MAX else f"{text[:_TEXT_MAX]}…", keep="\n\t")
