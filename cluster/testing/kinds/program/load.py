"""The workload of `raftdeck up --bin … --workload …`: a process beside the nodes, which ends with the supervisor.

Nothing judges it, because the nodes may hold the state of an earlier start.
"""

import contextlib
import os
import sys
from pathlib import Path
from typing import Final

import msgspec

from cluster.common.exits import CommandError
from cluster.emulator.local import LocalCluster
from cluster.emulator.supervisor.control import report_start
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.play.clients import Clients
from cluster.testing.chaos.scenario.script import Scenario
from cluster.testing.kinds.program.transport import GuestTransport
from node.system.processes import Process
from wal.common.system.clock import monotonic_ns

LOOK_S: Final = 0.5


def main(run_dir: Path, supervisor_pid: int) -> None:
    """Send requests until the supervisor ends. Raises `CommandError`."""
    supervisor = Process(supervisor_pid)
    with LocalCluster(run_dir) as cluster, open(os.devnull, "w", encoding="utf-8") as history:
        spec = cluster.spec
        shape = {"nodes": spec.nodes, "latency_ms": spec.latency_ms}
        traffic = {"kind": spec.workload, "rate": spec.workload_rate, "concurrency": spec.nodes}
        scenario = msgspec.convert({"title": "", "cluster": shape, "workload": traffic}, Scenario)
        report_start(run_dir)
        with contextlib.suppress(CommandError):  # `up` reports it, and some nodes may still run
            cluster.wait_ready()
        evidence = Evidence(scenario, spec.seed)
        with (
            GuestTransport(run_dir, spec.nodes) as transport,
            Clients(evidence, transport, history, monotonic_ns()) as clients,
        ):
            problem = clients.start(cluster.last_frame())
            pace = f"{spec.workload_rate} operations/s"
            cluster.mark(f"the workload {spec.workload} begins", problem or pace)
            while not supervisor.wait(LOOK_S):
                clients.scheduler.see(cluster.last_frame())


if __name__ == "__main__":
    try:
        main(Path(sys.argv[1]), int(sys.argv[2]))
    except CommandError as error:
        sys.exit(f"the workload ends: {error}")
