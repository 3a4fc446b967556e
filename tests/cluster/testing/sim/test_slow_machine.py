"""Neither a busy machine nor one slow start changes the verdict on a program."""

import os
import subprocess
import sys

import pytest

from cluster.testing.sim.campaigns.programs import GuestProfile, run_seeds
from cluster.testing.sim.guests.processes import command_for
from tests.support.paths import ROOT

pytestmark = [pytest.mark.process, pytest.mark.long(3, core=True)]
ECHO = (
    sys.executable,
    "-S",
    str(ROOT / "tests/cluster/testing/kinds/program/nodes/virtual.py"),
    "echo",
)
# A thread has work for three seconds, but gets little of its processor.
STARVED = """
import os, threading, time
def work():
    os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
    end = time.monotonic() + 3
    os.nice(10)
    while time.monotonic() < end: pass
threading.Thread(target=work).start()
"""


def campaign_after(script, *flags, limit_s=1):
    words = ("sh", "-c", f'{script}; exec "$@"', "sh", *ECHO, *flags)
    return run_seeds(
        GuestProfile(command_for(words, limit_s), words, "echo", {"rate": 2}, 1, ()), [1]
    )


@pytest.mark.linux
def test_the_wait_for_a_processor_does_not_count_against_a_step():
    with subprocess.Popen(["sh", "-c", "while :; do :; done"]) as rival:
        try:
            os.sched_setaffinity(rival.pid, [min(os.sched_getaffinity(0))])
            total = campaign_after(f"'{sys.executable}' -Sc '{STARVED}'", limit_s=2)
        finally:
            rival.kill()
    assert (total.failures, total.warnings) == ([], [])


@pytest.mark.parametrize(
    ("slow_starts", "flags", "kinds"),
    [("1", [], []), ("2", ["do=1/0"], ["no crash"]), ("1|3", [], ["protocol"])],
)
def test_a_slow_start_is_not_called_nondeterminism(
    slow_starts, flags, kinds, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    starts = f"'{tmp_path}/starts'"  # a file in the current directory would not reach the next run
    script = f"echo >> {starts}; case $(grep -c '' {starts}) in {slow_starts}) sleep 60; esac"
    assert [failure.kind for failure in campaign_after(script, *flags).failures] == kinds
