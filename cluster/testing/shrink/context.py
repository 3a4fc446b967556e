"""What a bug report tells about the failed run: who led when, and what the nodes logged. The caller redacts it."""

import contextlib
import re
from collections import deque
from itertools import groupby
from pathlib import Path
from typing import Final

from cluster.common.names import NUMBERED
from cluster.common.text.plain import printable
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.judge.blame import WARNED
from cluster.testing.shrink.markdown import code

_DELAY_S: Final = 1.0
_LEADERS_MAX: Final = 30
_LINES_MAX: Final = 15
"""Of the warnings, and of each crashed node."""
_STACK_FRAME: Final = re.compile(r"\s+at ")
_JSON_TEXT: Final = re.compile(r'"(?:level|msg|message|error)": ?"((?:\\.|[^"\\])*)"')


def delayed_faults(evidence: Evidence) -> list[str]:
    """Return when each fault began, if waits have made that much later than its step says."""
    faults = [
        (x.step, evidence.faults[x.fault]) for x in evidence.played if x.fault in evidence.faults
    ]
    began = [(step, evidence.at(fault.began_unix_ms), fault.text) for step, fault in faults]
    if all(at_s < step.at + _DELAY_S for step, at_s, _ in began):
        return []
    return [f"at {at_s:.1f} s: {code(text)}" for _, at_s, text in began]


def leader_lines(evidence: Evidence) -> list[str]:
    """Return the last changes of leadership; none if no node was seen to lead."""
    if not any(sample.leaders for sample in evidence.samples):
        return []
    lines = []
    for claims, samples in groupby(evidence.samples, key=lambda sample: sorted(sample.leaders)):
        names = [
            evidence.names(node) + (f" in term {term}" if term else "") for term, node in claims
        ]
        lines.append(f"from {max(0, next(samples).at_s):.1f} s: {', '.join(names) or 'no leader'}")
    return lines[-_LEADERS_MAX:]


def log_lines(evidence: Evidence, directory: Path, at_s: float | None) -> list[str]:
    """Return the new warnings that are nearest to a failure, and the last lines of each node that crashed."""
    near_s = evidence.seconds if at_s is None else at_s
    warned = [(evidence.at(x.unix_ms), x.text) for x in evidence.events if x.kind == WARNED]
    nearest = sorted(warned, key=lambda one: abs(one[0] - near_s))[:_LINES_MAX]
    lines = [f"at {when_s:.1f} s: {_plain(text)}" for when_s, text in sorted(nearest)]
    for node in sorted({x.node for x in evidence.events if x.kind == "crashed" and x.node}):
        with contextlib.suppress(FileNotFoundError):  # a simulated node has no log
            last = _before_crash(directory / "logs" / f"{NUMBERED(node)}.log")
            lines += [f"{evidence.names(node)}: {_plain(line)}" for line in last]
    return lines


def _before_crash(log: Path) -> list[str]:
    """Return the lines up to the first crash that no signal of a fault has caused, or else the last ones."""
    last: deque[str] = deque(maxlen=_LINES_MAX)
    with log.open(encoding="utf-8", errors="replace") as lines:
        for line in filter(str.strip, lines):
            if not (line.startswith("--- ") or _STACK_FRAME.match(line)):
                last.append(line)
            elif line.startswith("--- ") and "crashed" in line and "SIGKILL" not in line:
                break
    return list(last)


def _plain(line: str) -> str:
    """Redaction removes all quoted text, so take the message out of a line of JSON."""
    before, _, fields = line.partition("{")
    texts = _JSON_TEXT.findall(fields)
    return printable(before + ": ".join(texts).replace('\\"', '"') if texts else line.strip())
