"""Try seeded pairs of faults on real clusters, and print one line for each pair.

A pair is two faults, on the same node or on two. One of them ends, and the cluster must then behave as under the other
alone. A failed seed names its pair and a directory with the evidence; delete that directory when you are done.
"""

import argparse
import itertools
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path
from random import Random

from cluster.client.api import Client
from cluster.common.exits import CommandError
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from tests.cluster.pairs.pair import TIMEOUT_S, Trial
from tests.cluster.pairs.plan import Plan
from tests.support.commands import run_raftdeck
from tests.support.homes import fresh_home
from wal import SyncPolicy

PAIRS = 8
_SMALL = SyncPolicy(segment_bytes=1 << 20, fill_step_bytes=256 << 10)


def try_pairs(plan, pairs, evidence, tell=print):
    """Return why a pair failed, or None. After a failure, `evidence` has the status and the nodes' output."""
    with fresh_home() as home:
        spec = ClusterSpec(
            name="pairs", data_dir=home / "data", nodes=plan.size, wal=_SMALL, power_loss=True,
            etcd=plan.has_ports, etcd_port=0,
        )  # fmt: skip
        with LocalCluster.launch(spec) as cluster:
            cluster.seeds = Random(plan.seed)
            cluster.wait_ready(2 * TIMEOUT_S)
            with cluster.client() as client:  # enough for a snapshot
                client.put_many([(b"key", bytes(100_000))] * 30, TIMEOUT_S)
            for pair in pairs:
                try:
                    with Client(cluster.endpoints(), TIMEOUT_S) as client:
                        client.put(b"key", b"before")
                        tell(f"  {pair}: {Trial(cluster, client, pair).run()}")
                except (AssertionError, CommandError) as error:
                    _keep_evidence(spec.data_dir, evidence)
                    return f"{pair}: {error}"
    return None


def try_seed(seed, evidence, count=PAIRS, tell=print):
    plan = Plan(seed)
    return try_pairs(plan, [plan.next_pair() for _ in range(count)], evidence, tell)


def _keep_evidence(data_dir, evidence):
    for name, words in {
        "status.txt": ("status",), "status.json": ("status", "--json"), "faults.txt": ("faults", "--all"),
    }.items():  # fmt: skip
        (evidence / name).write_text(run_raftdeck(*words).stdout)
    for path in (*data_dir.glob("*/node.log"), data_dir / "supervisor.log"):
        shutil.copy(path, evidence / f"{path.parent.name}-{path.name}")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seed", type=int, help="the first seed")
    parser.add_argument("--minutes", type=float, default=0, help="begin further seeds for so long")
    parser.add_argument("--pairs", type=int, default=PAIRS, help="pairs of each seed")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.stdout.reconfigure(line_buffering=True)
    deadline, failed = time.monotonic() + 60 * options.minutes, []
    for seed in itertools.count(options.seed):
        began, evidence = time.monotonic(), Path(tempfile.mkdtemp(prefix=f"pairs-{seed}-"))
        if failure := try_seed(seed, evidence, options.pairs):
            failed.append(seed)
        else:
            shutil.rmtree(evidence)
        verdict = f"FAILED, see {evidence}: {failure}" if failure else "ok"
        print(f"{Plan(seed)}, {time.monotonic() - began:.0f} s: {verdict}")
        if time.monotonic() >= deadline:
            break
    print(f"seeds: {seed - options.seed + 1}; failed seeds: {failed or 'none'}")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
