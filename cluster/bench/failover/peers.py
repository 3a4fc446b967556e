"""etcd in `bench failover`: three members with their default settings, probed through its HTTP gateway."""

import os
import signal
import time
from pathlib import Path
from typing import Final

from cluster.bench.children import wait_until
from cluster.bench.failover.outage import WARM_S, Outage
from cluster.bench.peers.side import STATUS, PeerSide, Product
from cluster.client.etcd import Connections, Gateway
from cluster.emulator.load.probe import Probe

REQUEST_TIMEOUT_S: Final = 0.25
"""As long as our client waits before it asks another node."""


class EtcdSide(PeerSide):
    """An etcd cluster under the same load as ours."""

    def __init__(self, program: Path, directory: Path) -> None:
        """Start it. Its files are in `directory` until `close`."""
        super().__init__(Product(program), directory)
        self._gateway = Gateway(self.ports, timeout_s=REQUEST_TIMEOUT_S, connections=Connections())
        self._stack.callback(self._gateway.connections.close)

    def measure(self, case: str) -> Outage:
        """As `OurSide.measure`, but without `stall`: etcd has no way to make a disk hang."""
        self.leader()
        with Probe(lambda number: self._gateway.try_put(b"key", b"%d" % number)) as probe:
            return self._strike(case, probe)

    def _strike(self, case: str, probe: Probe) -> Outage:
        probe.first_after(time.monotonic() + WARM_S)
        leader = self.leader()
        old, pid = self.ask(leader, STATUS)["header"]["member_id"], self.pid_of(leader)
        successor = leader % len(self.ports) + 1
        target = self.ask(successor, STATUS)["header"]["member_id"]
        began_s = time.monotonic()
        # Signals, because the way through the supervisor would count as a part of etcd's outage.
        if case == "transfer":
            self.ask(leader, "/v3/maintenance/transfer-leadership", targetID=target)
        else:
            os.kill(pid, {"kill": signal.SIGKILL, "freeze": signal.SIGSTOP}[case])
        wait_until(
            lambda: self.status(successor).get("leader", old) != old, "etcd elects no new leader"
        )
        # etcd does not say when its leader was elected. So the end of the longest gap counts.
        last_s = probe.first_after(time.monotonic())
        if case == "kill":
            self.cluster.node.restart(f"n{leader}")
        else:
            os.kill(pid, signal.SIGCONT)
        lost_s, resumed_s = probe.longest_gap(began_s, last_s)
        return Outage(total_ms=(resumed_s - began_s) * 1e3, gap_ms=(resumed_s - lost_s) * 1e3)
