"""Compares the logs in a frame with a text such as "n1: 1 | 2 4, n2: 1 2". Pure.

Each number is the term of one durable entry, from index 1. A bar follows the last committed entry. Without a
bar, the commit index is not compared.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from cluster.common.exits import UsageError
from cluster.emulator.status.frames import ClusterFrame

ENTRIES_MAX: Final = 100
_LOG = re.compile(r"n([0-9]{1,9}):([0-9 ]*\|?[0-9 ]*)")


def log_text(frame: ClusterFrame, node: int) -> str:
    """Return a node's log of group 0 in this notation, or else why it cannot be shown."""
    state = next((part.group() for part in frame.nodes if part.node == node and part.fresh), None)
    if state is None:
        return "no status"
    firsts, terms = state.log[::2], state.log[1::2]
    if state.last > ENTRIES_MAX or (state.last and firsts[:1] != (1,)):
        return f"{state.last:,} entries, too many to compare"
    ends = (*firsts[1:], state.last + 1)
    runs = zip(firsts, ends, terms, strict=False)
    words = [str(term) for first, end, term in runs for _ in range(first, end)]
    words[state.durable :] = [f"({word})" for word in words[state.durable :]]
    words.insert(state.commit, "|")
    return " ".join(words)


def parse_logs(text: str) -> Callable[[ClusterFrame], list[str]]:
    """Return a function that names the logs of a frame that differ from the text. Raises `UsageError`."""
    wanted: list[tuple[int, list[str]]] = []
    for part in text.removeprefix("logs ").split(","):
        found = _LOG.fullmatch(part.strip())
        if found is None:
            raise UsageError(
                f"logs: {part.strip()!r}: write a node and the terms of its entries, with a bar after"
                " the last committed one, as in: logs n1: 1 | 2 4, n2: 1 2"
            )
        wanted.append((int(found[1]), found[2].replace("|", " | ").split()))

    def differences(frame: ClusterFrame) -> list[str]:
        logs = [(node, words, log_text(frame, node or frame.names.zero)) for node, words in wanted]
        return [
            f"{frame.names(node)} has {log}, wanted {' '.join(words) or 'no entry'}"
            for node, words, log in logs
            if words != [word for word in log.split() if word != "|" or "|" in words]
        ]

    return differences
