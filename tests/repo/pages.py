"""Reads the steps of the README and of the pages in docs/.

    On the page                                   The test
    an indented block of commands, an `sh` block  runs each line and expects exit code 0
    a `console` block                             runs each line after `$`, and compares any output shown
    a `python` block                              runs it, with pytest if it contains a test
    a block after a file name and a colon         saves it as that file, or applies it if it is a `diff`
    a command that opens the dashboard            waits for the screen and presses `q`
    a comment that ends in `exit code 6`          expects that exit code
    a comment with `Ctrl-C`                       interrupts the command after its first line of output
    the comment `not tested: REASON`              skips it; use this if no small example is possible

test_docs.py parses the skipped commands too. In sentences and tables, it checks that verbs and options exist.

In expected output, a number matches any number, `…` matches any text within a line, and a line with only `…`
matches any lines. A benchmark may miss its goals on a slow machine, and may exit with 3 if it prints that a
figure was not measured. `git clone`, `scripts/demo` and `scripts/test` are skipped, because CI runs them itself.
"""

import re
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from tests.support.paths import ROOT

PAGES = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
BLOCK = re.compile(
    r"(?:`(?P<file>[\w./-]+)`:\n\n)?^```(?P<language>\w*)\n(?P<fenced>(?s:.*?))^```"
    r"|(?<=\n\n)(?P<indented>(?:    .*\n)+)",
    re.M,
)
PROGRAM = re.compile(
    r"(\w+=\S+ )*(raftdeck |scripts/|(source )?\.venv/|(python|pytest|pipx?|export|curl|sqlite3) )"
)
"""An indented block has commands if one of its lines begins like this. Otherwise it is a table or a drawing."""
ALWAYS_RUN = re.compile(r"git clone .*|scripts/demo|scripts/test")
"""The build machine runs these itself."""


@dataclass(frozen=True)
class Command:
    """A line for the shell, and the lines that the page says will follow."""

    line: str
    output: tuple[str, ...] = ()

    @property
    def comment(self) -> str:
        return self.line.partition(" # ")[2]

    @property
    def bare(self) -> str:
        return self.line.partition(" # ")[0].strip()

    @property
    def is_run(self) -> bool:
        return not (re.search(r"not tested: \S", self.comment) or ALWAYS_RUN.fullmatch(self.bare))

    @property
    def exit_code(self) -> int:
        found = re.search(r"exit code (\d+)$", self.comment)
        return int(found[1]) if found else 0


@dataclass(frozen=True)
class Block:
    """Text that the reader saves as `file`, applies to it (a diff), or runs (Python without a file)."""

    language: str
    text: str
    file: str | None


def name_of(page: Path) -> str:
    return str(page.relative_to(ROOT))


def steps_of(text: str) -> Iterator[Command | Block]:
    """Yield what a reader of the page does, in order."""
    for found in BLOCK.finditer(text):
        language, body = (
            found["language"],
            found["fenced"] or textwrap.dedent(found["indented"] or ""),
        )
        lines = body.replace("\\\n", "").splitlines()
        if language == "console":
            for part in re.split(r"^\$ ", "\n".join(lines), flags=re.M)[1:]:
                line, *output = part.splitlines()
                yield Command(line, tuple(output))
        elif language in ("sh", "bash") or (not language and any(map(PROGRAM.match, lines))):
            yield from (Command(line) for line in lines if line and not line.startswith("#"))
        elif language == "python" and not (found["file"] or "").endswith(".py"):
            yield Block(language, body, None)  # the sentence may end with the name of a class
        elif found["file"]:
            yield Block(language, body, found["file"])


def section_of(text: str, title: str) -> str:
    """Return the section of a page that has this heading of the second level."""
    start = text.index(f"\n## {title}\n")
    end = text.find("\n## ", start + 1)
    return text[start : end if end >= 0 else None]


def commands_of(page: Path) -> list[Command]:
    return [
        step for step in steps_of(page.read_text(encoding="utf-8")) if isinstance(step, Command)
    ]
