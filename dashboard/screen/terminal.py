"""The base of our Textual applications. It copes with terminals that send bad bytes or disappear.

Textual reads keys as strict UTF-8, and ends with exit code 0 at any other byte. When the terminal is gone,
its input thread spins, its output thread dies, and the application then waits for that thread for ever.
It also draws on stderr, wherever that leads, and discards what the program prints there.

Textual has no setting for any of this. So while an application runs, three names that it uses are replaced:
`getincrementaldecoder`, `sys.__stderr__` and `App._capture_stderr`. `tests/dashboard/screen/test_terminal_app.py` fails if a
version of Textual stops using them.
"""

import codecs
import contextlib
import errno
import io
import os
import sys
from collections.abc import Iterator
from typing import Any, Final, override

from rich.console import RenderableType
from textual.app import App
from textual.drivers import linux_driver

CHECK_S: Final = 0.5
"""How often an application checks that it still has its terminal. Under `su`, no SIGHUP says so."""
_OLD_MOUSE: Final = b"\x1b[M"
"""Begins a mouse report in the X10 encoding. Three raw bytes follow: button, column and row."""
_NO_POSITION: Final = b"!!!"


class KeyDecoder:
    """Decodes a terminal's input in the encoding of the locale, and drops bytes that are not text."""

    def __init__(self) -> None:
        encoding = sys.__stdin__.encoding if sys.__stdin__ else "utf-8"
        self._decoder = codecs.getincrementaldecoder(encoding)("ignore")
        self._recent = b""
        """The last three bytes, to detect a mouse report that is split between two reads."""
        self._raw_bytes_left = 0
        """How many bytes of a mouse report must still be dropped."""

    def decode(self, received: bytes, *, final: bool = False) -> str:
        """Decode the next bytes of input.

        The three raw bytes of an X10 mouse report may not be valid text, so ASCII characters replace them. Textual
        then skips the report.
        """
        kept = bytearray()
        for byte in received:
            if self._raw_bytes_left:
                self._raw_bytes_left -= 1
                continue
            kept.append(byte)
            self._recent = self._recent[-2:] + bytes([byte])
            if self._recent == _OLD_MOUSE:
                kept += _NO_POSITION
                self._raw_bytes_left = len(_NO_POSITION)
        return self._decoder.decode(kept, final)


class _Output(io.FileIO):
    """Discards what is written after the terminal has gone."""

    @override
    def write(self, written: Any) -> int:
        """Write to the terminal. If it is gone, claim that everything was written."""
        try:
            return super().write(written)
        except OSError as error:
            if error.errno not in (errno.EIO, errno.EPIPE):
                raise
            return len(written)


@contextlib.contextmanager
def _replaced(owner: object, name: str, value: object) -> Iterator[None]:
    """Replace an attribute for the duration of a `with` block."""
    before = getattr(owner, name, None)
    setattr(owner, name, value)
    try:
        yield
    finally:
        setattr(owner, name, before)


class TerminalApp[Result](App[Result]):
    """An application that ends with its terminal, and has a `return_code` of 1 after every crash."""

    terminal_lost = False
    """Whether the terminal disappeared during `run`."""
    _terminal_fds: tuple[int, ...] = ()
    _has_panicked = False

    @override
    def run(self, **options: Any) -> Result | None:
        """Run until the application exits or its terminal disappears, with the replacements of the module docstring."""
        # Those of stdin, stdout and stderr that are terminals, to be checked for a hang-up.
        self._terminal_fds = tuple(filter(os.isatty, range(3))) if os.isatty(0) else ()
        if self._terminal_fds:
            for name in ("COLUMNS", "LINES"):
                os.environ.pop(name, None)  # Textual would believe them more than the terminal
        encoding = sys.__stdout__.encoding if sys.__stdout__ else None
        screen_fd = (
            1 if os.isatty(1) else 2
        )  # in a browser's tab, stdout carries Textual's protocol
        buffered = io.BufferedWriter(_Output(screen_fd, "w", closefd=False))
        # A redirected stderr gets what the program prints. On a terminal, Textual must capture it.
        errors = sys.stderr if sys.stderr and not os.isatty(2) else self._capture_stderr
        with (
            _replaced(sys, "__stderr__", io.TextIOWrapper(buffered, encoding, "replace")),
            _replaced(self, "_capture_stderr", errors),
            _replaced(linux_driver, "getincrementaldecoder", lambda _: KeyDecoder),
        ):
            try:
                return super().run(**options)
            finally:
                self._check_terminal()

    def on_mount(self) -> None:
        """Begin to check the terminal. Textual calls this in addition to a subclass's method."""
        if self._terminal_fds:
            self.set_interval(CHECK_S, self._end_without_terminal)

    def _end_without_terminal(self) -> None:
        """End the application if its terminal is gone."""
        self._check_terminal()
        if self.terminal_lost:
            self.exit()

    def _check_terminal(self) -> None:
        """Detect a lost terminal: set `terminal_lost`, and redirect its file descriptors to /dev/null.

        Otherwise a later print would raise, and interrupt the caller's clean-up.
        """
        for fd in self._terminal_fds:
            if not os.isatty(fd):
                self.terminal_lost = True
                null = os.open(os.devnull, os.O_RDWR)
                os.dup2(null, fd)
                os.close(null)

    @override
    def panic(self, *renderables: RenderableType) -> None:
        """End with an error, and make `return_code` 1. Textual's input thread calls this without setting a code."""
        self._has_panicked = True
        self._check_terminal()
        super().panic(*renderables)

    @property
    @override
    def return_code(self) -> int | None:
        """1 after a crash; None while the application runs."""
        return 1 if self._has_panicked else super().return_code
