"""Computes the roles of Kafka's brokers from their sessions alone, so that all readers agree.

A broker is *registered* while it has a session with the controller, and *fenced* otherwise. An *absence* is a period in
which a broker was fenced.
"""

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from math import inf
from typing import Final, NamedTuple

NO_LEADER: Final = -1


@dataclass(frozen=True, slots=True)
class Absence:
    """A time in which a broker had no session. The numbers only order the changes of sessions."""

    node: int
    began: int
    ended: int | None = None


class Roles(NamedTuple):
    """The brokers of one partition."""

    leader: int
    replicas: tuple[int, ...]
    in_sync: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class BrokerSessions:
    """What Kafka's controller would know. `cluster.emulator.supervisor.observe.controller` keeps it."""

    registered: tuple[int, ...]
    """The brokers with a session. The others are fenced."""
    silent: tuple[int, ...] = ()
    """Those of them that are dead, frozen or cut off."""
    dead: tuple[int, ...] = ()
    """Those whose session belongs to a process that has ended. A new process must wait for its end."""
    absences: tuple[Absence, ...] = ()
    """Those of one broker are in order."""
    moved: tuple[tuple[int, int], ...] = ()
    """The id of a partition, and the leader that a fault has given it."""
    stalled: tuple[int, ...] = ()
    """The brokers whose disks take no write. A sync that hangs does not count, because Kafka waits for none."""
    created: tuple[tuple[int, int], ...] | None = None
    """The id of each known partition, sorted, and its creation among the numbers of `Absence`. Any other partition
    is newer. None: all are older than the absences."""
    relieved: tuple[int, ...] = ()
    """The brokers that a fault keeps from coordinating, as long as another one can."""

    def seniors(self, nodes: Iterable[int]) -> list[int]:
        """Return the brokers among `nodes` that have the oldest session.

        Roles go to these, so a broker that returns takes no role back.
        """
        # A broker's last absence wins. A broker that was never absent has the oldest possible session, 0.
        returned_at = {absence.node: absence.ended or 0 for absence in self.absences}
        session_start = {
            node: returned_at.get(node, 0) for node in nodes if node in self.registered
        }
        oldest = min(session_start.values(), default=0)
        return [node for node, start in session_start.items() if start == oldest]

    def roles(self, partition: int, replicas: Sequence[int]) -> Roles:
        """Return the leader and the in-sync replicas of a partition, as Kafka's controller would choose them.

        The leader is the broker that a fault has chosen, or else the first replica with the oldest
        session.
        """
        sessions = self._since_creation(partition)
        last_in_sync = sessions._awaited(replicas)
        # There is no unclean election: the partition has no leader until its last in-sync replica returns.
        if last_in_sync is not None:
            return Roles(NO_LEADER, tuple(replicas), (last_in_sync,))
        in_sync = tuple(node for node in replicas if node in self.registered)
        moved_to = [node for moved, node in self.moved if moved == partition and node in in_sync]
        candidates = moved_to or sessions.seniors(in_sync)
        leader = candidates[0] if candidates else NO_LEADER
        return Roles(leader, tuple(replicas), in_sync)

    def _since_creation(self, partition: int) -> BrokerSessions:
        """Return the sessions without the absences that had ended before a partition existed."""
        if not self.absences or self.created is None:
            return self
        # Look up the partition in `created`, which is sorted by id.
        index = bisect_left(self.created, (partition, 0))
        created_at = inf  # an unknown partition is newer than all absences
        if index < len(self.created):
            known_partition, known_at = self.created[index]
            if known_partition == partition:
                created_at = known_at
        later = (absence for absence in self.absences if (absence.ended or inf) >= created_at)
        return replace(self, absences=tuple(later))

    def _awaited(self, replicas: Sequence[int]) -> int | None:
        """If all replicas were fenced and the last one to go has not returned, return that one; else None.

        Only that replica was in sync, so no other can catch up before it returns. To find it, replay the ends and
        starts of the replicas' sessions in their order.
        """
        changes = [
            (order, absence.node)
            for absence in self.absences
            if absence.node in replicas
            for order in (absence.began, absence.ended)
            if order is not None
        ]
        registered = set(replicas)
        last_in_sync = None
        for _, node in sorted(changes):
            registered ^= {node}  # each change ends or begins the broker's session
            if node == last_in_sync:
                last_in_sync = None
            elif last_in_sync is None and not registered:
                last_in_sync = node
        return last_in_sync


def coordinator(name: str, able: Sequence[int], sessions: BrokerSessions) -> int:
    """Return the broker that coordinates `name`, a consumer group or a transactional id.

    `able` are the brokers that may have roles. Those with the oldest session are preferred. Rendezvous hashing chooses
    among them, so the loss of a broker moves only that broker's names.
    """
    from hashlib import sha256  # it loads OpenSSL, which `raftdeck status` does not need

    # Skip the brokers that a fault keeps from coordinating, unless no other is left.
    able = [node for node in able if node not in sessions.relieved] or able
    key = name.encode(errors="replace")
    nodes = sessions.seniors(able)
    return max(nodes or able, key=lambda node: sha256(b"%d/%b" % (node, key)).digest())
