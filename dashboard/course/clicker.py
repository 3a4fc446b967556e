"""Presents a lesson that has no cluster: its text fills the terminal, and one key press shows the next step."""

import contextlib
import os
import sys
import termios
import tty
from collections.abc import Iterator
from typing import Final, override

from dashboard.course.lab import Lab
from dashboard.course.lesson import Step
from dashboard.course.terminal import Learner, LeftError, choices

_NEXT: Final = (b"\x1b[6~", b"\x1b[C", b"\x1bOC", b"\x1b[B", b"\x1bOB", b"n", b" ", b"\n", b"\r")
"""PageDown, the right and the down arrow in both cursor modes, and the keys of a keyboard."""


@contextlib.contextmanager
def single_keys() -> Iterator[None]:
    """Within the block, read keys without waiting for Enter and without echo. Unread keys are dropped at the end."""
    before = termios.tcgetattr(sys.stdin)
    tty.setcbreak(sys.stdin)
    try:
        yield
    finally:
        with contextlib.suppress(termios.error):  # the terminal is gone
            termios.tcsetattr(sys.stdin, termios.TCSAFLUSH, before)


class Room(Learner):
    """The audience of a presentation. It answers questions aloud, and types nothing. Use it within `single_keys`."""

    def __init__(self) -> None:
        super().__init__(waits=False)  # no prompts; `pause` waits for a key instead

    @property
    @override
    def is_attended(self) -> bool:
        """Whether a person is there: always true in a presentation."""
        return True

    @override
    def predict(self, step: Step) -> None:
        """Show the question, and let the room discuss it."""
        # A question that asks for a number has no choices to list.
        question = step.ask if step.number else f"{step.ask}\n\n  {choices(step)}"
        self.say(question, "question")
        self.pause()

    @override
    def exercise(self, lab: Lab, text: str = "", earlier: str = "") -> None:
        """Say where the exercise can be done, because a presentation has no prompt."""
        self.say("To try it, take this lesson without --present. It then ends with a prompt.")

    @override
    def pause(self, hint: str = "n: next") -> None:
        """Wait for a key that means "next". Raises `LeftError` if the presenter quits."""
        super().pause()  # only ends the current output, because `waits` is false
        with contextlib.suppress(termios.error):  # without a terminal, the read ends the lesson
            termios.tcflush(sys.stdin, termios.TCIFLUSH)  # an early key must not skip a result
        self.progress(f"q: quit · {hint}")
        try:
            # One key can be several bytes, as an arrow's escape sequence is.
            while not (key := os.read(sys.stdin.fileno(), 64)).startswith(_NEXT):
                if key[:1] in (b"", b"q", b"\x04"):  # end of input, q, or Ctrl-D
                    raise LeftError
        finally:
            self.progress("")
