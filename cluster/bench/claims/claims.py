"""The table of claims: what the source documents say, and the verdicts that follow from measurements.

documents/ has the claims, the commands that measure them, and a rule for each. claims.json has what these
commands printed in one run. No file stores a verdict: `judge` computes it from the two.
"""

import functools
import math
import statistics
import string
from collections.abc import Callable, Iterable, Mapping, Sequence
from enum import StrEnum
from itertools import pairwise
from pathlib import Path
from typing import Any, Final, Literal

import msgspec

from cluster.bench.charts import figure
from cluster.bench.engines.tables import CLAIMED
from cluster.common.exits import UsageError
from cluster.common.text.plain import TextError, read_json

SHIPPED: Final = Path(__file__).with_suffix(".json")
"""The results that come with raftdeck."""
EDITION: Final = 4
"""The edition of the benches' output. It rises when a rule needs a run or a field that the last release lacked."""
BY_MODEL: Final = "This follows from the model of the hardware alone, so it is not a finding."


class ClaimVerdict(StrEnum):
    """The two verdicts, and the words for a row without one: after its run (see `Undecided`), and without it."""

    REPRODUCED = "reproduced"
    REFUTED = "refuted"
    OUT_OF_REACH = "out of reach here"
    NOT_MEASURED = "not measured"


class Undecided(StrEnum):
    """Why a claim is out of reach."""

    HARDWARE = "needs other hardware"
    NOT_BUILT = "not built"
    INCONCLUSIVE = "inconclusive"
    UNTESTABLE = "no testable claim"


class Run(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A command that serves some claims. documents/README.md explains the fields."""

    command: str
    quick: str = ""
    optional: str = ""
    peers: str = ""
    since: int = 1
    emulated: bool = False


class Claim(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One row. documents/README.md explains the fields."""

    name: str
    source: str
    place: str
    sentence: str
    run: str = ""
    let: dict[str, str] = {}
    figure: str = ""
    reproduced: str = ""
    refuted: str = ""
    beyond: str = "The result lies between the two rules, so this run decides nothing."
    why: str = ""
    undecided: Undecided = Undecided.INCONCLUSIVE
    by_model: bool = False

    @property
    def is_emulated(self) -> bool:
        """Whether its run has emulated machines."""
        return bool(self.run) and table().run[self.run].emulated


class Table(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The content of one file of documents/, or of all."""

    run: dict[str, Run]
    claim: list[Claim]


class Measurement(msgspec.Struct, frozen=True):
    """One command and the rows that it printed. `load`: the load average before it, and after it if known."""

    command: str
    date: str
    commit: str | None
    seconds: float
    load: tuple[float, float | None]
    machine: dict[str, Any]
    rows: list[dict[str, Any]]
    edition: int = 1

    @property
    def is_quick(self) -> bool:
        """Whether it was shortened. In the first edition, only the command tells."""
        shortened = {f"{run.command} {run.quick}" for run in table().run.values()}
        is_marked = bool(self.machine.get("quick")) or "--quick" in self.command.split()
        return is_marked or self.command in shortened

    @property
    def lacks_disk(self) -> bool:
        """Whether its files were in memory. A scenario needs no disk, because it injects the disk's faults."""
        is_scenario = self.command.startswith("raftdeck test ")
        return self.machine.get("file_system") in ("tmpfs", "ramfs") and not is_scenario


class Results(msgspec.Struct, frozen=True):
    """A file of results. `runs` has the names of documents/ and of scripts/performance.toml."""

    schema: Literal["raftdeck.claim-results/1"]
    runs: dict[str, Measurement]


class ClaimFinding(msgspec.Struct, frozen=True):
    """The verdict on a claim. `measurement` is None if no run is behind it."""

    claim: Claim
    verdict: ClaimVerdict
    figure: str
    reason: str
    measurement: Measurement | None = None
    undecided: Undecided | None = None
    """It is set if, and only if, the claim is out of reach."""

    @property
    def outcome(self) -> str:
        """The verdict, or why there is none."""
        return self.undecided or self.verdict

    @property
    def is_decided(self) -> bool:
        """Whether the claim is reproduced or refuted."""
        return self.verdict in (ClaimVerdict.REPRODUCED, ClaimVerdict.REFUTED)

    @property
    def outcome_text(self) -> str:
        """The outcome for people. A verdict says if it rests on emulation."""
        if self.is_decided and self.claim.is_emulated:
            return f"{self.outcome} on emulated hardware"
        return self.outcome


@functools.cache
def table() -> Table:
    """Return the runs and claims of all documents."""
    paths = sorted(Path(__file__).with_name("documents").glob("*.toml"))
    parts = [msgspec.toml.decode(path.read_bytes(), type=Table) for path in paths]
    runs = {name: run for part in parts for name, run in part.run.items()}
    assert len(runs) == sum(len(part.run) for part in parts), "two documents define the same run"
    return Table(runs, [claim for part in parts for claim in part.claim])


def read_results(path: Path) -> dict[str, Measurement]:
    """Read a file of results. Raises `CommandError`."""
    try:
        return msgspec.convert(read_json(path), Results).runs
    except OSError as error:
        raise UsageError(f"{path}: {error.strerror}") from None
    except (msgspec.DecodeError, TextError) as error:
        why = str(error).removeprefix(f"{path}: ")
        text = f"{path}: not a result file of `raftdeck claims --run` ({why}); name another file"
        raise UsageError(text) from None


def encode_results(runs: Mapping[str, Measurement]) -> bytes:
    """Return the content of a file of results."""
    document = msgspec.json.encode(Results("raftdeck.claim-results/1", dict(runs)))
    return document.replace(b"},{", b"},\n{") + b"\n"  # a line for each row keeps diffs readable


def rows_of(document: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the rows that rules can ask for: those of a bench, a scenario's run, or a lesson's answers."""
    if "runs" in document:
        return [{k: v for k, v in run.items() if k != "report"} for run in document["runs"]]
    if "lessons" in document:
        return [answer for answers in document["lessons"].values() for answer in answers]
    return [*document["rows"], *document["ratios"], {"section": "machine", **document["machine"]}]


def judge(claim: Claim, measurement: Measurement | None, failure: str = "") -> ClaimFinding:
    """Apply the rule of a claim. `failure` tells why there is no measurement."""
    if claim.run and measurement is None:
        reason = failure or "The results have no run for it. Measure it: raftdeck claims --run"
        return ClaimFinding(claim, ClaimVerdict.NOT_MEASURED, "", reason)
    rows = measurement.rows if measurement else []
    try:
        names = values_of(claim.let, rows)
        is_reproduced = _evaluate(claim.reproduced or "False", names)
        is_refuted = _evaluate(claim.refuted or "False", names)
        if is_reproduced and is_refuted:
            raise _MissingError("its numbers meet both rules")
        text = filled(claim.figure, names)
        rule = claim.reproduced if is_reproduced else claim.refuted
        held = _by_round(rule, claim.let, rows) if is_reproduced or is_refuted else []
    except (_MissingError, ArithmeticError, LookupError, TypeError, ValueError) as error:
        reason = f"The run gave no result: {error}. {table().run[claim.run].peers}"
        return ClaimFinding(claim, ClaimVerdict.NOT_MEASURED, "", reason.strip(), measurement)
    verdict = ClaimVerdict.REPRODUCED if is_reproduced else ClaimVerdict.REFUTED
    if not (is_reproduced or is_refuted):
        undecided, beyond = claim.undecided, claim.beyond
    elif claim.run and measurement and measurement.is_quick:
        undecided = Undecided.INCONCLUSIVE
        beyond = f"A quick run gives no verdict. In a full run, this result would mean: {verdict}."
    elif claim.run and measurement and measurement.lacks_disk and not claim.is_emulated:
        undecided = Undecided.HARDWARE
        beyond = "The run's files were in memory, where a sync costs nothing. Give --data a directory on a disk."
    elif not all(held):
        undecided = Undecided.INCONCLUSIVE
        beyond = f'The median meets the rule for "{verdict}", but {held.count(False)} of {len(held)} rounds missed it.'
    else:
        why = f"{BY_MODEL} {claim.why}".strip() if claim.by_model else claim.why
        return ClaimFinding(claim, verdict, text, why, measurement)
    reason = f"{beyond} {claim.why}".strip()
    return ClaimFinding(claim, ClaimVerdict.OUT_OF_REACH, text, reason, measurement, undecided)


def _by_round(rule: str, let: Mapping[str, str], rows: Sequence[Mapping[str, Any]]) -> list[bool]:
    """Apply a rule to the first round of all its metrics, then to the second, and so on.

    A bench stores the rounds of FIELD in FIELD_rounds. A metric with fewer rounds than another repeats them.
    """
    held: list[bool] = []
    count = 1

    def read(row: Mapping[str, Any], field: str) -> Any:
        nonlocal count
        rounds = row.get(f"{field}_rounds") or [row[field]]
        count = max(count, len(rounds))
        return rounds[len(held) % len(rounds)]

    while len(held) < count:
        held.append(bool(_evaluate(rule, _define(let, _vocabulary(rows, read)))))
    return held


def values_of(let: Mapping[str, str], rows: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """Compute named expressions on the rows of a run. The result also has the names that they may use."""
    return _define(let, _vocabulary(rows, lambda row, field: row[field]))


def _define(let: Mapping[str, str], names: dict[str, Any]) -> dict[str, Any]:
    for name, expression in let.items():
        names[name] = _evaluate(expression, names)
    return names


def filled(text: str, values: Mapping[str, Any]) -> str:
    """Replace each name in braces with its value."""
    names = [name for _, name, _, _ in string.Formatter().parse(text) if name]
    return text.format_map({name: _text(values[name]) for name in names})


def findings(
    claims: Iterable[Claim], runs: Mapping[str, Measurement], failures: Mapping[str, str]
) -> list[ClaimFinding]:
    """Judge some claims. `failures` has the reason for each run that failed."""
    oldest = min((runs[name].edition for name in table().run if name in runs), default=EDITION)
    found = [judge(claim, runs.get(claim.run), failures.get(claim.run, "")) for claim in claims]
    return [_excused(x, oldest) if x.verdict is ClaimVerdict.NOT_MEASURED else x for x in found]


def _excused(finding: ClaimFinding, oldest: int) -> ClaimFinding:
    """A figure does not count as missing from results that may be older than its rule."""
    claim, measured = finding.claim, finding.measurement
    is_older = measured.edition < EDITION if measured else oldest < table().run[claim.run].since
    if not is_older:
        return finding
    reason = "These results of an earlier release lack the metric for this rule. Measure it: raftdeck claims --run"
    return ClaimFinding(
        claim, ClaimVerdict.OUT_OF_REACH, "", reason, measured, Undecided.INCONCLUSIVE
    )


class _MissingError(Exception):
    """A rule asks for a figure that the command did not print."""


def _vocabulary(
    rows: Sequence[Mapping[str, Any]], read: Callable[[Mapping[str, Any], str], Any]
) -> dict[str, Any]:
    """Return the names that a rule may use, besides those that Python has built in."""

    def each(field: str, **wanted: object) -> list[Any]:
        values: list[Any] = [row for row in rows if wanted.items() <= row.items()]
        for part in field.split("."):
            values = [read(value, part) for value in values if _is_known(value.get(part))]
        if not values:
            place = ", ".join(f"{name} {value}" for name, value in wanted.items())
            raise _MissingError(f"there is no {field}" + (place and f" for {place}"))
        return values

    def one(field: str, **wanted: object) -> Any:
        values = each(field, **wanted)
        return values[0] if len(values) == 1 else statistics.median(values)

    def positive(count: float) -> float:
        if count <= 0:
            raise _MissingError("it counted nothing")
        return count

    return {
        "each": each,
        "one": one,
        "positive": positive,
        "median": statistics.median,
        "pairwise": pairwise,
        "paper_tables": CLAIMED,
    }


def _is_known(value: object) -> bool:
    if isinstance(value, list):
        return all(math.isfinite(x) for x in value if isinstance(x, float))
    return math.isfinite(value) if isinstance(value, float) else value is not None


def _evaluate(expression: str, names: dict[str, Any]) -> Any:
    return eval(expression, names)  # noqa: S307 - the expressions are our own code


def _text(value: Any) -> str:
    if isinstance(value, list):
        return " / ".join(map(_text, value))
    if isinstance(value, bool):
        return "yes" if value else "no"
    return "0" if value == 0 else figure(value)
