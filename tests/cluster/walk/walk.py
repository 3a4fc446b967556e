"""One walk, in a process of its own, which `run` starts. On failure, its output is the reason."""

import shutil
import signal
import sys
import traceback
from contextlib import nullcontext
from itertools import chain, islice
from pathlib import Path
from random import Random

from tests.cluster.walk import checks, disk, key_steps, log_steps
from tests.cluster.walk.desk import TIMEOUT_S, Desk
from tests.cluster.walk.plan import Plan
from tests.support.commands import run_raftdeck
from tests.support.homes import fresh_home

STEP_TIMEOUT_S = 5 * TIMEOUT_S


def start(desk, rng):
    desk.up(*desk.plan.options)
    log_steps.create_log(desk, rng)


def finish(desk, rng):
    key_steps.put_keys(desk, rng)
    log_steps.produce(desk, rng)
    checks.check_all(desk)
    checks.stop_and_check_files(desk)
    desk.call("check", desk.data)


def walk(desk, steps):
    """Return the first failure, or None. After one, the model no longer describes the cluster."""
    desk.note(desk.plan)
    for number, take in enumerate(chain([start], islice(desk.plan.steps(desk), steps), [finish])):
        desk.note(step := f"step {number} {take.__name__}")
        signal.alarm(STEP_TIMEOUT_S)
        try:
            take(desk, Random(f"step {number} of {desk.plan.seed}"))
        except Exception as error:
            desk.note(traceback.format_exc())
            return f"{step}: {type(error).__name__}: {error}"
        finally:
            signal.alarm(0)
    return None


def keep_evidence(desk, evidence):
    for name, options in (("status.txt", ()), ("status.json", ("--json",))):
        (evidence / name).write_text(run_raftdeck("status", *options).stdout)
    desk.down()
    shutil.copytree(desk.disk, evidence, dirs_exist_ok=True)
    if desk.backup:
        shutil.copy(desk.backup[0], evidence)


def report_hang(*_):
    raise AssertionError(f"the step has not ended after {STEP_TIMEOUT_S} s")


def main(seed, steps, evidence, disk_kind):
    signal.signal(signal.SIGALRM, report_hang)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with fresh_home() as home, Path(evidence, "journal.txt").open("w") as journal:
        desk = Desk(home, Plan(int(seed)), journal)
        desk.disk.mkdir()
        with disk.mounted(desk.disk) if disk_kind == "tmpfs" else nullcontext():
            try:
                if failure := walk(desk, int(steps)):
                    print(failure, flush=True)
                    keep_evidence(desk, Path(evidence))
            finally:
                desk.down()
    return bool(failure)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
