"""The result of a crash test, for a terminal of 80 columns."""

from __future__ import annotations

import textwrap
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from cluster.chaos.evidence import Evidence
from cluster.check.verdict import Finding, Verdict
from cluster.system.text import printable

_INDENT: Final = " " * 8
_WIDTH: Final = 80


def as_text(verdict: Verdict, evidence: Evidence, problems: Sequence[Finding], report: Path) -> str:
    """Return the verdict in one line, the problems, and the notes."""
    assert evidence.crash is not None
    name = f"{evidence.scenario.name}, seed {evidence.seed}"
    lines = [f"{verdict:<7} {name}: {evidence.crash.headline()}"]
    for one in problems:
        lines += _wrapped(f"{one.judge}: {one.verdict}: {one.reason}", "")
        lines += [part for line in one.lines for part in _wrapped(line, "  ")]
    lines += [part for note in evidence.notes for part in _wrapped(note, "")]
    lines += [f"{_INDENT}report: {report}"] if problems else []
    return printable("\n".join(lines), keep="\n")


def _wrapped(text: str, indent: str) -> list[str]:
    """Paths stay whole and beside their label, so that they can be copied."""
    first = _INDENT + indent
    if text.startswith(("repeat: ", "kept: ")):
        return [first + text]
    return textwrap.wrap(
        text, _WIDTH, initial_indent=first, subsequent_indent=_INDENT + "    ",
        break_long_words=False, break_on_hyphens=False,
    )  # fmt: skip
