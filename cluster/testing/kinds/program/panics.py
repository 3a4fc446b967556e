"""Finds, in a program's stderr, an error that ends only one thread or task. The node then runs on, often in silence."""

import re
from typing import Final

from cluster.common.text.plain import printable

_REPORT: Final = re.compile(
    r"(thread '[^\n]{0,100}')(?: \(\d+\))?( panicked at .*)((?:\n(?!note: |stack backtrace:).+)?)"  # Rust
    r'|(Exception in thread ".*(?:\n\s+at .*)?)'  # Java
    r"|((?:Exception in thread |Exception in callback |Task exception was never retrieved).*)"  # Python
    r"(?:\n.*){0,3}?\nTraceback .*(?:\n .*)*(\n  File .*)(?:\n .*)*(\n.+)"
)
"""The groups are the place and the reason. The id of a thread is left out, because it differs in each life."""
_LINE_MAX: Final = 300


def panic_in(stderr: str) -> str:
    """Return the first such error as the end of a sentence about its node; empty if there is none."""
    is_likely = "panicked" in stderr or "xception" in stderr  # much faster than the pattern
    if not (is_likely and (found := _REPORT.search(stderr))):
        return ""
    lines = "".join(found.groups("")).splitlines()
    quoted = "".join(f"\n  {printable(line.strip()[:_LINE_MAX])}" for line in lines)
    return f"reports an error of a thread or task on stderr:{quoted}"
