"""Raft's rules, checked on what screens and tools show. Only the drawn text is read."""

import re
from itertools import combinations

from dashboard.presenter.screen import screen_text

_MAP_ROW = re.compile(r"│ \S n\d+ +?([0-9░·•▸┃←][0-9░·•▸┃←]*)")


def number(text):
    return int(text.replace(",", ""))


class Leaders:
    """Each term has one leader, over all screens of a run."""

    def __init__(self):
        self.by_term = {}

    def check(self, text):
        for node, term in re.findall(r"▲ (n\d+) term (\d+)", text):
            assert self.by_term.setdefault(term, node) == node, text


def _is_marked_as_old(row, left):
    """Tell whether the log in a row of the map is dim."""
    cells = [(sign, style) for text, style in row for sign in text][left:]
    name = re.match(r"│ \S n\d+ ", "".join(sign for sign, _ in cells))
    return bool(name) and all(
        style == "dim" for sign, style in cells[name.end() :] if sign not in " │"
    )


def check_log_map(screen, quorum):
    """A column has one committed term. A quorum has it, as far as the logs are drawn as current."""
    text = screen_text(screen)
    lines = text.splitlines()
    top = next(y for y, line in enumerate(lines) if "╭─ Logs" in line)
    left = lines[top].index("╭─ Logs")
    title, body = lines[top][left:], [line[left:] for line in lines[top + 1 :]]
    rows = [found[1] for line in body if (found := _MAP_ROW.match(line))]
    committed = [row.partition("┃")[0] for row in rows if "┃" in row]
    for one, other in combinations(committed, 2):
        pairs = [(a, b) for a, b in zip(one, other, strict=False) if (a + b).isdigit()]
        assert all(a == b for a, b in pairs), f"a committed entry has changed:\n{text}"
    columns = max(map(len, committed), default=0)
    if columns and "shown" not in title:
        having = 0
        for line, row in zip(body, screen[top + 1 :], strict=False):
            found = _MAP_ROW.match(line)
            is_long = bool(found) and len(found[1].replace("┃", "")) >= columns
            having += is_long or _is_marked_as_old(row, left)
        assert having >= quorum, f"committed on a minority:\n{text}"
    return bool(committed)


def check_ring(text):
    """The commit index on a card has its mark in the logs, unless that entry is left out between others."""
    _, _, ruler, *lines = text.splitlines()
    told = [number(x) for x in re.findall(r"[│╎║] +commit ([\d,]+) ", text)]
    labels = [(x.start(), number(x[0])) for x in re.finditer(r"(?<= )\d[\d,]*(?= |$)", ruler[56:])]
    marks = [x.start() for line in lines for x in re.finditer(r"(?<=[┐┘│])┃", line[56:])]
    drawn = [max((index for at, index in labels if at < mark), default=0) for mark in marks]
    indexes = [index for _, index in labels]
    for commit in told if indexes and "logs shown" not in text else ():
        if commit in indexes or commit > max(indexes):
            assert commit in drawn, f"two moments:\n{text}"
    return bool(told and drawn)


class SideBySide:
    """The rows of `wal dump all` and `wal tail all`, over a run."""

    def __init__(self):
        self.committed = {}

    def check(self, rows):
        for row in (row for row in rows if row["fate"] == "committed"):
            having = [x for x in row["nodes"].values() if x in ("stored", "snapshot")]
            assert 2 * len(having) > len(row["nodes"]), f"committed on a minority: {row}"
            entry = row["term"], row["text"]
            assert self.committed.setdefault(row["index"], entry) == entry, f"it has changed: {row}"


class Entries:
    """The entries that the WAL page calls committed, over all nodes and times of a run."""

    def __init__(self):
        self.committed = {}

    def check(self, text):
        for term, index, words in re.findall(r" (\d+) +(\d+) +\S+ committed +(put \S+)", text):
            entry = term, words
            assert self.committed.setdefault(index, entry) == entry, f"it has changed:\n{text}"
        assert "DAMAGED" not in text
        assert not ("all durable" in text and "NOT DURABLE" in text), text
