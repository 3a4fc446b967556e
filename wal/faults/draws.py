"""Random numbers that depend only on (seed, stream, counter).

No decision changes the numbers of another one. If a fault is removed from a schedule, or a message from a
link, all other streams stay the same. So a shrunk schedule still gives the same run.
"""

from collections.abc import Sequence

from wal.checksum import crc32c

_MASK = (1 << 64) - 1


def draw(seed: int, stream: int, number: int) -> int:
    """Return the `number`-th 64-bit random value of a stream: SplitMix64's finaliser over the three."""
    return _mixed(_origin(seed, stream) + number)


def _origin(seed: int, stream: int) -> int:
    """Return the counter value at which a stream begins. Large odd factors spread the streams apart."""
    return (seed * 0xD6E8FEB86659FD93 + stream * 0x9E3779B97F4A7C15) & _MASK


def _mixed(value: int) -> int:
    """Hash a counter value to 64 random bits."""
    value &= _MASK
    value = ((value ^ (value >> 32)) * 0xD1B54A32D192ED03) & _MASK
    value = ((value ^ (value >> 30)) * 0xBF58476D1CE4E5B9) & _MASK
    value = ((value ^ (value >> 27)) * 0x94D049BB133111EB) & _MASK
    return value ^ (value >> 31)


class Stream:
    """One named sequence of random values, for one kind of decision about one thing."""

    __slots__ = ("_place",)

    def __init__(self, seed: int, *names: object) -> None:
        """Name the stream, for example `Stream(seed, "loss", source, target)`."""
        self._place = _origin(seed, crc32c("/".join(map(str, names)).encode()))

    def bits(self) -> int:
        """Return the next 64 bits."""
        self._place += 1
        return _mixed(self._place)

    def below(self, bound: int) -> int:
        """Return the next random number in [0, `bound`)."""
        return self.bits() % bound

    def between(self, low: int, high: int) -> int:
        """Return the next random number in [`low`, `high`]."""
        return low + self.bits() % (high - low + 1)

    def chance(self, permille: int) -> bool:
        """Return True in `permille` of a thousand draws."""
        return self.bits() % 1000 < permille

    def pick[T](self, choices: Sequence[T]) -> T:
        """Return one of the choices."""
        return choices[self.bits() % len(choices)]

    def shuffled[T](self, items: Sequence[T]) -> list[T]:
        """Return the items in random order."""
        left = list(items)
        return [left.pop(self.below(len(left))) for _ in range(len(left))]
