"""The full-text search of `raftdeck docs`: finds and ranks the sections of the manual that contain given words."""

import re
import textwrap
from collections.abc import Iterator, Mapping, Sequence
from math import log
from pathlib import Path
from typing import Final, NamedTuple

_HEADING_WEIGHT: Final = 3
_FOLDER_WEIGHTS: Final = {"how-to": 1.3, "contributing": 0.3, "CHANGELOG": 0.3}
_PREFIX_LENGTH_MIN: Final = 4
"""From this length on, a word also matches longer words that begin with it."""
_SENTENCE_BREAK: Final = r"(?<=[.:]) | *\| *|```\w*"
"""The end of a sentence, the border of a table cell, or a code fence."""
_LINK: Final = r"\[(?P<label>[^]]*)\]\([^)]*\)"


class Hit(NamedTuple):
    """A page's best section, and the sentence of it that has most of the words."""

    score: float
    page: str
    heading: str
    line: str


def search(words: Sequence[str], pages: Mapping[str, Path]) -> list[Hit]:
    """Return a hit for each page with a section that contains all `words`, best first. `pages` is by name.

    A word also matches its plural, and a long word matches any word that begins with it.
    """
    if not words:
        return []
    patterns = [_pattern(word) for word in words]
    phrase = _pattern(" ".join(words))
    hits = []
    for page, path in pages.items():
        if path.suffix == ".md":
            section_hits = _section_hits(page, path, patterns, phrase)
            if section_hits:
                hits.append(max(section_hits))  # hits compare by their score first
    return sorted(hits, reverse=True)


def _section_hits(
    page: str, path: Path, patterns: Sequence[re.Pattern[str]], phrase: re.Pattern[str]
) -> list[Hit]:
    """Return a hit for each section of a page that matches all `patterns`, of which each finds one search word.

    `phrase` finds all the words in a row, which raises the score. The page's folder weights it.
    """
    folder = page.partition("/")[0]
    folder_weight = _FOLDER_WEIGHTS.get(folder, 1)
    hits = []
    for heading, lines in _sections(path):
        text = " ".join([heading, *lines])
        if all(pattern.search(text) for pattern in patterns):
            title = f"{page} {heading}"
            score = sum(_score(pattern, title, text) for pattern in (*patterns, phrase))
            hits.append(Hit(score * folder_weight, page, heading, _best_sentence(lines, patterns)))
    return hits


def _score(pattern: re.Pattern[str], title: str, text: str) -> float:
    """Score a section for one search term. Each repetition adds less, and a match in the title adds a bonus."""
    title_bonus = _HEADING_WEIGHT if pattern.search(title) else 0
    return log(1 + len(pattern.findall(text))) + title_bonus


def _best_sentence(lines: Sequence[str], patterns: Sequence[re.Pattern[str]]) -> str:
    """Return the sentence of a section that matches most of the `patterns`."""

    def match_count(sentence: str) -> int:
        return sum(1 for pattern in patterns if pattern.search(sentence))

    return max(re.split(_SENTENCE_BREAK, " ".join(lines)), key=match_count)


def _pattern(word: str) -> re.Pattern[str]:
    """Return the regular expression that finds a search term at the start of a word.

    A short term must be the whole word or its plural, so that "go" does not find "goal".
    """
    word_start = r"(?<!\w)"
    word_end = r"s?(?!\w)" if len(word) < _PREFIX_LENGTH_MIN else ""
    return re.compile(word_start + re.escape(word) + word_end, re.IGNORECASE)


def _sections(path: Path) -> Iterator[tuple[str, list[str]]]:
    """Yield the heading and the non-blank lines of each section of a Markdown file. A link becomes its label."""
    heading = ""
    lines: list[str] = []
    in_code = False
    for line in path.read_text("utf-8").splitlines():
        if line.startswith("```"):
            in_code = not in_code
        if line.startswith("#") and not in_code:
            yield heading, lines
            heading = line.lstrip("# ")
            lines = []
        elif line.strip():
            lines.append(re.sub(_LINK, r"\g<label>", line).strip())
    yield heading, lines


def lines_of(hit: Hit, width: int) -> str:
    """Format a hit as two lines: the page with its heading, and an excerpt that fits into `width` columns."""
    # The 4 is the indentation. Even a very narrow terminal gets 20 characters.
    excerpt = textwrap.shorten(hit.line, max(20, width - 4), placeholder=" …")
    return f"{hit.page}: {hit.heading}\n    {excerpt}"
