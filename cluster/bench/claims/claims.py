"""The table of claims: what the source documents say, and the verdicts that follow from measurements.

claims.toml has the claims, the commands that measure them, and a rule for each. claims.json has what these
commands printed in one run. No file stores a verdict: `judge` computes it from the two.
"""

from __future__ import annotations

import functools
import statistics
from collections.abc import Iterable, Mapping, Sequence
from enum import StrEnum
from itertools import pairwise
from pathlib import Path
from typing import Any, Final, Literal

import msgspec

from cluster.bench.engines.tables import CLAIMED
from cluster.bench.page import figure
from cluster.system.exits import UsageError
from cluster.system.text import TextError, read_json

SHIPPED: Final = Path(__file__).with_suffix(".json")
"""The results that come with raftdeck."""


class Verdict(StrEnum):
    """The three verdicts, and the word for a row that has none."""

    REPRODUCED = "reproduced"
    REFUTED = "refuted"
    OUT_OF_REACH = "out of reach here"
    NOT_MEASURED = "not measured"


class Run(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A command that serves some claims. The head of claims.toml explains the fields."""

    command: str
    quick: str = ""
    optional: str = ""
    peers: str = ""


class Claim(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One row. The head of claims.toml explains the fields."""

    name: str
    source: str
    place: str
    sentence: str
    run: str = ""
    let: dict[str, str] = {}
    figure: str = ""
    reproduced: str = ""
    refuted: str = ""
    beyond: str = "The figure lies between the two rules, so this run decides nothing."
    why: str = ""


class Table(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The content of claims.toml."""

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


class Results(msgspec.Struct, frozen=True):
    """A file of results. `runs` has the names of claims.toml and of scripts/performance.toml."""

    schema: Literal["raftdeck.claim-results/1"]
    runs: dict[str, Measurement]


class Finding(msgspec.Struct, frozen=True):
    """The verdict on a claim. `measurement` is None if no run is behind it."""

    claim: Claim
    verdict: Verdict
    figure: str
    reason: str
    measurement: Measurement | None = None


@functools.cache
def table() -> Table:
    """Return claims.toml."""
    return msgspec.toml.decode(Path(__file__).with_suffix(".toml").read_bytes(), type=Table)


def read_results(path: Path) -> dict[str, Measurement]:
    """Read a file of results. Raises `CommandError`."""
    try:
        return msgspec.convert(read_json(path), Results).runs
    except OSError as error:
        raise UsageError(f"{path}: {error.strerror}") from None
    except (msgspec.DecodeError, TextError) as error:
        why = str(error).removeprefix(f"{path}: ")
        text = f"{path}: this is no file of `raftdeck claims --run` ({why}); name another file"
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


def judge(claim: Claim, measurement: Measurement | None, failure: str = "") -> Finding:
    """Apply the rule of a claim. `failure` tells why there is no measurement."""
    if claim.run and measurement is None:
        reason = failure or "The results have no run for it. Measure it: raftdeck claims --run"
        return Finding(claim, Verdict.NOT_MEASURED, "", reason)
    names = _vocabulary(measurement.rows if measurement else ())
    try:
        for name, expression in claim.let.items():
            names[name] = _evaluate(expression, names)
        is_reproduced = _evaluate(claim.reproduced or "False", names)
        is_refuted = _evaluate(claim.refuted or "False", names)
    except (_MissingError, ZeroDivisionError, TypeError) as error:
        reason = f"The run gave no figure: {error}. {table().run[claim.run].peers}"
        return Finding(claim, Verdict.NOT_MEASURED, "", reason.strip(), measurement)
    assert not (is_reproduced and is_refuted), f"both rules of {claim.name} hold"
    text = claim.figure.format_map({name: _text(names[name]) for name in claim.let})
    if is_reproduced or is_refuted:
        verdict = Verdict.REPRODUCED if is_reproduced else Verdict.REFUTED
        return Finding(claim, verdict, text, claim.why, measurement)
    reason = f"{claim.beyond} {claim.why}".strip()
    return Finding(claim, Verdict.OUT_OF_REACH, text, reason, measurement)


def findings(
    claims: Iterable[Claim], runs: Mapping[str, Measurement], failures: Mapping[str, str]
) -> list[Finding]:
    """Judge some claims. `failures` has the reason for each run that failed."""
    return [judge(claim, runs.get(claim.run), failures.get(claim.run, "")) for claim in claims]


class _MissingError(Exception):
    """A rule asks for a figure that the command did not print."""


def _vocabulary(rows: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """Return the names that a rule may use, besides those that Python has built in."""

    def each(field: str, **wanted: object) -> list[Any]:
        values: list[Any] = [row for row in rows if wanted.items() <= row.items()]
        for part in field.split("."):
            values = [value[part] for value in values if value.get(part) is not None]
        if not values:
            place = ", ".join(f"{name} {value}" for name, value in wanted.items())
            raise _MissingError(f"there is no {field}" + (place and f" for {place}"))
        return values

    def one(field: str, **wanted: object) -> Any:
        values = each(field, **wanted)
        return values[0] if len(values) == 1 else statistics.median(values)

    return {
        "each": each,
        "one": one,
        "median": statistics.median,
        "pairwise": pairwise,
        "paper_tables": CLAIMED,
    }


def _evaluate(expression: str, names: dict[str, Any]) -> Any:
    return eval(expression, names)  # noqa: S307 - only claims.toml has expressions, and it is our code


def _text(value: Any) -> str:
    if isinstance(value, list):
        return " / ".join(map(_text, value))
    if isinstance(value, bool):
        return "yes" if value else "no"
    return "0" if value == 0 else figure(value)
