"""The pacers of one node behind one queue, as on a real card without fair queueing."""

from functools import partial
from random import Random

from cluster.testing.sim.world.heap import EventHeap
from node.raft.messages import Append
from node.transport.pacer import Pacer
from wal.common.devices import Device
from wal.common.quantities import MS, SECOND


def test_six_links_share_a_card_evenly_and_delay_a_heartbeat_as_one_link_does():
    heap, nic, jitter = EventHeap(), Device(), Random(1)
    waits_ns, passed = [], [0] * 6

    def send(link, piece):
        passed[link] = piece.end
        at = nic.carry(heap.now, piece.end - piece.start + 100, 2_000_000)
        waits_ns.append(at - heap.now)
        at += MS + jitter.randrange(MS)
        heap.at(at, pacers[link].confirm, piece.number, at)
        return True

    pacers = [Pacer(partial(send, link), siblings=lambda: pacers) for link in range(6)]
    for pacer in pacers:
        pacer.add(Append(0, 1, 2, 1, 0, 0, 0, ()), b"", 10**9, 0)
    heap.run_until(5 * SECOND)
    assert max(waits_ns) < 60 * MS
    assert min(passed) > 0.85 * 5 * 2_000_000 / 6
