"""The result of a crash test, for a terminal of 80 columns."""

from collections.abc import Sequence
from typing import Final

from cluster.common.text import widths
from cluster.common.text.plain import printable
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.check.finding import Finding, Verdict

_INDENT: Final = " " * 8
_WIDTH: Final = 80


def as_text(
    verdict: Verdict, evidence: Evidence, problems: Sequence[Finding], ending: Sequence[str]
) -> str:
    """Return the verdict in one line, the problems, the notes, and the lines of `ending` unbroken."""
    assert evidence.crash is not None
    name = f"{evidence.scenario.name}, seed {evidence.seed}"
    lines = [f"{verdict:<7} {name}: {evidence.crash.headline()}"]
    if len(lines[0]) > _WIDTH:
        lines = lines[0].replace("; ", f";\n{_INDENT}").splitlines()
    for one in problems:
        label = one.judge if one.verdict is Verdict.FAIL else f"no verdict on {one.judge}"
        lines += _wrapped(f"{label}: {one.reason}", "")
        # The way to the kept state stays in one line, so that it can be copied.
        kept = one.lines[-1:] if one.directory else ()
        for line in one.lines:
            lines += [f"{_INDENT}  {line}"] if line in kept else _wrapped(line, "  ")
    lines += [part for note in evidence.notes for part in _wrapped(note, "")]
    lines += [_INDENT + line for line in ending]
    return printable("\n".join(lines), keep="\n")


def _wrapped(text: str, indent: str) -> list[str]:
    return widths.wrap(_INDENT + indent + text, _WIDTH, _INDENT + "    ", break_long_words=False)
