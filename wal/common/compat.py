"""What earlier releases of `wal` offered, as thin aliases. Old paths and names are in `wal.common.moved`."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterator, Mapping, ValuesView
from functools import wraps
from itertools import islice
from typing import Any, Final, TypeVar

from wal.common.quantiles import QuantileWindow

_Class = TypeVar("_Class", bound=type)
_Value = TypeVar("_Value")


def also_takes(
    old_order: tuple[str, ...],
    is_old: Callable[[tuple[Any, ...]], bool],
    translate: Callable[[dict[str, Any]], None] | None = None,
) -> Callable[[_Class], _Class]:
    """Return a class decorator: the class also takes the arguments of an earlier release.

    `is_old` tells whether positional arguments are in the old order, and raises TypeError if it cannot.
    `translate` replaces old keywords in place.
    """

    def decorate(cls: _Class) -> _Class:
        init = vars(cls)["__init__"]

        @wraps(init)
        def either(self: object, *given: Any, **named: Any) -> None:
            if len(given) <= len(old_order) and is_old(given):
                given, named = (), dict(**dict(zip(old_order, given, strict=False)), **named)
            if translate is not None:
                translate(named)
            init(self, *given, **named)

        for name, value in (("__init__", either), ("_old_order", old_order)):
            setattr(cls, name, value)
        return cls

    return decorate


_POLICY_ORDER: Final = (
    "segment_bytes", "fill_step_bytes", "prepare", "spare_segments_max", "job_bytes_max", "job_records_max",
    "queue_bytes_max", "commit", "gather_us", "gather_records", "gather_bytes", "sync", "io", "driver",
    "page_cache", "writeback_bytes",
)  # fmt: skip


def _is_old_policy(given: tuple[Any, ...]) -> bool:
    """`reserve_bytes` came in at the fifth place. Only the eighth shows it: `commit` is a text."""
    if len(given) <= _POLICY_ORDER.index("job_bytes_max"):
        return False
    if len(given) <= (commit := _POLICY_ORDER.index("commit")):
        raise TypeError(
            "SyncPolicy: the fifth positional argument is job_bytes_max in one release and"
            " reserve_bytes in the next; pass it and all later arguments by keyword"
        )
    return isinstance(given[commit], str)


old_policy_arguments: Final = also_takes(_POLICY_ORDER, _is_old_policy)


def _translate_begun(named: dict[str, Any]) -> None:
    if named.pop("begun", False):  # every log that has a segment ends after position 1
        named["known_end"] = named.get("known_end") or 1


_OPEN_ORDER: Final = ("policy", "make_driver", "draw_uid", "clock", "recovery", "begun")


def old_open_arguments(cls: _Class) -> _Class:
    """Give `OpenOptions` the argument and the attribute `begun`."""
    cls.begun = property(lambda self: self.known_end > 0)  # type: ignore[attr-defined]  # an old name
    return also_takes(_OPEN_ORDER, _ends_with_bool, _translate_begun)(cls)


def _ends_with_bool(given: tuple[Any, ...]) -> bool:
    return bool(given) and isinstance(given[-1], bool)


def _translate_batches(named: dict[str, Any]) -> None:
    if "batches" in named:
        refs = list(named.pop("batches"))
        segments: dict[int, int] = {}
        for ref in refs:
            segments[ref.position >> 32] = segments.get(ref.position >> 32, 0) + 1
        empty = max(named.get("elsewhere", 0), named.get("released_index", 0))
        named["last_index"] = refs[-1].last_index if refs else empty
        named |= {"by_base": {ref.base_index: ref for ref in refs}, "segments": segments}


_GROUP_ORDER: Final = (
    "term", "vote", "config", "released_index", "released_term", "batches", "elsewhere", "copied",
)  # fmt: skip
_BATCHES: Final = _GROUP_ORDER.index("batches")
old_group_arguments: Final = also_takes(
    _GROUP_ORDER,
    lambda given: len(given) > _BATCHES and not isinstance(given[_BATCHES], int),
    _translate_batches,
)


class IndexedValues(ValuesView[_Value]):
    """The values of a dictionary, with an index like a deque: fast at both ends."""

    __slots__ = ("_values",)

    def __init__(self, mapping: dict[Any, _Value]) -> None:
        super().__init__(mapping)
        self._values = mapping.values()

    def __iter__(self) -> Iterator[_Value]:
        return iter(self._values)

    def __reversed__(self) -> Iterator[_Value]:
        return reversed(self._values)

    def __getitem__(self, index: int) -> _Value:
        values, skip = (reversed(self), -index - 1) if index < 0 else (iter(self), index)
        for value in islice(values, skip, None):
            return value
        raise IndexError(f"index {index} is out of range")


class _Fields:
    """Makes `__dataclass_fields__` when it is first asked for."""

    def __get__(self, instance: object, cls: Any) -> Mapping[str, Any]:
        twin = dataclasses.make_dataclass(cls.__name__, cls.__struct_fields__)
        cls.__dataclass_fields__ = fields = {x.name: x for x in dataclasses.fields(twin)}
        return fields


def was_dataclass(struct: _Class) -> _Class:
    """Let `dataclasses.asdict`, `replace` and `fields` work on a `msgspec.Struct`."""
    struct.__dataclass_fields__ = _Fields()  # type: ignore[attr-defined]  # what makes a dataclass
    return struct


class SyncTimes(QuantileWindow):
    """The last `size` times. A log now uses `wal.common.quantiles.RecentTimes`."""

    def __init__(self, size: int = 256) -> None:
        super().__init__(size)
        self.recent = self._ring

    def quantiles(self, *fractions: float) -> list[int]:
        """Return the quantiles of the kept times; 0 without times."""
        return [self.quantile(fraction) for fraction in fractions]
