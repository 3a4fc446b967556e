"""Chooses the keys of a workload, and tracks which of them the final reads have shown."""

from collections.abc import Collection, Hashable, Iterator
from itertools import chain, islice
from random import Random


class Keys:
    """The keys in use. A key that has had its share of writes gives way to a new one."""

    def __init__(self, active: int, writes_max: int) -> None:
        self.active = list(range(active))
        self.used = active
        """All keys below this number have been active."""
        self._writes_max = writes_max
        self._writes: dict[int, int] = {}

    def write(self, key: int) -> int:
        """Count a write to an active key, and return its number, from 1."""
        number = self._writes[key] = self._writes.get(key, 0) + 1
        if number >= self._writes_max:
            self.retire(key)
        return number

    def retire(self, key: int) -> None:
        """Replace a key by a new one, if it is still active."""
        if key in self.active:
            self.active[self.active.index(key)] = self.used
            self.used += 1
            self._writes.pop(key, None)

    def retire_all(self) -> None:
        """Replace every active key."""
        for key in list(self.active):
            self.retire(key)

    def recent(self, rng: Random) -> int:
        """Return a key to read: mostly an active one, and sometimes one that gets no more writes."""
        if rng.random() < 0.9:
            return rng.choice(self.active)
        return rng.randrange(max(0, self.used - 3 * len(self.active)), self.used)


def unread_keys(keys: Collection[Hashable]) -> str:
    """Return `Workload.unconfirmed` for keys whose acknowledged writes no final read has shown."""
    if not keys:
        return ""
    count = f"{len(keys):,} keys, such as" if len(keys) > 1 else "the key"
    return f"no node returned the acknowledged writes to {count} {next(iter(keys))}, so they may be lost"


class ReadBack:
    """The final reads of a store. Every node is asked for every written key, and one must answer.

    Followers may refuse all requests, but a node that answers from a state that it has lost is caught.
    """

    def __init__(self) -> None:
        self._unread: dict[int, set[Hashable]] = {}
        """By key, the values that a final read must still show. Without any, every answer is enough."""
        self._written: list[int] = []
        self._unasked: dict[str, Iterator[int]] = {}
        """By node. Its clients share the work."""

    def wrote(self, key: int, *values: Hashable) -> None:
        """Note an acknowledged write."""
        if key not in self._unread:
            self._written.append(key)
        self._unread.setdefault(key, set()).update(values)

    def read(self, key: int, *values: Hashable) -> None:
        """Note the answer to a final read."""
        self._unread.get(key, set()).difference_update(values)
        if not self._unread.get(key):
            self._unread.pop(key, None)

    def batches(self, node: str, size: int) -> Iterator[list[int]]:
        """Yield the keys that a node was not asked for yet, and then those that are still unread."""
        unasked = self._unasked.setdefault(node, iter(self._written))
        keys = chain(unasked, (key for key in self._written if key in self._unread))
        while True:
            batch = list(islice(keys, size))
            if not batch:
                return
            yield batch

    def unconfirmed(self) -> str:
        """See `Workload.unconfirmed`."""
        return unread_keys(self._unread)
