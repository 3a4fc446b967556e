"""`TerminalApp` on a pseudo-terminal that sends bad bytes or disappears."""

import os
import sys
from contextlib import closing

import pytest

from dashboard.screen.terminal import KeyDecoder
from tests.support.terminal import Terminal

pytestmark = pytest.mark.process

PROGRAM = """
import signal, sys, time
from textual.widgets import Static
from dashboard.screen.terminal import KeyDecoder, TerminalApp

class Keys(TerminalApp):
    typed = ""

    def compose(self):
        yield Static(markup=False)

    def on_mount(self):
        line = self.query_one(Static)
        self.set_interval(0.01, lambda: line.update(f"<{self.typed}> {time.time()}"))

    def on_key(self, event):
        self.typed += event.character or "?"

decode = KeyDecoder.decode
KeyDecoder.decode = lambda self, got, final: 1 / 0 if got == b"X" else decode(self, got)
signal.signal(signal.SIGHUP, signal.SIG_IGN)
app = Keys()
app.run()
print("cleaning up", flush=True)
sys.exit(129 if app.terminal_lost else app.return_code)
"""
REPORTS = b"a\x1b[MC\x85kb\x1b[MC\xc3\xa9c\x1b[M#\xff\xe2d"


def started(encoding):
    return closing(Terminal([sys.executable, "-c", PROGRAM], PYTHONIOENCODING=encoding))


@pytest.mark.long(1)
def test_bad_bytes_are_no_keys_and_a_terminal_that_is_lost_without_sighup_ends_the_app():
    with started("utf-8") as terminal:
        terminal.await_text("<>")
        os.write(terminal.master, REPORTS + b"\xff\xe2e" + "é.".encode())
        assert terminal.await_text(r"<(.*)\.>")[1] == "abcdeé"
        terminal.hang_up()
        assert terminal.process.wait(60) == 129


@pytest.mark.long(1)
def test_keys_follow_the_locale_and_a_crash_of_the_input_thread_has_an_exit_code():
    with started("latin-1") as terminal:
        terminal.await_text("<>")
        os.write(terminal.master, b"\xe9.")
        terminal.await_that(lambda: b"<\xe9.>" in terminal.raw, "the echo")
        terminal.press("X")
        assert terminal.ends() == 1
        assert terminal.restored()


@pytest.mark.parametrize("size", [1, 2, 5])
def test_a_mouse_report_may_arrive_in_pieces(size):
    decoder = KeyDecoder()
    pieces = (REPORTS[at : at + size] for at in range(0, len(REPORTS), size))
    assert "".join(map(decoder.decode, pieces)) == "\x1b[M!!!".join("abcd")


@pytest.mark.long(1)
def test_with_stderr_in_a_file_the_screen_is_on_the_terminal_and_errors_are_in_the_file(tmp_path):
    program = PROGRAM.replace("self.typed +=", "print('noted', file=sys.stderr); self.typed +=")
    errors = tmp_path / "errors.log"
    command = ["sh", "-c", 'exec "$@" 2>"$0"', str(errors), sys.executable, "-c", program]
    with closing(Terminal(command)) as terminal:
        terminal.await_text("<>")
        terminal.press("a")
        terminal.await_text("<a>")
        terminal.press("X")
        assert terminal.ends() == 1
        assert terminal.restored()
    assert errors.read_text().startswith("noted\n")
    assert "ZeroDivisionError" in errors.read_text()
