"""The demo as a presenter runs it: typed into a shell, in a terminal that tmux emulates."""

import os
import re
import shlex
import subprocess
from pathlib import Path

import pytest

from tests.support.demo import processes_of, small_input
from tests.support.paths import ROOT
from tests.support.waiting import until, wait_until

PROMPT = "ready>"

pytestmark = [
    pytest.mark.process,
    pytest.mark.needs("tmux"),
    pytest.mark.long(10),
]


class Tmux:
    """One shell in a tmux server of its own."""

    def __init__(self, home: Path) -> None:
        self._socket = str(home / "tmux")
        kept = {k: v for k, v in os.environ.items() if k not in ("NO_COLOR", "SSH_TTY", "TMUX")}
        start = home / "shell"
        start.write_text(f"PS1='{PROMPT} '\n")
        self._environment = kept | {"ENV": str(start), "COLORTERM": "truecolor"}
        # tmux starts what it is told through the account's shell, which may be none.
        self._environment["SHELL"] = "/bin/sh"
        self._do("-f", "/dev/null", "new-session", "-d", "-x", "120", "-y", "36", "sh")
        self.await_text(PROMPT)

    def _do(self, *words: str) -> str:
        command = ["tmux", "-S", self._socket, "-u", *words]
        done = subprocess.run(
            command, capture_output=True, text=True, env=self._environment, timeout=20, check=True
        )
        return done.stdout

    def press(self, *keys: str) -> None:
        self._do("send-keys", *keys)

    def type(self, line: str) -> None:
        self._do("send-keys", "-l", line)
        self.press("Enter")

    @property
    def text(self) -> str:
        """What is on the screen."""
        return self._do("capture-pane", "-p")

    def state(self) -> str:
        """Say of the pane: alternate screen, cursor, mouse."""
        names = "#{alternate_on} #{cursor_flag} #{mouse_any_flag}"
        return self._do("display-message", "-p", names).strip()

    def await_text(self, pattern: str, timeout_s: float = 90.0) -> re.Match:
        found = wait_until(lambda: re.search(pattern, self.text), timeout_s)
        assert found, f"{pattern!r} never came:\n{self.text}"
        return found

    def settings(self, name: str, at: Path) -> str:
        """Let the shell write its terminal's settings to a file, and return them."""
        place = at / name
        self.type(f"stty -a > {shlex.quote(str(place))}; clear; echo noted {name}")
        self.await_text(rf"(?m)^noted {name}$")
        return place.read_text()

    def close(self) -> None:
        self._do("kill-server")


@pytest.fixture
def tmux(home: Path):
    made = Tmux(home)
    yield made
    made.close()


def begin(tmux: Tmux, tmp_path: Path, home: Path) -> re.Match:
    """Start the demo from the shell; return who leads."""
    words = [str(ROOT / "scripts" / "demo"), "-n", "3", "--seconds", "600"]
    words += ["--input", str(small_input(tmp_path)), "--data", str(home / "data")]
    tmux.type(f"{shlex.join(words)}; echo exit=$?")
    return tmux.await_text(r"▲ n(\d) term (\d+)")


def assert_all_is_as_before(tmux: Tmux, home: Path, tmp_path: Path, before: str) -> None:
    """No process of the demo, the shell's own screen, cursor, mouse and line discipline."""
    until(lambda: not processes_of(home / "raftdeck") + processes_of(home / "data"))
    assert tmux.state() == "0 1 0"
    assert "╭" not in tmux.text, "nothing of the dashboard is left on the shell's screen"
    assert tmux.settings("after", tmp_path) == before


def test_a_presenter_in_tmux_kills_the_leader_restarts_it_and_leaves(tmux, tmp_path, home):
    before = tmux.settings("before", tmp_path)
    led = begin(tmux, tmp_path, home)
    assert len(processes_of(home)) >= 5
    tmux.press("l", "x")
    old = tmux.await_text(r"Fault on n(\d) ▲ LEADER")[1]  # perhaps no longer the first one
    tmux.await_text(r"k +kill +SIGKILL: ends at once")
    tmux.press("k")
    tmux.await_text(rf"n{old} killed by you \(x k\)")
    new = tmux.await_text(rf"▲ n([^{old}]) term (\d+)")
    assert int(new[2]) > int(led[2])
    tmux.await_text("TOUR PAUSED")
    tmux.press("x", "r")
    tmux.await_text(rf"start: n{old} running")
    tmux.await_text("3 up")
    tmux.press("q")
    tmux.await_text("end the demo and its cluster")
    tmux.press("y")
    tmux.await_text(r"(?m)^exit=0$")
    assert "removed the demo's data" in tmux.text
    assert_all_is_as_before(tmux, home, tmp_path, before)
