"""etcd in `bench failover`: three members with their default settings, probed through its HTTP gateway."""

from __future__ import annotations

import base64
import http.client
import time
from pathlib import Path
from typing import Final

from cluster.bench.children import wait_until
from cluster.bench.failover.outage import WARM_S, Outage
from cluster.bench.peers.etcd import etcd_command
from cluster.bench.peers.members import PeerSide
from cluster.chaos.etcd_client import post
from cluster.load.probe import Probe
from cluster.system.endpoints import HOST

REQUEST_TIMEOUT_S: Final = 0.25
"""As long as our client waits before it asks another node."""
_KEY: Final = base64.b64encode(b"key").decode()


class EtcdSide(PeerSide):
    """An etcd cluster under the same load as ours."""

    def __init__(self, program: Path, directory: Path) -> None:
        """Start it. Its files are in `directory` until `close`."""
        super().__init__(etcd_command(program), directory)
        self._links = [
            http.client.HTTPConnection(HOST, port, REQUEST_TIMEOUT_S) for port in self.members.ports
        ]
        for link in self._links:
            self._stack.callback(link.close)
        self._target = 0

    def _put(self, number: int) -> bool:
        """Write on a persistent connection. After a failure, the next write goes to another member."""
        link, value = self._links[self._target], base64.b64encode(b"%d" % number).decode()
        if post(link, "/v3/kv/put", {"key": _KEY, "value": value}) is not None:
            return True
        link.close()  # its next request connects again
        self._target = (self._target + 1) % len(self._links)
        return False

    def measure(self, case: str) -> Outage:
        """As `OurSide.measure`, but without `stall`: etcd has no way to make a disk hang."""
        members = self.members
        wait_until(
            lambda: len(members.frame().following()) == len(members.ports), "etcd does not recover"
        )
        with Probe(self._put) as probe:
            return self._strike(case, probe)

    def _strike(self, case: str, probe: Probe) -> Outage:
        members = self.members
        probe.first_after(time.monotonic() + WARM_S)
        leader, term = wait_until(self._leader_and_term, "etcd has no leader")
        begin, end = {
            "kill": (members.kill, members.start),
            "freeze": (members.freeze, members.thaw),
            "transfer": (self._transfer, lambda _: None),
        }[case]
        began_s = time.monotonic()
        begin(leader)
        try:
            wait_until(lambda: self._leader_and_term(after=term), "etcd elects no new leader")
            # etcd does not say when its leader was elected. So the end of the longest gap counts.
            last_s = probe.first_after(time.monotonic())
        finally:
            end(leader)
        lost_s, resumed_s = probe.longest_gap(began_s, last_s)
        return Outage(total_ms=(resumed_s - began_s) * 1e3, gap_ms=(resumed_s - lost_s) * 1e3)

    def _leader_and_term(self, after: int = 0) -> tuple[int, int] | None:
        """Return the leader and its term, if that is later than `after`."""
        frame = self.members.frame()
        if (leader := frame.leader()) is None or (state := frame.node(leader).group()) is None:
            return None
        return (leader, state.term) if state.term > after else None

    def _transfer(self, leader: int) -> None:
        successor = self._ask(leader % len(self._links) + 1, "/v3/maintenance/status")
        target = {"targetID": successor["header"]["member_id"]}
        self.members.ask(leader, "/v3/maintenance/transfer-leadership", target)
