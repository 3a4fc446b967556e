"""`bench check`: how long the checkers need for 100,000 operations on 100 keys.

All methods read the same file and judge it, by turns (A B C A B C …). The time includes reading. The history
comes from `cluster.testing.check.sample`, so it is linearizable. 1 % of its operations have an unknown outcome.
"""

import io
import os
import statistics
import time
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final, override

from cluster.bench.harness import Bench, Results, Row, Say, by_turns, timed
from cluster.bench.page import Section
from cluster.bench.report import BenchReport, Ratio, limit, required
from cluster.common.exits import UnfitEnvironmentError, UsageError
from cluster.common.text.plain import printable, read_text
from cluster.testing.check.budget import Budget
from cluster.testing.check.finding import Verdict
from cluster.testing.check.formats.detect import read_history
from cluster.testing.check.formats.exports import export_history
from cluster.testing.check.history import HistoryError
from cluster.testing.check.judge import Rules, judge
from cluster.testing.check.linearizable.methods import Method
from cluster.testing.check.sample import SampleSpec, sample_history

_LIMITS_S: Final = {"witness": 10.0, "wgl": 60.0}
_LABELLED_LIMIT_S: Final = 10.0
_WORDS: Final = {"linearizable": Verdict.PASS, "not-linearizable": Verdict.FAIL}


@dataclass(frozen=True, slots=True)
class CheckBench(Bench):
    """What to measure."""

    name = "check"
    directory = Path()
    operations: int = 100_000
    keys: int = 100
    processes: int = 20
    rounds: int = 5
    labelled: Path | None = None
    """A directory with VERDICTS.tsv: a file name and its verdict per line."""

    @override
    def measure(self, say: Say) -> Results:
        """Judge one history by each method, and then the labelled ones."""
        spec = SampleSpec(self.operations, self.keys, self.processes, "unique", crash_percent=1.0)
        stream = io.StringIO()
        export_history(sample_history(spec), "jsonl", stream, "register")
        content, ways = stream.getvalue().encode(), (Method.WITNESS, Method.ZONES, Method.SEARCH)
        taken = by_turns({x.value: partial(_measure, content, x) for x in ways}, self.rounds, say)
        seconds = {"read": statistics.median(read for own in taken.values() for read, _ in own)}
        seconds |= {name: statistics.median(map(sum, own)) for name, own in taken.items()}
        rows: list[Row] = [
            {
                "what": f"{name}, {self.operations:,} operations, {self.keys} keys",
                "seconds": round(middle, 3),
                "per_s": round(self.operations / middle),
                "load": round(os.getloadavg()[0], 2),
            }
            for name, middle in seconds.items()
        ]
        ratios = [limit(f"{name}_seconds", seconds[name], most) for name, most in _LIMITS_S.items()]
        if self.labelled is None:
            return Results(rows, ratios)
        try:
            row, more = _labelled(self.labelled)
        except HistoryError as error:
            raise UsageError(printable(f"{self.labelled}: {error}")) from None
        except OSError as error:
            raise UnfitEnvironmentError(f"{error.filename}: {error.strerror}") from None
        return Results([*rows, row], ratios + more)


def _measure(content: bytes, way: Method) -> tuple[float, float]:
    """Return the seconds to read a history and to judge it. It must pass."""
    read_s, history = timed(read_history, content)
    judge_s, judgement = timed(judge, history, "register", Rules(Budget(600, 1 << 14), way))
    assert judgement.verdict is Verdict.PASS, judgement.findings[0]
    return read_s, judge_s


def _labelled(directory: Path) -> tuple[dict[str, Any], list[Ratio]]:
    """Judge every history of a directory whose verdict is known."""
    longest, wrong, count = 0.0, [], 0
    for number, line in enumerate(read_text(directory / "VERDICTS.tsv").splitlines(), 1):
        fields = line.split()
        if not fields:
            continue
        if len(fields) != 2 or fields[1] not in _WORDS:
            raise HistoryError(number, f"VERDICTS.tsv: {line!r}; expected FILE and VERDICT")
        name, word = fields
        model = "kv-append" if name.startswith("kv") else "cas"
        began = time.perf_counter()
        history = read_history((directory / name).read_bytes())
        judgement = judge(history, model, Rules(Budget(60)))
        longest = max(longest, time.perf_counter() - began)
        count += 1
        if judgement.verdict is not _WORDS[word]:
            wrong.append(name)
    row: dict[str, Any] = {
        "what": f"{count} labelled histories, the longest",
        "seconds": round(longest, 3),
        "disagree": wrong,
        "load": round(os.getloadavg()[0], 2),
    }
    return row, [
        limit("labelled_longest_seconds", longest, _LABELLED_LIMIT_S),
        required(limit("labelled_disagreements", float(len(wrong)), 0.0)),
    ]


def sections(report: BenchReport) -> list[Section]:
    """Return the results for people."""
    rows = [(row["what"], row["seconds"], row.get("per_s"), row["load"]) for row in report.rows]
    return [Section("Time to check a history", (), ("CASE", "SECONDS", "PER S", "LOAD"), rows)]
