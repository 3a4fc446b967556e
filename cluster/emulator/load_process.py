"""The process of the cluster's own load. The supervisor starts it when the knob `load` is first switched on.

Ten times a second it sends its figures to the supervisor, whose answer has the knobs (`cluster.emulator.supervisor.own_load`).
"""

import contextlib
import sys
import time
from pathlib import Path
from typing import Final

from cluster.common.exits import CommandError
from cluster.emulator.load.guard import LoadGuard
from cluster.emulator.load.live import LiveLoad, LogTarget, Target
from cluster.emulator.local import ACT_TIMEOUT_S, LocalCluster
from cluster.emulator.supervisor.control import Control
from cluster.emulator.supervisor.protocol import ReportLoad
from wal.common.system.clock import monotonic

REPORT_S: Final = 0.1


def target_of(cluster: LocalCluster) -> Target:
    """Connect to what the load writes to. Raises `CommandError`."""
    return cluster.spec.kind.hooks.load_target(cluster)


def _open_log(cluster: LocalCluster, cleanup: contextlib.ExitStack) -> LogTarget:
    """Connect to the cluster's distributed logs, for a load that writes records. `cleanup` closes the connection."""
    from cluster.emulator.load.records import RecordTarget  # a load of keys needs none of this code

    target = RecordTarget(cluster.endpoints(), cluster.spec.dlog_groups)
    return cleanup.enter_context(contextlib.closing(target))


def main(run_dir: Path) -> None:
    """Run the load until the supervisor ends: report its metrics, and apply the knobs in each reply. Raises `CommandError`."""
    with (
        LocalCluster(run_dir) as cluster,
        Control(run_dir) as control,
        contextlib.closing(target_of(cluster)) as target,
        contextlib.ExitStack() as cleanup,
    ):
        load = LiveLoad(target, lambda: _open_log(cluster, cleanup))
        cleanup.callback(load.close)
        guard, stop_reason = LoadGuard(cluster.spec.data_dir), ""
        # The request id and revision of each write whose times the supervisor wants in the next report.
        traced_writes: list[tuple[int, int]] = []
        while True:
            figures, audits = load.take()
            report = ReportLoad(
                figures=figures,
                audits=tuple(audits),
                stop=stop_reason,
                layout=load.layout,
                read_mode=load.read_mode,
                times=load.timing.find(traced_writes),
            )
            reply = control.request(report, ACT_TIMEOUT_S)
            traced_writes = reply.sampled
            # If the guard stops the load (a full disk, say), skip the pause and tell the supervisor at once.
            if not (stop_reason := guard.reason_to_stop(reply.knobs, monotonic())):
                load.steer(reply.knobs, reply.epoch)
                time.sleep(REPORT_S)


if __name__ == "__main__":
    try:
        main(Path(sys.argv[1]))
    except CommandError as error:
        sys.exit(str(error))
