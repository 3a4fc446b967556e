"""Measures the time without a leader, and the rate of elections, both in Raft group 0.

A *sweep* runs these measurements for each value of a timer. A *frame* is the status of the whole cluster at one moment.
"""

import time
from collections.abc import Callable, Sequence
from typing import Final

from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.operations import Operation, Operations, sleep
from node.system import cluster_time

Poll = Callable[[int | None], Operation]
"""Returns a frame, or raises `CommandError` if the sweep must stop. It gets the node that the sweep has frozen."""

POLL_S: Final = 0.02
WAIT_S: Final = 5.0
TIMEOUTS: Final = 4
"""A new leader may take `WAIT_S`, and this many of the longest election timeouts."""


def elections_per_min(frames: Sequence[ClusterFrame]) -> float | None:
    """Return the rise of the term per minute, from the first frame to the last; None if no time has passed."""
    if not (elapsed_ms := frames[-1].unix_ms - frames[0].unix_ms):
        return None
    return round(max(0, _term(frames[-1]) - _term(frames[0])) * 60_000 / elapsed_ms, 1)


def leaderless_ms(operations: Operations, poll: Poll) -> Operation:
    """Freeze the leader until another node is elected. Return how many ms that took; None if there is no election.

    A kill would not test the timers, because followers notice a closed connection at once.
    If `poll` raises an error, the leader is thawed.
    """
    deadline = time.monotonic() + WAIT_S + TIMEOUTS * operations.spec.timers.election_ms_max / 1000
    while time.monotonic() <= deadline:
        frame: ClusterFrame = yield from poll(None)
        running = {part.node for part in frame.nodes if part.process.state is ProcessState.RUNNING}
        # Without the leader, the running voters would be no quorum.
        if len(running.intersection(frame.voters())) <= frame.quorum():
            return None
        if (leader := frame.leader()) is not None and leader in running:
            process = operations.processes[leader]
            frozen_ms = cluster_time.unix_s() * 1000
            try:
                yield from operations.pause(leader)
                elected_ms = yield from _until_led(poll, leader, _term(frame), deadline)
            finally:
                if process.alive:
                    process.thaw()
            if process.alive:  # `thaw` has only sent the signal; this waits for its effect
                yield from operations.resume(leader)
            # After an earlier election, the frozen node was no longer the leader, so try again.
            if elected_ms is not None and elected_ms > frozen_ms:
                return round(elected_ms - frozen_ms, 1)
        yield from sleep(POLL_S)
    return None


def _until_led(poll: Poll, old: int, term: int, deadline: float) -> Operation:
    """Wait until a node other than `old` leads in a term after `term`.

    Return the time of its election (Unix ms); None at the deadline.
    """
    while time.monotonic() <= deadline:
        frame: ClusterFrame = yield from poll(old)
        for part in frame.nodes:
            replica = part.group(0)
            if (
                part.node != old
                and part.snapshot
                and replica
                and replica.role == "leader"
                and replica.term > term
            ):
                # `led_at_ns` is the node's uptime at its election. Count back from when it reported its status.
                leading_for_ms = (part.snapshot.uptime_ns - replica.led_at_ns) / 1e6
                return frame.unix_ms - (part.snapshot_age_ms or 0) - leading_for_ms
        yield from sleep(POLL_S)
    return None


def _term(frame: ClusterFrame) -> int:
    """Return the highest term of group 0 that any node has last reported."""
    return max((row.term for part in frame.nodes if (row := part.last_group(0))), default=0)
