"""Finds the sections of the manual that have some words."""

import re
import textwrap
from collections.abc import Iterator, Mapping, Sequence
from math import log
from pathlib import Path
from typing import Final, NamedTuple

_HEADING_WEIGHT: Final = 3
_FOLDER_WEIGHTS: Final = {"how-to": 1.3, "contributing": 0.3, "CHANGELOG": 0.3}


class Hit(NamedTuple):
    """A page's best section, and the sentence of it that has most of the words."""

    score: float
    page: str
    heading: str
    line: str


def search(words: Sequence[str], pages: Mapping[str, Path]) -> list[Hit]:
    """Return the pages with a section that has every word, or its plural or another ending. The best come first."""
    wanted = [_pattern(word) for word in words]
    phrase = _pattern(" ".join(words))
    hits = []
    for page, path in pages.items():
        found = []
        if words and path.suffix == ".md":
            for heading, lines in _sections(path):
                title, text = f"{page} {heading}", " ".join([heading, *lines])
                if all(word.search(text) for word in wanted):
                    score = sum(
                        log(1 + len(x.findall(text))) + _HEADING_WEIGHT * bool(x.search(title))
                        for x in (*wanted, phrase)
                    )
                    sentences = re.split(r"(?<=[.:]) | *\| *|```\w*", " ".join(lines))
                    line = max(sentences, key=lambda x: sum(bool(w.search(x)) for w in wanted))
                    weight = _FOLDER_WEIGHTS.get(page.partition("/")[0], 1)
                    found.append(Hit(score * weight, page, heading, line))
        hits += sorted(found)[-1:]
    return sorted(hits, reverse=True)


def _pattern(word: str) -> re.Pattern[str]:
    """Short words must match as a whole, so that "go" does not find "goal"."""
    return re.compile(
        rf"(?<!\w){re.escape(word)}{(r's?(?!\w)' if len(word) < 4 else '')}", re.IGNORECASE
    )


def _sections(path: Path) -> Iterator[tuple[str, list[str]]]:
    heading, lines, in_code = "", list[str](), False
    for line in path.read_text("utf-8").splitlines():
        in_code ^= line.startswith("```")
        if line.startswith("#") and not in_code:
            yield heading, lines
            heading, lines = line.lstrip("# "), []
        elif line.strip():
            lines.append(re.sub(r"\[([^]]*)\]\([^)]*\)", r"\1", line).strip())
    yield heading, lines


def lines_of(hit: Hit, width: int) -> str:
    """Return two lines for a list of hits."""
    return f"{hit.page}: {hit.heading}\n    {textwrap.shorten(hit.line, max(20, width - 4), placeholder=' …')}"
