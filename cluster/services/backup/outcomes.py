"""Gives every transaction one outcome in all partitions: the one that group 0 has decided.

The decision also commits the offsets of consumer groups. So a transaction that committed after the saved state
of group 0 is aborted, although its commit markers were found: its input will be processed again.
"""

from collections import Counter
from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from cluster.client.dlog.transactions import State
from cluster.services.backup.logs import Loss
from cluster.services.backup.own_keys import TRANSACTIONS, OwnKeys
from cluster.services.backup.partitions import Rebuilt
from node.dlog.producers import Producers
from node.dlog.records import Marker, Origin

_Name = tuple[int, int]
"""The producer and the number of a transaction."""


class Outcomes:
    """Creating it turns the commit markers of the transactions that cannot be kept into abort markers."""

    def __init__(self, own: OwnKeys, partitions: Sequence[Rebuilt], *, live: bool) -> None:
        """`live`: the stored states of the partitions are older than `own`."""
        self._states, self._partitions = own.decoded(TRANSACTIONS, State), partitions
        self._incomplete = {x for its in partitions if not its.is_whole for x in self._unended(its)}
        self._undone: set[_Name] = set()
        for partition in partitions:
            for copy in partition.copies:
                origin = copy.head.origin
                name = origin.producer, origin.transaction
                is_old = live and copy.head.end <= partition.stored.checkpoint.offset
                is_kept = (is_old or self._is_decided(name)) and name not in self._incomplete
                if origin.marker == "commit" and not is_kept:
                    copy.head = replace(copy.head, origin=replace(origin, marker="abort"))
                    if not live:  # a backup does not promise what commits while it runs
                        self._undone.add(name)

    def _state(self, producer: int) -> State:
        return self._states.get(b"%d" % producer, State())

    def _is_decided(self, name: _Name) -> bool:
        state = self._state(name[0])
        return name[1] < state.number or (name[1] == state.number and state.phase != "open")

    def _unended(self, partition: Rebuilt) -> Iterator[_Name]:
        """Yield the decided transactions whose marker a partition lacks. It may lack records of them too."""
        opened = ((x.producer, x.transaction) for x in partition.producers.open.values())
        yield from filter(self._is_decided, opened)
        newest = {b"%d" % x.producer: x.transaction for x in partition.producers.states()}
        for key, state in self._states.items():
            if _is_committing(state, partition) and newest.get(key, 0) < state.number:
                yield int(key), state.number

    def markers(self, partition: Rebuilt) -> Iterator[Origin]:
        """Yield a marker for each transaction that is open in a partition."""
        for opened in list(partition.producers.open.values()):
            state, name = self._state(opened.producer), (opened.producer, opened.transaction)
            commits = state.number == opened.transaction and _is_committing(state, partition)
            marker: Marker = "commit" if commits and name not in self._incomplete else "abort"
            yield Origin(opened.producer, transaction=opened.transaction, marker=marker)

    def finish(self) -> None:
        """Write the missing markers. Forget producers that are ahead of group 0: they would fence their successors."""
        for partition in self._partitions:
            for origin in self.markers(partition):
                partition.mark(origin)
            partition.producers = Producers(
                known
                for known in partition.producers.states()
                if known.transaction <= self._state(known.producer).number
            )

    def losses(self) -> Iterator[Loss]:
        """Yield the transactions that were aborted, or may have lost records."""
        for state in self._states.values():
            if state.phase == "open":
                yield Loss("transaction", f"the open transaction of {state.name}: it is aborted")
        for producer, number in sorted(self._incomplete):
            yield Loss(
                "transaction",
                f"transaction {number} of {self._name(producer)}: its end is lost in a partition,"
                " so it is aborted in all partitions; group offsets that it committed, and"
                " archived rows, stay",
            )
        for producer, count in sorted(
            Counter(x for x, _ in self._undone - self._incomplete).items()
        ):
            yield Loss(
                "transaction",
                f"the last {count} of the transactions of {self._name(producer)}: their decisions and"
                " group offsets are lost, so they are aborted; archived rows stay",
            )
        logs = {x.log.name for x in self._partitions if x.gaps or not x.is_whole}
        if logs and any(state.number for state in self._states.values()):
            yield Loss(
                "transaction",
                f"a transaction that wrote to lost offsets of {', '.join(sorted(logs))} may be"
                " incomplete: its other records and its group offsets stay",
            )

    def _name(self, producer: int) -> str:
        return self._state(producer).name or f"producer {producer}"


def _is_committing(state: State, partition: Rebuilt) -> bool:
    return (state.phase, state.outcome) == ("ending", "commit") and partition.id in state.partitions
