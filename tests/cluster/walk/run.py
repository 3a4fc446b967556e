"""Take seeded walks through an operator's life, and print one line for each."""

import argparse
import itertools
import shutil
import signal
import subprocess
import sys
import tempfile
import textwrap
import time
from pathlib import Path

from tests.cluster.walk import disk
from tests.cluster.walk.plan import FEATURES, POWER, SQL, Plan
from tests.support.paths import ROOT

STEPS = 30


def run_walk(seed, evidence, disk_kind, steps=STEPS):
    """Return why a walk failed, or None. It writes its journal into the directory `evidence`."""
    command = [*(disk.NAMESPACE if disk_kind == "tmpfs" else ()), sys.executable]
    command += ["-m", "tests.cluster.walk.walk", str(seed), str(steps), evidence, disk_kind]
    pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen(command, cwd=ROOT, text=True, process_group=0, **pipes) as child:
        try:
            output = "".join(child.communicate())
        except BaseException:
            child.terminate()  # the walk then stops its cluster
            child.communicate()
            raise
    return (output or f"exit code {child.returncode}") if child.returncode else None


def best_disk():
    return "tmpfs" if disk.can_mount() else "injected"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seed", type=int, help="the first seed")
    parser.add_argument("--minutes", type=float, default=0, help="begin further walks for so long")
    parser.add_argument("--steps", type=int, default=STEPS, help="steps of each walk")
    parser.add_argument("--disk", choices=("tmpfs", "injected"), help="how a disk gets full")
    parser.add_argument(
        "--feature",
        action="append",
        default=[],
        choices=(*FEATURES, POWER, SQL),
        help="skip the seeds that lack this feature; can be repeated",
    )
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if {POWER, "full-disk"} <= {*options.feature}:
        parser.error(f"no walk has both {POWER} and full-disk")
    seeds = (x for x in itertools.count(options.seed) if {*options.feature} <= {*Plan(x).features})
    disk_kind, walks, failed = options.disk or best_disk(), 0, []
    deadline = time.monotonic() + 60 * options.minutes
    for seed in seeds:
        walks += 1
        began, evidence = time.monotonic(), Path(tempfile.mkdtemp(prefix=f"walk-{seed}-"))
        if failure := run_walk(seed, evidence, disk_kind, options.steps):
            failed.append(seed)
            verdict = f"FAILED, see {evidence}: {textwrap.shorten(failure, 400)}"
        else:
            shutil.rmtree(evidence)
            verdict = "ok"
        print(f"{Plan(seed)}, {time.monotonic() - began:.0f} s: {verdict}", flush=True)
        if time.monotonic() >= deadline:
            break
    print(f"walks: {walks}; disk: {disk_kind}; failed seeds: {failed or 'none'}")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
