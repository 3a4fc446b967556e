"""The README, followed word for word: each command in its order, and what it says you will see.

A line of output in the README matches if it is the same text: digits stand for any digits, as figures
differ from run to run, and marks for any marks, as any node may lead. `…` within a line stands for any
text, and a line `…` for any lines.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.process.terminal import ESCAPES, Terminal

ROOT = Path(__file__).resolve().parents[2]
PROMPT = "what next?"
MARKS = r"[\^oxr](?: [\^oxr]){4}"
"""One per node of a cluster of five."""
FILES = re.compile(r"load\.jsonl|deck\.backup|reports")
"""What the commands write. Here it belongs into the test's own directory."""
LONG = {"scripts/demo", "scripts/test"}
"""Run by the build machine itself and by `test_demo`; here they only have to exist."""


def steps() -> Iterator[tuple[str, list[str]]]:
    """Yield each command of the README with the lines that it says will follow."""
    text = (ROOT / "README.md").read_text(encoding="utf-8")
    for block in re.findall(r"^```console\n(.*?)^```", text, re.M | re.S):
        for part in re.split(r"^\$ ", block, flags=re.M)[1:]:
            command, *output = part.splitlines()
            yield command, output


def pattern_of(lines: list[str]) -> str:
    """Return the expression that the whole output has to match."""
    return "".join("(?:[^\n]*\n)*" if line == "…" else _pattern_of_line(line) for line in lines)


def _pattern_of_line(line: str) -> str:
    any_of = {"…": "[^\n]*", " ": " +", "0": r"[\d,.]*\d", "^ o": MARKS}
    parts = re.findall(rf"…|{MARKS}| +|[\d,.]*\d|.", line)
    return (
        "".join(
            any_of.get(re.sub(rf"{MARKS}|[\d,.]*\d| +", _kind, part)) or re.escape(part)
            for part in parts
        )
        + "\n"
    )


def _kind(found: re.Match[str]) -> str:
    return " " if found[0].isspace() else "^ o" if " " in found[0] else "0"


class Person:
    """Somebody at a terminal, who types one command after the other into the same shell."""

    def __init__(self, home: Path) -> None:
        shell = ["bash", "--noprofile", "--norc", "-i"]
        self.terminal = Terminal(
            shell, size=(160, 48), PS1=PROMPT, HOME=str(home), VIRTUAL_ENV_DISABLE_PROMPT="1"
        )
        self.answer()

    def answer(self) -> str:
        """Wait for the prompt; return what came before it."""
        end = PROMPT.encode()
        self.terminal.await_that(lambda: self.terminal.raw.endswith(end), "the prompt", 120)
        text = ESCAPES.sub(b"", self.terminal.raw.removesuffix(end)).decode()
        self.terminal.raw = b""
        return re.sub(r"[^\n]*\r(?!\n)", "", text.replace("\r\n", "\n"))  # a line that was replaced

    def types(self, command: str) -> str:
        """Run a command to its end; return what it printed."""
        self.terminal.press(command + "\n")
        if command.endswith(" dash"):
            self.terminal.await_text("LIVE")
            self.terminal.press("q")
        return self.answer().partition("\n")[2]


@pytest.fixture
def person(home: Path) -> Iterator[Person]:
    one = Person(home)
    yield one
    one.types("raftdeck down")
    one.terminal.press("exit\n")
    one.terminal.close()


def test_every_command_does_what_the_readme_says(person: Person, home: Path) -> None:
    person.types(f"cd {ROOT}")
    told = 0
    for command, lines in steps():
        if command in LONG:
            assert os.access(ROOT / command, os.X_OK)
            continue
        place = rf"{home}/\g<0>"
        printed = person.types(FILES.sub(place, command))
        wanted = pattern_of([FILES.sub(place, line) for line in lines])
        assert re.fullmatch(wanted, printed) or not lines, (
            f"$ {command}\n{printed}\nis not\n{wanted}"
        )
        assert person.types("echo $?") == "0\n", command
        told += 1
    assert told > 10


def test_a_wrong_output_is_noticed() -> None:
    wanted = pattern_of(["kill: n5 killed", "…", "  +1.5 x … y"])
    assert re.fullmatch(wanted, "kill: n3 killed\nmore\n +22.75 x and y\n")
    assert not re.fullmatch(wanted, "kill: n3 paused\n +22.75 x and y\n")
    assert not re.fullmatch(wanted, "kill: n3 killed\n")


def test_any_node_may_lead() -> None:
    wanted = pattern_of(["killed o o o o x  not o"])
    assert re.fullmatch(wanted, "killed x ^ o o o  not o\n")
    assert not re.fullmatch(wanted, "killed x ^ o o o  not x\n")


def test_the_python_example_works_twice(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    text = (ROOT / "README.md").read_text(encoding="utf-8")
    (example,) = re.findall(r"^```python\n(.*?)^```", text, re.M | re.S)
    monkeypatch.chdir(home)
    for _ in range(2):
        exec(compile(example, "README.md", "exec"), {"__name__": "__main__"})
    assert "cluster" in sys.modules
