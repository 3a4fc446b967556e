"""A view of a dictionary's values that can be indexed."""

from collections.abc import Iterator, ValuesView
from itertools import islice
from typing import Any, override


class IndexedValues[Value](ValuesView[Value]):
    """The values of a dictionary, with an index like a deque: fast at both ends."""

    __slots__ = ("_values",)

    def __init__(self, mapping: dict[Any, Value]) -> None:
        super().__init__(mapping)
        self._values = mapping.values()

    @override
    def __iter__(self) -> Iterator[Value]:
        return iter(self._values)

    def __reversed__(self) -> Iterator[Value]:
        return reversed(self._values)

    def __getitem__(self, index: int) -> Value:
        """Return the value at `index`, by iterating from the front, or from the back if `index` is negative."""
        if index < 0:
            # Index -1 skips no value from the back, -2 skips one, and so on.
            from_index = islice(reversed(self), -index - 1, None)
        else:
            from_index = islice(self, index, None)
        # Return the first value, if there is one.
        for value in from_index:
            return value
        raise IndexError(f"index {index} is out of range")
