"""The request `drop` of the service `wal`, under the simulator's kills and power cuts."""

import json

from cluster.sim.guests.storage import SimWal
from cluster.sim.world.driver import DiskTimes
from cluster.sim.world.heap import EventHeap
from node.guest.wire import decode_line, envelope_of
from wal.common.quantities import SECOND
from wal.faults.draws import Stream


def survivors(*, is_synced=False, torn=None, seed=1):
    """Replace the entry "o" by the snapshot "s", and crash. Without `torn`, it is only a kill."""
    heap, replies = EventHeap(), []
    wal = SimWal(heap, DiskTimes(), Stream(seed), replies.append)

    def ask(kind, **fields):
        request = envelope_of("n0", "wal", {"type": kind, "msg_id": 1, **fields})
        wal.take(*decode_line(request.line()))
        heap.run_until(heap.now + SECOND)
        return json.loads(bytes(replies.pop().body))

    ask("append", entries=["o"])
    ask("sync")
    ask("append", entries=["s" * (1 + 13 * seed)])
    ask("drop", before=2)
    if is_synced:
        ask("sync")
    wal.kill()
    if torn is not None:
        wal.power_cut(torn=torn)
    page = ask("read")
    return page.get("first", 1), "".join(entry[0] for entry in page["entries"])


def test_a_drop_survives_a_kill_and_needs_a_sync_to_survive_a_power_cut():
    assert survivors() == survivors(is_synced=True, torn=False) == (2, "s")
    assert survivors(torn=False) == (1, "o")


def test_a_torn_power_cut_never_keeps_a_drop_without_the_append_before_it():
    found = {survivors(torn=True, seed=seed) for seed in range(60)}
    assert found == {(1, "o"), (1, "os"), (2, "s")}
