"""A long command of a lesson can be pasted into a shell, and into the lesson's own prompt."""

import subprocess
from types import SimpleNamespace

from dashboard.course.lab import Lab
from dashboard.course.terminal import Learner

COMMAND = """printf '<%s>' --setup 'echo old > f' --check "test -s  'f'" -- sh -c 'echo new > tmp; mv tmp f'"""


def printed_by(script):
    return subprocess.check_output(["sh", "-c", script])


def test_a_shell_reads_a_wrapped_command_as_the_original(capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "41")
    Learner(waits=False).show(f"$ {COMMAND}")
    shown = capsys.readouterr().out
    assert max(map(len, shown.splitlines())) <= 41
    assert printed_by(shown.removeprefix("$ ")) == printed_by(COMMAND)


def test_the_prompt_of_an_exercise_reads_a_wrapped_command_as_one(capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "41")
    learner, ran = Learner(waits=True), []
    learner.say(f"    {COMMAND}")
    rows = iter(capsys.readouterr().out.splitlines())
    monkeypatch.setattr("builtins.input", lambda _: next(rows))
    learner.exercise(SimpleNamespace(hand_over=lambda line, _: ran.append(line), source=None))
    assert ran == [COMMAND]


def test_the_prompt_names_what_a_learner_who_continues_has_not_seen(capsys, monkeypatch, tmp_path):
    monkeypatch.setenv("COLUMNS", "97")
    monkeypatch.setattr("builtins.input", lambda _: "")
    monkeypatch.setattr("dashboard.course.terminal._set_history", (recalled := []).extend)
    (tmp_path / "source").mkdir()
    with Lab(tmp_path) as lab:
        Learner(waits=True).exercise(lab, "Try it.", "Type:\n\n    raftdeck test x\n    a table")
    assert recalled == ["test x"]
    assert str(tmp_path / "source") in "".join(capsys.readouterr().out.split())
