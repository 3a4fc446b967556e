"""The frames and events of a made-up change of leader."""

from dataclasses import replace

from cluster.emulator.status.events import Event
from tests.support.frames import frame_of, node_frame

BEGIN = 1_795_000_000_000


def failover(*, with_candidate):
    """n1 leads, is killed, n2 leads; nothing else moves."""
    killed = Event(1, BEGIN + 250, "user", "killed", 1, "n1 killed (signal SIGKILL)", "exit -9")
    leads = Event(2, BEGIN + 390, "system", "leader", 2, "n2 elected leader", "121 ms leaderless")
    healthy = frame_of(node_frame(1, role="leader"), node_frame(2), node_frame(3))
    dead = frame_of(node_frame(1, "killed"), node_frame(2, leader=0), node_frame(3, leader=0))
    calls = frame_of(
        node_frame(1, "killed"),
        node_frame(2, role="candidate", leader=0, term=4),
        node_frame(3, leader=0),
    )
    led = frame_of(
        node_frame(1, "killed"),
        node_frame(2, role="leader", leader=2, term=4),
        node_frame(3, leader=2, term=4),
    )
    shown = [(healthy, ()), (healthy, ()), (dead, (killed,))]
    shown += [(calls if with_candidate else dead, (killed,))]
    shown += [(led, (killed, leads))] * 3
    frames = [
        replace(frame, sequence=n + 1, unix_ms=BEGIN + 100 * n, events=events)
        for n, (frame, events) in enumerate(shown)
    ]
    frames[2] = replace(frames[2], unix_ms=BEGIN + 255)
    return frames, (killed, leads)
