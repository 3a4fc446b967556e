"""The columns of the tables of nodes, each declared once with its definition.

`raftdeck status`, the first screen and the overview choose their columns from `COLUMNS`. The help page and
docs/reference/figures.md show the definitions.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Final, NamedTuple

from cluster.emulator.status.figures import megabytes, short_number
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.nodes import NodeFrame, NodeRates
from cluster.emulator.status.obstacles import Obstacle
from cluster.emulator.status.symbols import OBSTACLES, ROLES, UNKNOWN, Standing, votes_needed
from cluster.emulator.status.traffic import Operations, PacketRates
from node.status.metrics import GroupSnapshot

_UNEXPLAINED: Final = (
    ROLES["leader"], ROLES["follower"], ROLES["pre_candidate"], OBSTACLES[Obstacle.FAR_BEHIND],
)  # fmt: skip
"""These states do not tell that a node is cut off from the quorum."""


class Reading(NamedTuple):
    """One node in one group, from which a column takes its value."""

    frame: ClusterFrame
    part: NodeFrame
    group: int = 0


def _whole(value: float) -> str:
    return f"{value:.0f}"


class Column(NamedTuple):
    """A quantity of a node. A column without `value` holds words, or needs the dashboard's history."""

    title: str
    """On the first screen and in the help."""
    definition: str
    value: Callable[[Reading], float | None] | None = None
    header: str = ""
    """In `raftdeck status`; empty if it lacks this column."""
    lines: str = ""
    """In the overview, whose titles have two lines; empty if it is `title`."""
    format: Callable[[float], str] = _whole

    def of(self, reading: Reading) -> float | None:
        """Return the value; None if it is unknown."""
        assert self.value is not None, f"the column {self.title} has no number"
        return self.value(reading)

    def text(self, reading: Reading) -> str:
        """Return the value as text. Unknown is never shown as 0."""
        return UNKNOWN if (value := self.of(reading)) is None else self.format(value)


def commit_index(frame: ClusterFrame, group: int) -> int | None:
    """Return the highest commit index that any node has reported, dead or alive."""
    indexes = (part.figure("commit", group) for part in frame.serving().nodes)
    return max((index for index in indexes if index is not None), default=None)


def role_notes(frame: ClusterFrame, group: int, standing: Mapping[int, Standing]) -> dict[int, str]:
    """Return what stands beside each node's role, such as "deposed" or "cut off"; empty if the role says all."""
    cut_off = {
        node
        for own in frame.by_part()
        if own.leader(group)
        for node in set(own.deciding(group)) - set(own.present(group))
    }
    if not any(
        fault.links for fault in frame.faults
    ):  # the leader's status can be older than a return
        cut_off -= {part.node for part in frame.nodes if part.returning}
    return {
        node: "cut off" if node in cut_off and one in _UNEXPLAINED else one.note
        for node, one in standing.items()
    }


def votes_note(reading: Reading, room: int = 80) -> str:
    """Return "has 1 vote, needs 2" for a candidate that reports its votes; empty for other nodes."""
    frame, part, group = reading
    state = part.group(group) if part.fresh else None
    if state is None or state.role not in ("candidate", "pre_candidate") or not state.votes:
        return ""
    own = frame.around(part.node)
    voters = own.deciding(group, state.votes)
    return votes_needed(len(set(state.votes).intersection(voters)), own.quorum(group), room)


def proven_state(frame: ClusterFrame, part: NodeFrame, group: int) -> GroupSnapshot | None:
    """Return a node's newest known state, with what the newer statuses of its followers prove about a leader.

    It has every entry that they have of its term, with all before it (Raft, §5.3), and it has told them their commit index.
    """
    state = part.last_group(group)
    if state is None or state.role != "leader" or part.snapshot is None:
        return state
    for other in frame.around(part.node).nodes:
        if (led := other.last_group(group)) and (led.leader, led.term) == (part.node, state.term):
            if led.last > state.last and led.log and led.log[-1] == state.term:
                state = replace(state, last=led.last, log=led.log, contents=led.contents)
            if state.commit < led.commit <= state.last:
                state = replace(state, commit=led.commit)
    return state


def is_outdated(frame: ClusterFrame, part: NodeFrame, state: GroupSnapshot) -> bool:
    """Tell whether other statuses show that a node has, or may have, more of the log than its own status says.

    The leader may know of more. And if too few logs have a committed entry, some of the others have got it since.
    """
    own = frame.around(part.node)
    group = state.group
    leader = own.leader(group)
    if leader is not None and (leading := own.node(leader).group(group)) is not None:
        match = next((peer.match for peer in leading.peers if peer.node == part.node), 0)
        if match > state.last or (match > 0 and state.term < leading.term):
            return True
    commit = commit_index(own, group) or 0
    if state.last >= commit or not frame.kind.runs_raft:
        return False
    having = [x for x in own.nodes if (log := proven_state(own, x, group)) and log.last >= commit]
    return len(having) < own.quorum(group)


def _index(name: str) -> Callable[[Reading], int | None]:
    return lambda x: x.part.figure(name, x.group)


def _led_index(name: str) -> Callable[[Reading], int | None]:
    """A follower learns its commit index from its leader. If it reports a higher one, the leader's status is older."""

    def of(reading: Reading) -> int | None:
        frame, part, group = reading
        own = part.figure(name, group)
        state = part.group(group)
        if (
            own is None
            or state is None
            or state.role != "leader"
            or not (part.fresh or part.is_overdue)
        ):
            return own
        learned = (
            other.figure("commit", group) or 0
            for other in frame.around(part.node).nodes
            if (x := other.group(group)) and (x.leader, x.term) == (part.node, state.term)
        )
        return max([own, *learned])

    return of


def _behind(reading: Reading) -> int | None:
    frame, part, group = reading
    if (own := COMMIT.of(reading)) is None or part.node in frame.late(group):
        return None
    if part.server and part.node in frame.leaders():
        return 0  # a follower may have been asked later, and need not name its leader
    return (commit_index(frame.around(part.node), group) or 0) - int(own)


def _rate(of: Callable[[NodeRates], float | None]) -> Callable[[Reading], float | None]:
    return lambda x: of(x.part.rates) if x.part.fresh and x.part.rates else None


def _of_clients(of: Callable[[Operations], float | None]) -> Callable[[Reading], float | None]:
    def value(reading: Reading) -> float | None:
        frame, part, _ = reading
        own = frame.clients.by_node.get(frame.names(part.node)) if frame.clients else None
        return None if own is None else of(own)

    return value


def _of_packets(of: Callable[[PacketRates], float]) -> Callable[[Reading], float | None]:
    return lambda x: of(x.part.packets) if x.part.fresh and x.part.packets else None


def _busy_percent(*devices: str) -> Callable[[Reading], float | None]:
    def value(reading: Reading) -> float | None:
        frame, part, _ = reading
        busy = frame.emulation.busy(part.node, *devices) if frame.emulation else None
        return None if busy is None else 100 * busy

    return value


def _resident_mb(reading: Reading) -> float | None:
    size = reading.part.process.rss_bytes
    return None if size is None else size / 1e6


def _megabytes(value: float) -> str:
    return megabytes(value * 1e6)


_WRITTEN: Final = _rate(lambda x: x.shown_bytes_per_s / 1e6)

# fmt: off
NODE: Final = Column("node", "a member of the cluster; commands take this name", header="NODE")
PART: Final = Column("part", "the part of the recipe that the node belongs to", header="PART")
ROLE: Final = Column("role", "leader, follower or candidate, with a note if needed", header="ROLE")
PROCESS: Final = Column("process", "the state of its process, according to the kernel", header="PROCESS")
PID: Final = Column("pid", "the id of its process", lambda x: x.part.process.pid, "PID")
TERM: Final = Column("term", "the newest term that it knows", _index("term"), "TERM")
VOTE: Final = Column("vote", "the node that it voted for in this term")
LAST: Final = Column("last", "the index of the last entry in its log", _led_index("last"), lines="last\nindex")
COMMIT: Final = Column("commit", "the last entry that it knows to be committed", _led_index("commit"), "COMMIT", "commit\nindex")
APPLIED: Final = Column("applied", "the last entry that it has applied", _index("applied"), "APPLIED")
BEHIND: Final = Column("behind", "the highest commit index of any node, minus its own", _behind, "BEHIND", "entries\nbehind")
TIME_BEHIND: Final = Column("time behind", "how old its commit index is, or its time to catch up", lines="time\nbehind")
WAL_RATE: Final = Column("MB/s", "megabytes that it wrote to its logs in the last second", _WRITTEN, "MB/S", "WAL\nMB/s", _megabytes)
PER_FSYNC: Final = Column(
    "entries/fsync", "entries and records that shared one fsync of its logs",
    _rate(lambda x: x.shown_entries_per_fsync), "ENT/FSYNC", "entries\n/fsync", short_number,
)
FSYNCS: Final = Column("fsyncs/s", "its fsyncs in the last second", _rate(lambda x: x.shown_fsyncs_per_s), "FSYNC/S", "fsyncs\nper s")
FSYNC_TIMES: Final = Column("fsync ms", "the median and the 99th percentile of an fsync's time", lines="fsync ms\np50/p99")
TRAFFIC: Final = Column("net B/s", "bytes per second from and to peers and clients", lines="net B/s\nin/out")
REPLIES: Final = Column("replies/s", "its replies to clients in the last second, without errors", lines="replies\nper s")
CPU: Final = Column("CPU %", "the share of one core that its process uses", lambda x: x.part.process.cpu_percent, "CPU%", "CPU\n%")
MEMORY: Final = Column("RSS MB", "the resident memory of its process", _resident_mb, "RSS MB", "RSS\nMB")
TIMER: Final = Column("timer", "the time left until it starts an election", lines="election\ntimer")
CLOCK: Final = Column("clock", "how far faults have moved its clock")
DISK_RATE: Final = Column("MB/s", "megabytes that it wrote to its files in the last second", _WRITTEN, "MB/S", "disk\nMB/s", _megabytes)
FSYNC_MEDIAN: Final = Column("ms", "the median time of an fsync")
BYTES_PER_FSYNC: Final = Column("B/fsync", "the bytes that it wrote, divided by its fsyncs", lines="bytes\n/fsync")
UNSYNCED: Final = Column("unsynced", "the written bytes that a power cut would lose now", lines="bytes\nunsynced")
OPERATIONS: Final = Column("ops/s", "its clients' answered operations in the last second", _of_clients(lambda x: x.answered_per_s))
ERRORS: Final = Column("errors/s", "its clients' errors and timeouts in the last second", _of_clients(lambda x: x.errors_per_s))
LATENCY: Final = Column("p99(ms)", "the 99th percentile of the latency of its replies to clients", _of_clients(lambda x: x.p99_ms), format=short_number)
WAITING: Final = Column("waiting", "operations of its clients that have no answer yet", _of_clients(lambda x: x.waiting))
PACKETS_OUT: Final = Column("out/s", "packets that it sent in the last second", _of_packets(lambda x: x.sent_per_s))
PACKETS_IN: Final = Column("in/s", "packets that it received in the last second", _of_packets(lambda x: x.received_per_s))
DROPPED: Final = Column("dropped/s", "packets that it sent, and that did not arrive", _of_packets(lambda x: x.dropped_per_s))
REGION: Final = Column("region", "where its emulated machine is", header="REGION")
DISK_USE: Final = Column("disk %", "how much of the time its emulated disk works or syncs", _busy_percent("disk"), "DISK%")
CARD_USE: Final = Column("NIC %", "how busy its NIC is, in the busier direction", _busy_percent("sent", "received"), "NIC%")
OF_TRAFFIC: Final = OPERATIONS, ERRORS, LATENCY, WAITING, PACKETS_OUT, PACKETS_IN, DROPPED

COLUMNS: Final = (
    NODE, PART, ROLE, PROCESS, PID, TERM, VOTE, LAST, COMMIT, APPLIED, BEHIND, TIME_BEHIND, WAL_RATE, PER_FSYNC, FSYNCS,
    FSYNC_TIMES, TRAFFIC, REPLIES, CPU, MEMORY, TIMER, CLOCK, *OF_TRAFFIC, REGION, DISK_USE, CARD_USE, DISK_RATE, FSYNC_MEDIAN,
    BYTES_PER_FSYNC, UNSYNCED,
)
"""The last four are those of a server or program whose files are watched."""
# fmt: on
