"""The roles of Kafka's brokers. They follow from the sessions, so all readers agree."""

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
        """Return those with the oldest session. So a broker that returns takes no role back."""
        returned = {x.node: x.ended or 0 for x in self.absences}
        since = {node: returned.get(node, 0) for node in nodes if node in self.registered}
        return [node for node in since if since[node] == min(since.values())]

    def roles(self, partition: int, replicas: Sequence[int]) -> Roles:
        """Elect the first replica that is in sync. The last one stays in sync when it is fenced."""
        since = self._since_creation(partition)
        if (last := since._awaited(replicas)) is not None:  # there is no unclean election
            return Roles(NO_LEADER, tuple(replicas), (last,))
        in_sync = tuple(node for node in replicas if node in self.registered)
        chosen = [node for its, node in self.moved if its == partition and node in in_sync]
        return Roles([*chosen, *since.seniors(in_sync), NO_LEADER][0], tuple(replicas), in_sync)

    def _since_creation(self, partition: int) -> BrokerSessions:
        """Leave out the absences that had ended before a partition existed."""
        if not self.absences or self.created is None:
            return self
        place = bisect_left(self.created, (partition, 0))
        at = dict(self.created[place : place + 1]).get(partition, inf)
        return replace(self, absences=tuple(x for x in self.absences if (x.ended or inf) >= at))

    def _awaited(self, replicas: Sequence[int]) -> int | None:
        """Return the last replica in sync, if it is fenced. No other can catch up before it returns."""
        away = [x for x in self.absences if x.node in replicas]
        changes = [(at, x.node) for x in away for at in (x.began, x.ended) if at is not None]
        registered = set(replicas)
        last = None
        for _, node in sorted(changes):
            registered ^= {node}
            if node == last:
                last = None
            elif last is None and not registered:
                last = node
        return last


def coordinator(name: str, able: Sequence[int], sessions: BrokerSessions) -> int:
    """Return the broker for a group or a transactional id. The loss of one moves only its own names."""
    from hashlib import sha256  # it loads OpenSSL, which `raftdeck status` does not need

    able = [node for node in able if node not in sessions.relieved] or able
    key = name.encode(errors="replace")
    nodes = sessions.seniors(able)
    return max(nodes or able, key=lambda node: sha256(b"%d/%b" % (node, key)).digest())
