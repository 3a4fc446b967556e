"""The audience of one learner at a terminal. Without a terminal it only prints."""

import contextlib
import re
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import click

from cluster.common.text import widths
from cluster.emulator.status.frames import ClusterFrame
from dashboard.course.lab import Lab
from dashboard.course.lesson import Step
from dashboard.course.player import Tone
from dashboard.course.predictions import prediction_of
from dashboard.course.statements import unmarked
from dashboard.presenter.view import Picture, Size, Slide, View

WIDTH_MAX: Final = 96
STAGE_ROWS: Final = 13
_WORD: Final = r"""(?:'[^']*'|"(?:\\.|[^"\\])*"|\\.|\S)+"""
_ARGUMENT: Final = re.compile(rf"(?:--\S+ (?!-))?{_WORD}")
"""A word of the shell, with the option before it."""
_COLUMN_GAP: Final = re.compile(r"\w {3,}\w")
_STYLES: Final[dict[Tone, dict[str, object]]] = {
    "text": {},
    "heading": {"bold": True, "underline": True},
    "question": {"bold": True},
    "answer": {"bold": True, "fg": "cyan"},
    "warning": {"bold": True, "fg": "yellow"},
}


def paragraphs(text: str, width: int) -> Iterator[list[str]]:
    """Yield the lines of each paragraph. A paragraph that is indented keeps its lines: it has commands or a table."""
    for paragraph in filter(str.strip, unmarked(text).strip("\n").split("\n\n")):
        if paragraph.startswith("  "):
            # Wide gaps between words mean a table. Anything else is commands, which must stay fit for pasting.
            wrap = folded if _COLUMN_GAP.search(paragraph) else continued
            yield [row for line in paragraph.splitlines() for row in wrap(line, width)]
        else:
            yield widths.wrap(" ".join(paragraph.split()), width)


def folded(line: str, width: int) -> list[str]:
    """Return a line of output as rows of this width. Later rows are indented more than the first."""
    leading_spaces = len(line) - len(line.lstrip(" "))
    indent = " " * min(leading_spaces + 4, width // 2)
    return widths.wrap(line, width, indent) or [""]


def continued(command: str, width: int) -> list[str]:
    """Return a command as rows that can be pasted: they break between arguments, and end with a backslash."""
    if widths.cells(command) <= width:
        return [command]
    margin = " " * (len(command) - len(command.lstrip(" ")))
    first, *others = _ARGUMENT.findall(command) or [""]
    rows = [margin + first]
    for argument in others:
        if widths.cells(f"{rows[-1]} {argument} \\") <= width:
            rows[-1] += f" {argument}"
        else:
            rows[-1] += " \\"
            rows.append(f"{margin}    {argument}")
    return rows


def choices(step: Step) -> str:
    """Return what the learner may type: "a number" with its unit, or the numbered choices."""
    if step.number:
        return f"a number ({step.unit})" if step.unit else "a number"
    return "   ".join(f"[{number}] {choice}" for number, choice in enumerate(step.answers, 1))


def _set_history(lines: list[str]) -> None:
    """Set the lines that the up arrow recalls at a prompt."""
    with contextlib.suppress(ImportError):  # then the arrow keys do not edit the line
        import readline  # importing it changes `input`

        readline.clear_history()
        for line in lines:
            readline.add_history(line)


class LeftError(Exception):
    """The learner has typed `q`."""


class Learner:
    """Shows a lesson in a terminal, as a `dashboard.course.player.Audience`. Without `waits`, it never reads input."""

    def __init__(self, *, waits: bool) -> None:
        self._waits = waits
        self._is_in_output = False  # whether the last line printed was a command's output
        self._has_progress = False  # whether a progress line is on the screen
        if waits:
            _set_history([])

    @property
    def is_attended(self) -> bool:
        """Whether a person answers."""
        return self._waits

    @property
    def _width(self) -> int:
        """The width for text: one column less than the terminal's, within limits. Without a terminal, it is 80."""
        return max(40, min(WIDTH_MAX, shutil.get_terminal_size((81, 24)).columns - 1))

    def say(self, text: str, tone: Tone = "text") -> None:
        """Print paragraphs."""
        for lines in paragraphs(text, self._width):
            self._end_output()
            click.secho("\n".join(lines) + "\n", **_STYLES[tone])  # type: ignore[arg-type]  # a table of options

    def show(self, line: str) -> None:
        """Print a line of an experiment's output. A command, which begins with "$ ", is bold."""
        self.progress("")  # erase the progress line
        self._is_in_output = True
        if line.startswith("$ "):
            click.secho("\n".join(continued(line, self._width + 1)), bold=True)
        else:
            click.echo("\n".join(folded(line, self._width + 1)))

    def show_drawn(self, line: str) -> None:
        """Print a line about messages or logs."""
        self.show(line)

    def draw(self, frame: ClusterFrame, unknown: frozenset[str]) -> None:
        """Print the picture of the cluster, without the terms that are still `unknown`."""
        from dashboard.presenter.history import History
        from dashboard.presenter.pages.messages.page import Traffic
        from dashboard.presenter.pages.ring.page import ring_page
        from dashboard.presenter.screen import screen_text

        # Draw the dashboard's ring page once. A slide without any text tells the page which terms to leave out.
        view = View().with_slide(Slide("", "", (), large=True, unknown=unknown))
        picture = Picture(frame, History(), now_ms=frame.unix_ms)
        size = Size(self._width, STAGE_ROWS)
        self._end_output()
        click.echo(screen_text(ring_page(picture, view, size, Traffic())).strip("\n") + "\n")

    def begin(self, step: Step) -> None:
        """Do nothing, because a terminal has no pages."""

    def progress(self, line: str) -> None:
        """Replace the progress line on stderr, if that is a terminal. An empty `line` erases it."""
        if sys.stderr.isatty() and (line or self._has_progress):
            dimmed = click.style(widths.head(line, self._width), dim=True)
            click.echo(f"\r\x1b[K{dimmed}", nl=False, err=True)  # erase the line first
            self._has_progress = bool(line)

    def predict(self, step: Step) -> str | None:
        """Ask until the prediction is clear. An empty line is no prediction."""
        self.say(step.ask, "question")
        if not self._waits:
            return None
        instruction = f"Type {choices(step)}" if step.number else choices(step)
        click.echo("\n".join(folded(instruction, self._width)))
        while typed := self.read("your prediction> "):
            if (predicted := prediction_of(typed, step)) is not None:
                click.echo()
                return predicted
            wanted = (
                f"a number such as 1500, 0.5 or 20k {step.unit}".rstrip()
                if step.number
                else "the number of a choice, or a word that only this choice has"
            )
            click.echo(f"Type {wanted}. Empty line: no prediction. q: quit.")
        click.echo()
        return None

    def pause(self) -> None:
        """Wait for Enter."""
        self._end_output()
        if self._waits:
            self.read("Enter: continue · q: quit> ")
            click.echo("\x1b[A\x1b[K", nl=False)  # cursor up, and erase the prompt

    def exercise(self, lab: Lab, text: str = "", earlier: str = "") -> None:
        """Run the commands that the learner types, until an empty line.

        The up arrow recalls the commands in the exercise's `text`, or else those in the `earlier` texts.
        """
        if not self._waits:
            return
        # In a lesson's texts, commands are indented by four spaces.
        offered = re.findall(r"^    (\S.*)", text, re.MULTILINE)
        offered = offered or re.findall(r"^    raftdeck (.*)", earlier, re.MULTILINE)
        _set_history(offered)
        recall = "↑ recalls the commands above. " if offered else ""
        self.say(
            f"Type commands of raftdeck here; help lists them. {recall}They run in {Path.cwd()}."
            " An empty line ends the lesson."
        )
        if lab.source:
            self.say(
                f"They use this copy of raftdeck, which the lesson removes at its end:\n\n  {lab.source}"
            )
        while line := self.read("raftdeck> "):
            while line.endswith("\\"):  # the command continues on the next line
                line = line[:-1] + self.read("> ")
            try:
                lab.hand_over("--help" if line == "help" else line, click.echo)
            except ValueError as error:  # a quotation mark is missing
                click.echo(f"Error: {error}", err=True)
        _set_history([])
        click.echo()

    def read(self, prompt: str) -> str:
        """Return a typed line. Raises `LeftError` if the learner quits or the input ends."""
        try:
            typed = input(prompt).strip()
        except EOFError:
            click.echo()
            raise LeftError from None
        if typed in ("q", "quit", "exit"):
            raise LeftError
        return typed

    def _end_output(self) -> None:
        """Clear the progress line, and end a block of command output with an empty line."""
        self.progress("")
        if self._is_in_output:
            click.echo()
        self._is_in_output = False
