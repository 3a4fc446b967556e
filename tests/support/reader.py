"""A reader who follows a page of the manual in a copy of the checkout."""

import os
import re
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from cluster.common.exits import Exit
from cluster.common.files.paths import list_runs
from cluster.emulator.local import end_cluster_of
from tests.repo.pages import Block, Command, steps_of
from tests.support.paths import ROOT
from tests.support.terminal import ALTERNATE_ON, ESCAPES, Terminal
from tests.support.tools import need

PROMPT = "what next?"
ASKS = " and its cluster?"
COMMAND_S_MAX = 900
MARKS = r"[\^oxrv,?s](?: [\^oxrv,?s]){4}"
OTHER_PROGRAMS = re.compile(
    r"(?:^|\| )(kcat|memcached|nats-server|etcdctl|sqlite3|curl|promtool|openssl|kube[\w-]+) "
)
COPIED = ("cluster", "node", "wal", "dashboard", "scripts", "tests", "docs", ".github")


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


def exit_code_of(command: Command, printed: str) -> int:
    """The page states the code. A machine may lack what a bench needs for one of its figures."""
    if command.line.startswith("raftdeck bench ") and re.search(": not measured$", printed, re.M):
        return Exit.UNKNOWN
    return command.exit_code


def patched(text: str, diff: Block) -> str:
    lines = diff.text.splitlines(keepends=True)
    old, new = ("".join(n[1:] or "\n" for n in lines if n[0] != sign) for sign in "+-")
    assert text.count(old) == 1, f"{diff.file} does not have this once:\n{old}"
    return text.replace(old, new)


class Person:
    """Somebody at a terminal, who types one command after the other into the same shell."""

    def __init__(self, home: Path) -> None:
        self.checkout = home / "checkout"
        self.checkout.mkdir()
        (self.checkout / ".venv").symlink_to(sys.prefix)
        for name in COPIED:
            shutil.copytree(ROOT / name, self.checkout / name)
        for name in ("README.md", "CHANGELOG.md", "LICENSE", "pyproject.toml"):
            shutil.copy(ROOT / name, self.checkout)
        self.terminal = Terminal(
            ["bash", "--noprofile", "--norc", "-o", "pipefail", "-i"], size=(160, 48), PS1=PROMPT,
            HOME=str(home), XDG_CONFIG_HOME="", VIRTUAL_ENV_DISABLE_PROMPT="1",
            PATH=f"{sys.prefix}/bin{os.pathsep}{os.environ['PATH']}", PYTHONPATH=str(self.checkout),
        )  # fmt: skip
        self.answer()
        self.types(f"cd {self.checkout}")

    def answer(self) -> str:
        """Wait for the prompt, and leave a dashboard on the way; return what came before it."""
        terminal, end = self.terminal, PROMPT.encode()

        def has_painted() -> bool:
            return len(ESCAPES.sub(b"", terminal.raw.partition(ALTERNATE_ON)[2])) > 2_000

        terminal.await_that(
            lambda: terminal.raw.endswith(end) or has_painted(), "the prompt", COMMAND_S_MAX
        )
        if not terminal.raw.endswith(end):
            terminal.press("q")
            terminal.await_that(
                lambda: terminal.raw.endswith(end) or ASKS in terminal.text, "the end"
            )
            terminal.press("" if terminal.raw.endswith(end) else "y")
            terminal.await_that(lambda: terminal.raw.endswith(end), "the prompt", COMMAND_S_MAX)
        text = ESCAPES.sub(b"", terminal.raw.removesuffix(end)).decode(errors="replace")
        terminal.raw = b""
        return re.sub(r"[^\n]*\r(?!\n)", "", text.replace("\r\n", "\n"))  # a line that was replaced

    def types(self, line: str) -> str:
        """Run a command to its end; return what it printed."""
        self.terminal.press(line + "\n")
        if "Ctrl-C" in Command(line).comment:
            self.terminal.await_that(lambda: self.terminal.raw.count(b"\n") > 1, "a first line")
            self.terminal.press("\x03")
        return self.answer().partition("\n")[2]

    def runs(self, command: Command) -> None:
        printed, wanted = self.types(command.line), pattern_of(list(command.output))
        code = exit_code_of(command, printed)
        assert int(self.types("echo $?")) == code, f"$ {command.line}\n{printed[-4000:]}"
        assert re.fullmatch(wanted, printed) or not command.output, (
            f"$ {command.line}\n{printed}\nis not\n{wanted}"
        )

    def uses(self, block: Block) -> None:
        path = self.checkout / (block.file or "test_example.py")
        if block.language == "diff":
            path.write_text(patched(path.read_text(encoding="utf-8"), block), encoding="utf-8")
            return
        path.write_text(block.text, encoding="utf-8")
        if block.file is None:
            program = "pytest -q -W default" if "def test_" in block.text else "python"
            self.runs(Command(f"{program} {path.name}"))

    def follows(self, text: str) -> None:
        for step in steps_of(text):
            if isinstance(step, Block):
                self.uses(step)
            elif step.is_run:
                for program in OTHER_PROGRAMS.findall(step.bare):
                    need(program)
                self.runs(step)


@pytest.fixture
def person(home: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Person]:
    monkeypatch.setenv("XDG_STATE_HOME", str(home / ".local" / "state"))
    one = Person(home)
    yield one
    one.terminal.press("\x03")
    one.terminal.close()
    for run in list_runs():
        if run.alive and run.holder:
            end_cluster_of(Path(run.holder.data_dir))
