"""The engine `memory`: a dictionary. It holds values of any type, so nothing is encoded."""

import gc
from collections.abc import Generator, Iterable, Iterator
from itertools import chain
from typing import Final, override

from node.engines.index import KeyIndex
from node.engines.protocol import Change, Engine, EngineStats, Row

COLLECTED_KEYS_MAX: Final = 50_000
"""Python's garbage collector would visit each key of a new copy in its next pass, which stops the node for
200 ms per million keys. So it is told to ignore larger copies (`gc.freeze`)."""


class MemoryEngine[V](Engine[V]):
    """See `Engine`. Nothing outlives the process."""

    def __init__(self) -> None:
        """Start empty. A dictionary holds the values, and an index keeps the keys in order for scans."""
        self._values: dict[bytes, V] = {}
        self._index = KeyIndex()
        # `get` is called very often, so use the dictionary's method directly. Not in a subclass, where this would
        # hide an overriding `get`.
        if type(self) is MemoryEngine:
            self.get = self._values.get  # type: ignore[method-assign, assignment]  # the same result

    @override
    def get(self, key: bytes) -> V | None:
        """See `Engine.get`."""
        return self._values.get(key)

    @override
    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, V]]:
        """Yield the (key, value) pairs with start ≤ key < end, in order."""
        value_of = self._values.__getitem__
        # The index yields the keys in short lists, called runs. Fetching all values of a run in one C loop
        # is faster than fetching them one at a time.
        runs = self._index.between(start, end)
        row_runs = (zip(keys, list(map(value_of, keys)), strict=True) for keys in runs)
        return chain.from_iterable(row_runs)

    @override
    def batch(self, changes: Iterable[Change[V]], time_ms: int = 0) -> None:
        """Apply the changes in order, and keep the index of keys up to date. A value of None deletes its key."""
        values = self._values
        # Collect the deleted keys, because the index removes many keys faster in one call.
        removed: list[bytes] = []
        for key, value in changes:
            if value is not None:
                if key not in values:
                    # If this batch has deleted the same key, the index still has it. So remove the collected keys
                    # first.
                    if removed:
                        self._index.discard_all(removed)
                        removed.clear()
                    self._index.add(key)
                values[key] = value
            elif values.pop(key, None) is not None:
                removed.append(key)
        if removed:
            self._index.discard_all(removed)

    @override
    def snapshot(self) -> Generator[Row[V]]:
        """Yield all rows as (key, value, 0) from a shallow copy, so that writes may continue meanwhile.

        Each row is removed from the copy when it is yielded, so that values which were replaced can be freed early.
        """
        keys = list(self._values)
        values = list(self._values.values())
        # Hide large copies from the garbage collector, whose next pass over them would stall the node.
        if len(keys) > COLLECTED_KEYS_MAX:
            gc.freeze()
        while keys:
            yield keys.pop(), values.pop(), 0

    @override
    def flush(self) -> None:
        """Do nothing: there is no file."""

    @override
    def stats(self) -> EngineStats:
        """Return zeros: there is no file."""
        return EngineStats()

    @override
    def close(self) -> None:
        """Do nothing: there is no file."""
