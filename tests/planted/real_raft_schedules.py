"""Schedules by hand that show each bug of members or snapshots. A bug that cannot happen measures no search."""

from cluster.external.maelstrom.rules import LEADER_COMPLETE, SAME_VOTERS
from cluster.testing.chaos.scenario.script import Traffic
from cluster.testing.sim.guests.plan import GuestPlan
from cluster.testing.sim.guests.schedule import HEALING, GuestFault
from cluster.testing.sim.world.schedule import FaultKind
from wal.common.quantities import MS

REMOVE, ADD = 0, 1


def fault(kind, nodes, at_ms, end_ms=0, *, amount=0, after=""):
    victims, duration_ms = "minority" if after == HEALING else "one", max(0, end_ms - at_ms)
    return FaultKind(kind), victims, at_ms, duration_ms, amount, after, nodes


def plan(end_ms, *faults, nodes=5, rate=50, lull_ms=None):
    """Node 1 wins the first election."""
    numbered = [
        GuestFault(number, at_ms * MS, kind, victims, ms * MS, amount, after, nodes=struck)
        for number, (kind, victims, at_ms, ms, amount, after, struck) in enumerate(
            (fault("star", (1,), 0, 700), *faults)
        )
    ]
    return GuestPlan(
        1, nodes, Traffic(kind="lin-kv", rate=rate, concurrency=nodes, key_count=2), end_ms * MS,
        faults=tuple(numbered), timeout_ns=50 * MS, lulls=((lull_ms * MS, end_ms * MS),) if lull_ms else (),
    )  # fmt: skip


_LOST_CHANGE = fault("cut", (1,), 1000, 3000), fault("members", (5,), 1001, amount=REMOVE)

SCHEDULES = {
    # Node 4 installs a snapshot, wins at once, and sends its own snapshot to the empty node 5.
    "tikv-10476": ("no crash", plan(
        3300, fault("cut", (4,), 0, 2000), fault("cut", (5,), 0, 2300), fault("star", (4,), 2300, 3300),
        fault("slow-disk", (2, 3), 2300, 3300, amount=50), lull_ms=1800,
    )),
    # Node 5 wakes up with a backlog, begins a snapshot, installs a newer one, and restarts after both.
    "hashicorp-248": ("no crash", plan(
        3500, fault("pause", (5,), 1000, 3000), fault("cut", (5,), 1700, 3000), fault("crash", (5,), 3280, 3281),
    )),
    # The writes end with a snapshot. Then only the outdated node 5 can campaign.
    "nuraft-668": (LEADER_COMPLETE, plan(
        3200, fault("cut", (5,), 900, 2000), fault("star", (5,), 2000, 3200), lull_ms=1230,
    )),
    # The next leader replaces the change of a leader that is cut off: by entries, or by a snapshot.
    "camunda-57393": (SAME_VOTERS, plan(3500, *_LOST_CHANGE, lull_ms=1000)),
    "openraft-1808": (SAME_VOTERS, plan(3500, *_LOST_CHANGE)),
    # Late confirmations let the leader take a snapshot while nobody else has its change.
    "canonical-250": (SAME_VOTERS, plan(
        3500, fault("slow-disk", (2, 3, 4, 5), 900, 1300, amount=400), fault("cut-out", (1,), 1300, 2800),
        fault("members", (5,), 1301, amount=REMOVE), rate=60, lull_ms=1290,
    )),
    # Node 5 learns of a change only from a snapshot.
    "async-raft-133": (SAME_VOTERS, plan(
        3000, fault("cut", (5,), 1000, 2500), fault("members", (4,), 1100, amount=REMOVE),
    )),
    # Node 5 hears of its removal, misses its addition, and is then needed for a majority.
    "raft-rs-57": ("majority", plan(
        2000, fault("members", (5,), 1000, amount=REMOVE), fault("cut", (5,), 1300, 2000),
        fault("members", (5,), 1400, amount=ADD), fault("cut", (1, 2), 0, after=HEALING), rate=2,
    )),
    # Node 1 removes node 4, and the next leader removes node 1. Then 1 and 3 are a majority, and so are 2 and 4.
    "copycat-23": (SAME_VOTERS, plan(
        4000, fault("star", (2,), 1000, 1700), fault("members", (4,), 1001, amount=REMOVE),
        fault("cut", (1, 3), 1001, 4000, after="leader"), fault("members", (1,), 1002, amount=REMOVE, after="leader"),
        nodes=4, lull_ms=900,
    )),
}  # fmt: skip
"""By bug, the check that fails, and the plan."""
