"""Compares the logs in a frame with a text such as "n1: 1 | 2 4, n2: 1 2". Pure.

Each number is the term of one durable entry, from index 1. A bar follows the last committed entry. Without a
bar, the commit index is not compared.
"""

import re
from dataclasses import dataclass
from typing import Final, override

from cluster.common.exits import UsageError
from cluster.common.names import NUMBERED
from cluster.emulator.status.expectation import Expectation
from cluster.emulator.status.frames import ClusterFrame

ENTRIES_MAX: Final = 100
_LOG = re.compile(r"n([0-9]{1,9}):([0-9 ]*\|?[0-9 ]*)")


def log_text(frame: ClusterFrame, node: int) -> str:
    """Return a node's log of group 0 as text such as "1 1 | 2 (2)", or the reason why it cannot be shown.

    Each number is the term of an entry. The bar follows the last committed entry, and parentheses mark an entry that
    is not durable yet.
    """
    state = next(
        (
            node_frame.group()
            for node_frame in frame.nodes
            if node_frame.node == node and node_frame.fresh
        ),
        None,
    )
    if state is None:
        return "no status"
    # `log` has a pair for each term: the first index with that term, and the term.
    firsts = state.log[::2]
    terms = state.log[1::2]
    # A status lists only the newest terms, so the pairs may not reach back to index 1.
    if state.last > ENTRIES_MAX or (state.last and firsts[:1] != (1,)):
        return f"{state.last:,} entries, too many to compare"
    ends = (*firsts[1:], state.last + 1)
    runs = zip(firsts, ends, terms, strict=False)
    words = [str(term) for first, end, term in runs for _ in range(first, end)]
    words[state.durable :] = [f"({word})" for word in words[state.durable :]]
    words.insert(state.commit, "|")
    return " ".join(words)


@dataclass(frozen=True, slots=True)
class ExpectedLogs(Expectation):
    """The logs that some nodes should have: each node's number, with the terms and the bar as separate words."""

    wanted: tuple[tuple[int, tuple[str, ...]], ...]

    @override
    def __str__(self) -> str:
        logs = (" ".join([f"{NUMBERED(node)}:", *words]) for node, words in self.wanted)
        return f"logs {', '.join(logs)}"

    def differences(self, frame: ClusterFrame) -> list[str]:
        """Return a sentence for each node whose log is not the wanted one. Without a bar, ignore the commit index."""
        found = []
        for node, words in self.wanted:
            log = log_text(frame, node or frame.names.zero)  # a program's n0 has another number
            compares_commit = "|" in words
            if words != tuple(word for word in log.split() if word != "|" or compares_commit):
                found.append(
                    f"{frame.names(node)} has {log}, wanted {' '.join(words) or 'no entry'}"
                )
        return found


def parse_logs(text: str) -> ExpectedLogs:
    """Parse an expectation such as "logs n1: 1 | 2 4, n2: 1 2". Raises `UsageError`."""
    wanted = []
    for clause in text.removeprefix("logs ").split(","):
        found = _LOG.fullmatch(clause.strip())
        if found is None:
            raise UsageError(
                f"logs: {clause.strip()!r}: write a node and the terms of its entries, with a bar after"
                " the last committed one, as in: logs n1: 1 | 2 4, n2: 1 2"
            )
        wanted.append((int(found[1]), tuple(found[2].replace("|", " | ").split())))
    return ExpectedLogs(tuple(wanted))
