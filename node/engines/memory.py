"""The engine `memory`: a dictionary. It holds values of any type, so nothing is encoded."""

from __future__ import annotations

import gc
from collections.abc import Generator, Iterable, Iterator
from itertools import chain
from typing import Final

from node.engines.index import KeyIndex
from node.engines.protocol import Change, Engine, EngineStats, Row, V

COLLECTED_KEYS_MAX: Final = 50_000
"""Python's garbage collector would visit each key of a new copy in its next pass, which stops the node for
200 ms per million keys. So it is told to ignore larger copies (`gc.freeze`)."""


class MemoryEngine(Engine[V]):
    """See `Engine`. Nothing outlives the process."""

    def __init__(self) -> None:
        self._values: dict[bytes, V] = {}
        self._index = KeyIndex()
        if type(self) is MemoryEngine:  # every put calls `get`, but a subclass may override it
            self.get = self._values.get  # type: ignore[method-assign, assignment]  # the same result

    def get(self, key: bytes) -> V | None:
        """See `Engine.get`."""
        return self._values.get(key)

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, V]]:
        """See `Engine.scan`."""
        value_of = self._values.__getitem__
        # The values of each run of keys are fetched in one C loop, which is faster (`index.RUN_KEYS`).
        runs = self._index.between(start, end)
        row_runs = (zip(keys, list(map(value_of, keys)), strict=True) for keys in runs)
        return chain.from_iterable(row_runs)

    def batch(self, changes: Iterable[Change[V]], time_ms: int = 0) -> None:
        """See `Engine.batch`."""
        values = self._values
        removed: list[bytes] = []  # the index removes many keys at once faster
        for key, value in changes:
            if value is not None:
                if key not in values:
                    if removed:  # this batch may have deleted the key, which is still in the index
                        self._index.discard_all(removed)
                        removed.clear()
                    self._index.add(key)
                values[key] = value
            elif values.pop(key, None) is not None:
                removed.append(key)
        if removed:
            self._index.discard_all(removed)

    def snapshot(self) -> Generator[Row[V]]:
        """Yield all rows from a shallow copy. A value that is replaced meanwhile is freed once it was yielded."""
        keys = list(self._values)
        values = list(self._values.values())
        if len(keys) > COLLECTED_KEYS_MAX:
            gc.freeze()
        while keys:
            yield keys.pop(), values.pop(), 0

    def flush(self) -> None:
        """Do nothing: there is no file."""

    def stats(self) -> EngineStats:
        """Return zeros: there is no file."""
        return EngineStats()

    def close(self) -> None:
        """Do nothing: there is no file."""
