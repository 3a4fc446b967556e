"""The progress line: only long work on a terminal has it, and it never mixes with other output."""

import io
import signal
import sys
from contextlib import closing

import click
import pytest

from dashboard.cli.common import progress
from dashboard.cli.main import raftdeck
from tests.support.terminal import Terminal
from tests.support.waiting import until

ERASE = "\r\x1b[K"
WITHOUT_A_LINE = {
    "ends at once": "completion, config path, config show",
    "has the terminal": "dash, docs, lesson, node exec, run",
    "prints as it goes": "archive run, dlog consume, dlog coordinator, dlog produce, kv watch, logs,"
    " messages, replay, serve, wal cwal dump, wal dump, wal tail",
    "shows it for a part of its work": "claims, demo, kv lock, sim watch, sql, up",
}


class FakeTerminal(io.StringIO):
    def isatty(self):
        return True


@pytest.fixture
def clock(monkeypatch):
    now = [0.0]
    monkeypatch.setattr(progress, "monotonic", lambda: now[0])
    return now


def commands(group, path=""):
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if isinstance(command, click.Group):
            yield from commands(command, f"{path}{name} ")
        else:
            yield f"{path}{name}"


def test_every_command_has_a_progress_line_or_a_reason_for_none():
    names = set(commands(raftdeck))
    excused = {name for row in WITHOUT_A_LINE.values() for name in row.split(", ")}
    assert {name for name in names if not progress.steps_of(name)[0]} == excused
    listed = {name for row in progress.STEPS for name in row.split(", ")}
    assert listed <= names | {name.split()[0] for name in names}


def test_long_work_shows_its_step_and_the_time_left_and_takes_the_line_away(clock, monkeypatch):
    monkeypatch.setattr(sys, "stderr", terminal := FakeTerminal())
    with progress.showing("starting"):
        progress.step("n1 restarts", 0.0)
        clock[0] = 4.0
        progress.step("n2 restarts", 0.25)
        until(lambda: terminal.getvalue().endswith("n2 restarts · 4 s · about 12 s left\r"))
        clock[0] = 20.0
        until(lambda: terminal.getvalue().endswith("n2 restarts · 20 s\r"))
    assert terminal.getvalue().endswith(ERASE)
    assert sys.stderr is terminal


def test_short_work_and_a_question_get_no_line(clock):
    line = progress._Line(terminal := FakeTerminal(), "reading")
    clock[0] = 0.9
    line.draw()
    progress._Erasing(terminal, line).write("Continue? ")
    clock[0] = 5.0
    line.draw()
    assert terminal.getvalue() == "Continue? "


def test_a_pipe_gets_neither_the_line_nor_the_advice_after_ctrl_c(capsys):
    def interrupted():
        with progress.showing("reading", "it continues"):
            progress.step("more", 0.5)
            assert not progress.is_shown()
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        interrupted()
    assert capsys.readouterr() == ("", "")


@pytest.mark.process
@pytest.mark.long(3, core=True)
def test_output_replaces_the_line_and_ctrl_c_says_what_continues():
    program = """
import click, signal
from dashboard.cli.common import progress
signal.signal(signal.SIGUSR1, lambda *_: (click.echo("text"), click.echo(b"bytes")))
try:
    with progress.showing("a step with a long name", "it continues"):
        while True:
            signal.pause()
except KeyboardInterrupt:
    pass
"""
    with closing(Terminal([sys.executable, "-c", program])) as terminal:
        terminal.await_text(r"a step with a long name · \d+ s")
        terminal.process.send_signal(signal.SIGUSR1)
        terminal.await_text(r"bytes *\na step")
        terminal.press("\x03")
        assert terminal.ends() == 0
        assert terminal.text.split() == ["text", "bytes", "it", "continues"]
