"""The columns of the tables of nodes, each declared once with its definition.

`raftdeck status`, the first screen and the overview choose their columns from `COLUMNS`. The help page and
docs/reference/figures.md show the definitions.

Each node reports its *status* on its own, so the statuses in one frame differ in age. A status is *fresh* if it is
recent. Several functions here correct an older status with what other nodes have reported since.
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
    """The node's own frame."""
    group: int = 0


def _integer_text(value: float) -> str:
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
    format: Callable[[float], str] = _integer_text

    def of(self, reading: Reading) -> float | None:
        """Return the value; None if it is unknown."""
        assert self.value is not None, f"the column {self.title} has no number"
        return self.value(reading)

    def text(self, reading: Reading) -> str:
        """Return the value as text. Unknown is never shown as 0."""
        return UNKNOWN if (value := self.of(reading)) is None else self.format(value)


def commit_index(frame: ClusterFrame, group: int) -> int | None:
    """Return the highest commit index that any node has reported, dead or alive; None if none has.

    In a system of several parts, only the part that serves clients counts.
    """
    indexes = (node_frame.figure("commit", group) for node_frame in frame.serving().nodes)
    return max((index for index in indexes if index is not None), default=None)


def role_notes(frame: ClusterFrame, group: int, standing: Mapping[int, Standing]) -> dict[int, str]:
    """Return the note beside each node's role, such as "deposed" or "cut off"; empty if the role says all.

    `standing` has the state that is shown for each node.
    """
    cut_off: set[int] = set()
    for part_frame in frame.by_part():
        # A voter that cannot take part in the decisions of a known leader is cut off.
        if part_frame.leader(group):
            cut_off |= set(part_frame.deciding(group)) - set(part_frame.present(group))
    if not any(fault.links for fault in frame.faults):
        # No link has a fault, so a node that is catching up is not cut off: the leader's status is just older.
        cut_off -= {node_frame.node for node_frame in frame.nodes if node_frame.returning}
    return {
        # A state outside `_UNEXPLAINED`, such as "killed", already says why the node takes no part.
        node: "cut off" if node in cut_off and state in _UNEXPLAINED else state.note
        for node, state in standing.items()
    }


def votes_note(reading: Reading, room: int = 80) -> str:
    """Return "has 1 vote, needs 2", within `room` characters, for a candidate; empty for other nodes."""
    frame, node_frame, group = reading
    state = node_frame.group(group) if node_frame.fresh else None
    if state is None or state.role not in ("candidate", "pre_candidate") or not state.votes:
        return ""
    peers = frame.around(node_frame.node)
    # During joint consensus, count the set of voters in which the candidate is further from a majority.
    voters = peers.deciding(group, state.votes)
    return votes_needed(len(set(state.votes).intersection(voters)), peers.quorum(group), room)


def proven_state(frame: ClusterFrame, node_frame: NodeFrame, group: int) -> GroupSnapshot | None:
    """Return a node's newest known state of a group; for a leader, with the progress that its followers prove.

    If a follower has an entry of the leader's term, the leader has that entry and all before it
    (Raft §5.3). And a follower's commit index comes from the leader.
    """
    state = node_frame.last_group(group)
    if state is None or state.role != "leader" or node_frame.snapshot is None:
        return state
    for peer in frame.around(node_frame.node).nodes:
        follower = peer.last_group(group)
        if not follower or (follower.leader, follower.term) != (node_frame.node, state.term):
            continue
        # `log` has pairs of a first index and a term, so it ends with the term of the last entry.
        ends_in_leader_term = follower.log and follower.log[-1] == state.term
        if follower.last > state.last and ends_in_leader_term:
            state = replace(state, last=follower.last, log=follower.log, contents=follower.contents)
        if state.commit < follower.commit <= state.last:
            state = replace(state, commit=follower.commit)
    return state


def is_outdated(frame: ClusterFrame, node_frame: NodeFrame, state: GroupSnapshot) -> bool:
    """Tell whether other nodes' statuses show that a node has, or may have, more entries than its `state` says."""
    peers = frame.around(node_frame.node)
    group = state.group
    leader = peers.leader(group)
    leader_state = None if leader is None else peers.node(leader).group(group)
    if leader_state is not None:
        match = next((peer.match for peer in leader_state.peers if peer.node == node_frame.node), 0)
        # The leader knows of more entries on the node, or has replicated to it in a term that `state` predates.
        if match > state.last or (match > 0 and state.term < leader_state.term):
            return True
    commit = commit_index(peers, group) or 0
    if state.last >= commit or not frame.kind.runs_raft:
        return False
    # A committed entry is on a quorum. If fewer statuses show it, some are outdated, and this one may be among them.
    logs = (proven_state(peers, peer, group) for peer in peers.nodes)
    copies_of_commit = sum(log is not None and log.last >= commit for log in logs)
    return copies_of_commit < peers.quorum(group)


def _index_reader(name: str) -> Callable[[Reading], int | None]:
    """Return a function that reads a number of the node's group, such as "term"."""
    return lambda reading: reading.part.figure(name, reading.group)


def _index_reader_with_followers(name: str) -> Callable[[Reading], int | None]:
    """Return a function that reads the index `name` ("last" or "commit") of a node.

    For a running leader, the result is at least its followers' commit index. They have learned that from the leader,
    so a higher one only means that the leader's status is older.
    """

    def read(reading: Reading) -> int | None:
        frame, node_frame, group = reading
        reported = node_frame.figure(name, group)
        state = node_frame.group(group)
        is_running = node_frame.fresh or node_frame.is_overdue
        if reported is None or state is None or state.role != "leader" or not is_running:
            return reported
        index = reported
        for peer in frame.around(node_frame.node).nodes:
            peer_state = peer.group(group)
            if peer_state and (peer_state.leader, peer_state.term) == (node_frame.node, state.term):
                index = max(index, peer.figure("commit", group) or 0)
        return index

    return read


def _behind(reading: Reading) -> int | None:
    """Return how far a node's commit index is below the highest one; None if it is unknown or its status is late."""
    frame, node_frame, group = reading
    if (commit := COMMIT.of(reading)) is None or node_frame.node in frame.late(group):
        return None
    if node_frame.server and node_frame.node in frame.leaders():
        # Real servers are polled at different times, so a follower may seem to be ahead. `COMMIT` corrects
        # that only if the follower names its leader.
        return 0
    return (commit_index(frame.around(node_frame.node), group) or 0) - int(commit)


def _rate_reader(pick: Callable[[NodeRates], float | None]) -> Callable[[Reading], float | None]:
    """Return a function that reads one of the rates of a node with a fresh status."""
    return lambda reading: (
        pick(reading.part.rates) if reading.part.fresh and reading.part.rates else None
    )


def _clients_reader(
    pick: Callable[[Operations], float | None],
) -> Callable[[Reading], float | None]:
    """Return a function that reads one metric of the clients that use the node."""

    def value(reading: Reading) -> float | None:
        frame, node_frame, _ = reading
        operations = (
            frame.clients.by_node.get(frame.names(node_frame.node)) if frame.clients else None
        )
        return None if operations is None else pick(operations)

    return value


def _packets_reader(pick: Callable[[PacketRates], float]) -> Callable[[Reading], float | None]:
    """Return a function that reads one of the packet rates of a node with a fresh status."""
    return lambda reading: (
        pick(reading.part.packets) if reading.part.fresh and reading.part.packets else None
    )


def _busy_percent_reader(*devices: str) -> Callable[[Reading], float | None]:
    """Return a function that reads the utilization of the busiest of these emulated devices."""

    def value(reading: Reading) -> float | None:
        frame, node_frame, _ = reading
        busy = frame.emulation.busy(node_frame.node, *devices) if frame.emulation else None
        return None if busy is None else 100 * busy

    return value


def _resident_mb(reading: Reading) -> float | None:
    """Return the resident memory of the node's process in MB; None if unknown."""
    size = reading.part.process.rss_bytes
    return None if size is None else size / 1e6


def _megabytes(value: float) -> str:
    return megabytes(value * 1e6)


_WRITTEN: Final = _rate_reader(lambda rates: rates.shown_bytes_per_s / 1e6)

# fmt: off
NODE: Final = Column("node", "a member of the cluster; commands take this name", header="NODE")
PART: Final = Column("part", "the part of the recipe that the node belongs to", header="PART")
ROLE: Final = Column("role", "leader, follower or candidate, with a note if needed", header="ROLE")
PROCESS: Final = Column("process", "the state of its process, according to the kernel", header="PROCESS")
PID: Final = Column("pid", "the id of its process", lambda reading: reading.part.process.pid, "PID")
TERM: Final = Column("term", "the newest term that it knows", _index_reader("term"), "TERM")
VOTE: Final = Column("vote", "the node that it voted for in this term")
LAST: Final = Column("last", "the index of the last entry in its log", _index_reader_with_followers("last"), lines="last\nindex")
COMMIT: Final = Column("commit", "the last entry that it knows to be committed", _index_reader_with_followers("commit"), "COMMIT", "commit\nindex")
APPLIED: Final = Column("applied", "the last entry that it has applied", _index_reader("applied"), "APPLIED")
BEHIND: Final = Column("behind", "the highest commit index of any node, minus its own", _behind, "BEHIND", "entries\nbehind")
TIME_BEHIND: Final = Column("time behind", "how old its commit index is, or its time to catch up", lines="time\nbehind")
WAL_RATE: Final = Column("MB/s", "megabytes that it wrote to its logs in the last second", _WRITTEN, "MB/S", "WAL\nMB/s", _megabytes)
PER_FSYNC: Final = Column(
    "entries/fsync", "entries and records that shared one fsync of its logs",
    _rate_reader(lambda rates: rates.shown_entries_per_fsync), "ENT/FSYNC", "entries\n/fsync", short_number,
)
FSYNCS: Final = Column("fsyncs/s", "its fsyncs in the last second", _rate_reader(lambda rates: rates.shown_fsyncs_per_s), "FSYNC/S", "fsyncs\nper s")
FSYNC_TIMES: Final = Column("fsync ms", "the median and the 99th percentile of an fsync's time", lines="fsync ms\np50/p99")
TRAFFIC: Final = Column("net B/s", "bytes per second from and to peers and clients", lines="net B/s\nin/out")
REPLIES: Final = Column("replies/s", "its replies to clients in the last second, without errors", lines="replies\nper s")
CPU: Final = Column("CPU %", "the share of one core that its process uses", lambda reading: reading.part.process.cpu_percent, "CPU%", "CPU\n%")
MEMORY: Final = Column("RSS MB", "the resident memory of its process", _resident_mb, "RSS MB", "RSS\nMB")
TIMER: Final = Column("timer", "the time left until it starts an election", lines="election\ntimer")
CLOCK: Final = Column("clock", "how far faults have moved its clock")
DISK_RATE: Final = Column("MB/s", "megabytes that it wrote to its files in the last second", _WRITTEN, "MB/S", "disk\nMB/s", _megabytes)
FSYNC_MEDIAN: Final = Column("ms", "the median time of an fsync")
BYTES_PER_FSYNC: Final = Column("B/fsync", "the bytes that it wrote, divided by its fsyncs", lines="bytes\n/fsync")
UNSYNCED: Final = Column("unsynced", "the written bytes that a power cut would lose now", lines="bytes\nunsynced")
OPERATIONS: Final = Column("ops/s", "its clients' answered operations in the last second", _clients_reader(lambda operations: operations.answered_per_s))
ERRORS: Final = Column("errors/s", "its clients' errors and timeouts in the last second", _clients_reader(lambda operations: operations.errors_per_s))
LATENCY: Final = Column("p99(ms)", "the 99th percentile of the latency of its replies to clients", _clients_reader(lambda operations: operations.p99_ms), format=short_number)
WAITING: Final = Column("waiting", "operations of its clients that have no answer yet", _clients_reader(lambda operations: operations.waiting))
PACKETS_OUT: Final = Column("out/s", "packets that it sent in the last second", _packets_reader(lambda rates: rates.sent_per_s))
PACKETS_IN: Final = Column("in/s", "packets that it received in the last second", _packets_reader(lambda rates: rates.received_per_s))
DROPPED: Final = Column("dropped/s", "packets that it sent, and that did not arrive", _packets_reader(lambda rates: rates.dropped_per_s))
REGION: Final = Column("region", "where its emulated machine is", header="REGION")
DISK_USE: Final = Column("disk %", "how much of the time its emulated disk works or syncs", _busy_percent_reader("disk"), "DISK%")
NIC_USE: Final = Column("NIC %", "how busy its NIC is, in the busier direction", _busy_percent_reader("sent", "received"), "NIC%")
OF_TRAFFIC: Final = OPERATIONS, ERRORS, LATENCY, WAITING, PACKETS_OUT, PACKETS_IN, DROPPED

COLUMNS: Final = (
    NODE, PART, ROLE, PROCESS, PID, TERM, VOTE, LAST, COMMIT, APPLIED, BEHIND, TIME_BEHIND, WAL_RATE, PER_FSYNC, FSYNCS,
    FSYNC_TIMES, TRAFFIC, REPLIES, CPU, MEMORY, TIMER, CLOCK, *OF_TRAFFIC, REGION, DISK_USE, NIC_USE, DISK_RATE, FSYNC_MEDIAN,
    BYTES_PER_FSYNC, UNSYNCED,
)
"""The last four are those of a server or program whose files are watched."""
# fmt: on
