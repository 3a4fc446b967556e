"""Messages that wait until a person delivers or drops them. Nothing here knows their protocol."""

from collections.abc import Iterator
from typing import Final, NamedTuple

HELD_MAX: Final = 1_000
"""Held messages of one sender: far more than anybody delivers by hand."""
HELD_BYTES_MAX: Final = 64 << 20
"""Eight times the window of one follower. Further frames are dropped."""


class Label(NamedTuple):
    """What a verb knows of a held message. `number` is unique among those of its sender's process."""

    number: int
    to: int
    kind: str
    sent_ns: int
    size: int


class HeldMessages[T]:
    """The held messages of one sender, in the order in which they were added."""

    def __init__(self) -> None:
        self._messages: dict[int, tuple[Label, T]] = {}
        self._bytes = 0

    def __iter__(self) -> Iterator[tuple[Label, T]]:
        return iter(list(self._messages.values()))

    def has_room(self, size: int) -> bool:
        """Tell whether a message of `size` bytes may be added."""
        return len(self._messages) < HELD_MAX and self._bytes + size <= HELD_BYTES_MAX

    def add(self, label: Label, content: T) -> None:
        """Hold a message. The caller has asked `has_room`."""
        assert label.number not in self._messages, "a number names one message"
        self._messages[label.number] = label, content
        self._bytes += label.size

    def get(self, number: int) -> tuple[Label, T] | None:
        """Return a message; None if it is not held."""
        return self._messages.get(number)

    def remove(self, number: int) -> None:
        """Forget a held message."""
        self._bytes -= self._messages.pop(number)[0].size
