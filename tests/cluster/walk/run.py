"""Take seeded walks through an operator's life, and print one line for each.

The steps run one at a time and wait for each answer, so the model is exact. It also knows what is durable. A cut may take
only unsynced changes of keys, and plain records that nobody has read; each group and partition must keep a prefix of those. The model adopts that
prefix, and is exact again. Concurrent clients and slow links are left to the simulator and the scenarios.

| the walk also checks that | how |
|---|---|
| a backup has all that the cluster serves | It counts the records of each backup, and restores some. |
| a group gets every durable record | Its offsets are exact after every cut, and it must read all records behind them. |
| success means success | A command meets a fault and is repeated. As soon as it succeeds, the power fails. |
| raftdeck's own keys are safe | A client changes every key that a scan shows. An operator destroys the catalog, and `status` and the backup must say so. |
| `recover` vouches only for what is there | The only survivor is outdated, and has a record that nobody acknowledged. |
| no unused Raft group exists | It reads the groups from the logs of the stopped nodes. |
| `healthy=all` is true | Under a fault, a key and a record are written, or the status denies it. |
| an answer is complete, or says why not | Views and queries, in Python and through Flight, equal the model's result over all acknowledged records, or they warn. The archiver is frozen and killed, and an operator tries to change the logs of a view. |
| schemas keep their ids | The registry has every version, and Avro records of all versions count in views. |
| accepted settings work | Every node reports them. Extreme ones must survive a restart of all nodes. |

Every fourth seed can also change the engine of the running cluster, every sixth draws hardware, and every fifth has views, Flight and the registry
(`--feature sql`). Every ninth sets the clock, suspends all processes and cleans the run directory (`--feature laptop`). The seed chooses the first engine, a subset of the features (swarm testing) and the steps; `--feature members` skips the seeds
without that feature.

Where `unshare` allows it, the cluster runs on a private tmpfs that really fills up, which takes up to 2 GiB of memory.
Elsewhere, or with `--disk injected`, the walk uses `raftdeck disk full`, which cannot show that deletes free space.
Only `--prepare recycle` holds space for deletes in advance, so with other policies the walk leaves 20 MiB free.
Power-loss mode only emulates the allocation of space, so no walk has both full disks and power cuts.

Seeds from 900000 to 900999 use Badger. To add an action, write a function that changes both the cluster and the model, and list it in `plan.py`. That changes
the steps of existing seeds, so choose those of `test_walk.py` again.
"""

import argparse
import itertools
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import textwrap
import time
from pathlib import Path

from tests.cluster.walk import disk
from tests.cluster.walk.plan import FEATURES, LAPTOP, POWER, SQL, Plan
from tests.support.laptop import with_shifted_clock
from tests.support.paths import ROOT

STEPS = 30


def run_walk(seed, evidence, disk_kind, steps=STEPS):
    """Return why a walk failed, or None. It writes its journal into the directory `evidence`."""
    command = [*(disk.NAMESPACE if disk_kind == "tmpfs" else ()), sys.executable]
    command += ["-m", "tests.cluster.walk.walk", str(seed), str(steps), evidence, disk_kind]
    pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    shifted = with_shifted_clock(evidence) if LAPTOP in Plan(seed).features else {}
    with subprocess.Popen(
        command, cwd=ROOT, env=os.environ | shifted, text=True, process_group=0, **pipes
    ) as child:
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
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("seed", type=int, help="the first seed")
    parser.add_argument("--minutes", type=float, default=0, help="begin further walks for so long")
    parser.add_argument("--steps", type=int, default=STEPS, help="steps of each walk")
    parser.add_argument("--disk", choices=("tmpfs", "injected"), help="how a disk gets full")
    parser.add_argument(
        "--feature",
        action="append",
        default=[],
        choices=(*FEATURES, POWER, SQL, LAPTOP),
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
