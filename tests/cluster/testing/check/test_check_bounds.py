"""`--timeout` and `--memory` hold whatever `raftdeck check` is doing.

Each part of the command is replaced by one that never ends, or takes memory without end. So the bound
strikes on a fast machine and on a slow one.
"""

import json
import mmap
import os
import signal

import psutil
import pytest

from cluster.common.exits import Exit
from cluster.testing.check.budget import Budget
from cluster.testing.check.judge import JUDGES
from dashboard.cli.main import main
from tests.support.commands import call_raftdeck
from tests.support.suites import first_by_default

GOOD = "0 :invoke :write 1\n0 :ok :write 1\n0 :invoke :read\n0 :ok :read 1\n"
BAD = GOOD.replace(":ok :read 1", ":ok :read 2")
ROOM_MIB = 48


def never_end(*_arguments, **_more):
    while True:
        pass


def take_memory(*_arguments, **_more):
    """Map it, because after earlier tests malloc may keep what is freed."""
    taken = []
    while True:
        taken.append(mmap.mmap(-1, 1 << 20, mmap.MAP_PRIVATE))
        taken[-1].write(b"x" * (1 << 20))


@pytest.fixture(params=[never_end, take_memory])
def endless(request):
    """What never ends, and the arguments that bound it."""
    held_mib = psutil.Process().memory_info().rss >> 20
    bound = {
        never_end: ("--timeout", "0.2", "--memory", str(held_mib + 1000)),
        take_memory: ("--timeout", "50", "--memory", str(held_mib + ROOM_MIB)),
    }[request.param]
    return request.param, bound


@pytest.fixture
def check(tmp_path):
    path = tmp_path / "history.log"

    def run(text, *arguments):
        path.write_text(text)
        return call_raftdeck("check", path, *arguments)

    return run


def test_the_timer_never_ends_a_check_in_the_midst_of_reading():
    asked = []

    def held():
        asked.append(True)
        if len(asked) == 2:  # the first time the timer is not set yet
            signal.raise_signal(signal.SIGALRM)
            assert len(asked) == 2, "the timer asked as well"
        return 0

    budget = Budget(seconds=1000, held=held)
    with budget.enforced():
        budget.check()
    assert len(asked) >= 2


@pytest.mark.parametrize("model", first_by_default(JUDGES))
def test_every_judge_is_bounded(check, monkeypatch, endless, model):
    part, bound = endless
    monkeypatch.setitem(JUDGES, model, part)
    code, out, _ = check(GOOD, "--model", model, *bound)
    assert code == Exit.UNKNOWN
    assert bound[0] in out or bound[2] in out
    assert "checking 2 operations" in out


@pytest.mark.parametrize(
    "reader", first_by_default(["detect.build_history", "read_log.event_type", "read_edn.event_of", "read_json.event_of"])
)  # fmt: skip
def test_every_reader_is_bounded(check, monkeypatch, endless, reader):
    part, bound = endless
    monkeypatch.setattr(f"cluster.testing.check.formats.{reader}", part)
    text = {
        "read_edn.event_of": "{:process 0, :type :invoke, :f :read}",
        "read_json.event_of": '{"process": 0, "type": "invoke", "f": "read"}',
    }.get(reader, GOOD)
    code, out, _ = check(text, "--model", "register", "--json", *bound)
    document = json.loads(out)
    assert (code, document["verdict"]) == (Exit.UNKNOWN, "unknown")
    assert document["operations"] is None
    assert "reading" in document["checks"][0]["reason"]


def test_a_pipe_that_says_nothing_is_bounded(tmp_path, capfd):
    path = tmp_path / "pipe"
    os.mkfifo(path)
    held_open = os.open(path, os.O_RDWR)
    try:
        code = main(["check", str(path), "--model", "set", "--timeout", "0.2"])
    finally:
        os.close(held_open)
    assert code == Exit.UNKNOWN
    assert "--timeout" in capfd.readouterr().out


def test_an_export_is_bounded_and_leaves_no_half_a_history(check, monkeypatch, endless, tmp_path):
    part, bound = endless
    monkeypatch.setattr("cluster.testing.check.formats.exports.line_of", part)
    target = tmp_path / "out.jsonl"
    code, out, _ = check(GOOD, "--model", "register", "--export", "jsonl", target, *bound)
    assert code == Exit.UNKNOWN
    assert f"writing {target}" in out
    assert not target.exists()


def test_the_picture_is_bounded_and_the_failure_stays_one(check, monkeypatch, endless, tmp_path):
    part, bound = endless
    monkeypatch.setattr("cluster.testing.check.report.page.history_page", part)
    target = tmp_path / "why.html"
    code, out, err = check(BAD, "--model", "register", "--html", target, *bound)
    assert (code, out[:4]) == (Exit.FAILED, "fail")
    assert "drawing" in err
    assert not target.exists()


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("way", ["zones", "wgl"])
def test_a_failure_stays_one_where_nothing_is_left_to_explain_it(
    check, monkeypatch, endless, tmp_path, way
):
    part, bound = endless
    monkeypatch.setattr("cluster.testing.check.linearizable.methods.Explainer", part)
    arguments = ("--by", way, "--html", tmp_path / "why.html", *bound)
    code, out, err = check(BAD, "--model", "register", *arguments)
    assert (code, out[:4]) == (Exit.FAILED, "fail")
    assert ("no picture" in err) == (part is never_end)


def test_the_logs_of_a_directory_are_bounded(monkeypatch, endless, tmp_path, capfd):
    part, bound = endless
    monkeypatch.setattr("cluster.testing.check.fsck.check_directory", part)
    assert main(["check", str(tmp_path), *bound]) == Exit.UNKNOWN
    assert "checking the logs" in capfd.readouterr().out
