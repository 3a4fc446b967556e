"""Our cluster in `bench failover`. Events go straight to the leader, so that no other process delays them."""

import contextlib
import os
import signal
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from cluster.bench.children import ChildError, Resources, wait_until
from cluster.bench.clusters import launched
from cluster.bench.failover.asking import Nodes
from cluster.bench.failover.outage import WARM_S, Outage
from cluster.client.types import ClientError
from cluster.emulator.load.probe import Probe
from cluster.emulator.local import READY_TIMEOUT_S

NODES: Final = 3
STALL_MS: Final = 3_000
"""How long a disk hangs. The leader must give up its leadership long before that."""
UNDISTURBED_S: Final = 0.1
"""After an event, nobody asks the nodes for their status, because the answer would delay the election."""


class OurSide(Resources):
    """A cluster of three nodes under a light load."""

    def __init__(self, directory: Path) -> None:
        """Start it. Its files are below `directory` until `close`."""
        with contextlib.ExitStack() as stack:
            self._cluster = stack.enter_context(launched(directory, NODES, recording_bytes=0))
            self._nodes = stack.enter_context(Nodes(self._cluster))
            self._client = stack.enter_context(self._cluster.client())
            self._stack = stack.pop_all()

    def _put(self, number: int) -> bool:
        try:
            self._client.put(b"key-%d" % (number % 100), b"value")
        except ClientError:
            return False
        return True

    def measure(self, case: str) -> Outage:
        """Cause one event, repair its damage, and return what it cost."""
        self._cluster.wait_for(
            lambda frame: len(frame.healthy()) == NODES, READY_TIMEOUT_S, "the nodes do not recover"
        )
        with Probe(self._put) as probe:
            return self._strike(case, probe)

    def _strike(self, case: str, probe: Probe) -> Outage:
        probe.first_after(time.monotonic() + WARM_S)
        frame = self._cluster.frame()
        leader = frame.leader()
        if leader is None:
            raise ChildError("the cluster lost its leader although the bench caused no fault")
        process, state = frame.node(leader).process, frame.node(leader).group()
        assert process.pid is not None
        assert state is not None
        begin, end = self._events(case, leader, process.pid)
        began_s = time.monotonic()
        begin()
        try:
            return self._follow(probe, began_s, leader, state.term)
        finally:
            end()

    def _events(
        self, case: str, leader: int, pid: int
    ) -> tuple[Callable[[], object], Callable[[], object]]:
        """Return two functions: one causes the event, and one repairs the damage."""
        successor = leader % NODES + 1
        stall = {"kind": "stall", "for_ms": STALL_MS}
        return {
            "kill": (
                lambda: os.kill(pid, signal.SIGKILL),
                lambda: self._cluster.act("start", f"n{leader}"),
            ),
            "freeze": (
                lambda: os.kill(pid, signal.SIGSTOP),
                lambda: os.kill(pid, signal.SIGCONT),
            ),
            "stall": (
                lambda: self._nodes.ask(leader, "fault", stall),
                lambda: self._nodes.ask(leader, "fault", {"kind": "heal"}),
            ),
            "transfer": (
                lambda: self._nodes.ask(leader, "transfer", {"to": successor}),
                lambda: None,
            ),
        }[case]

    def _follow(self, probe: Probe, began_s: float, old: int, term: int) -> Outage:
        """Wait for a leader of a later term and its first acknowledged write. Return the parts."""
        time.sleep(UNDISTURBED_S)
        others = [node for node in range(1, NODES + 1) if node != old]
        _, _, noticed_s, led_s = wait_until(
            lambda: self._nodes.election(others, term), "no new leader is elected"
        )
        acked_s = probe.first_after(led_s)
        gap = probe.longest_gap(began_s, acked_s)
        return Outage(
            total_ms=(acked_s - began_s) * 1e3,
            gap_ms=(gap[1] - gap[0]) * 1e3,
            detection_ms=(noticed_s - began_s) * 1e3,
            election_ms=(led_s - noticed_s) * 1e3,
            commit_ms=(acked_s - led_s) * 1e3,
        )
