"""Jepsen's tests of many objects write `[key value]` as the value. This splits the two."""

from collections.abc import Container, Hashable
from dataclasses import replace
from typing import Final

from cluster.testing.check.history import History, HistoryError, Operation, Status

_SHOWN_MAX: Final = 40
_READS: Final = ("read", "get", "dequeue", "drain")


def split_keys(history: History, plain: Container[str] = ("put", "append")) -> History:
    """Split values of the form `[key value]` (Jepsen's `independent`), if the history shows the form.

    A read of one object is invoked with nil. A read of one object among many names its key. If
    nothing is read, a cas of `[key [old new]]` shows the form, or an operation in `plain`: these
    never take a pair as their value. Raises HistoryError if only some operations have the form.
    """
    reads = [op.argument for op in history.operations if op.f in _READS and op.key is None]
    if not any(map(_is_pair, reads)) and (
        None in reads
        or "final" in reads
        or not any(_names_its_key(op, plain) for op in history.operations)
    ):
        return history
    operations = []
    for op in history.operations:
        if not isinstance(op.argument, tuple) or len(op.argument) != 2:
            raise HistoryError(
                op.line, f"expected [key value], as in other lines, got {op.argument!r}"
            )
        key, argument = op.argument
        names_it = isinstance(op.result, tuple) and len(op.result) == 2 and op.result[0] == key
        if op.f in _READS and op.status is Status.OK and op.result is not None and not names_it:
            raise HistoryError(
                op.line,
                f"the result {_shown(op.result)} does not match the key of the request {op.argument!r}",
            )
        result = _last(op.result) if names_it else op.result
        operations.append(replace(op, key=key, argument=argument, result=result))
    return replace(history, operations=_without_versions(operations))


def _shown(value: Hashable) -> str:
    text = repr(value)
    return text if len(text) <= _SHOWN_MAX else f"{text[:_SHOWN_MAX]}…"


def _without_versions(operations: list[Operation]) -> list[Operation]:
    """Drop the version from `[version value]` (Jepsen's tests of etcd), if all operations have one."""
    if not all(map(_has_version, operations)):
        return operations
    return [replace(op, argument=_last(op.argument), result=_last(op.result)) for op in operations]


def _has_version(op: Operation) -> bool:
    """Tell whether an operation is invoked as `[nil value]`; for a cas, as `[nil [old new]]`."""
    if not isinstance(op.argument, tuple) or len(op.argument) != 2 or op.argument[0] is not None:
        return False
    return op.f != "cas" or _is_pair(op.argument[1])


def _last(value: Hashable) -> Hashable:
    return value[1] if isinstance(value, tuple) and len(value) == 2 else value


def _names_its_key(op: Operation, plain: Container[str]) -> bool:
    """Tell whether a write shows that values have the form `[key value]`."""
    if op.key is not None or not _is_pair(op.argument):
        return False
    assert isinstance(op.argument, tuple)
    key, value = op.argument
    if op.f == "cas":
        return _is_pair(value) and not _is_pair(key)
    return op.f in plain


def _is_pair(value: object) -> bool:
    return isinstance(value, tuple) and len(value) == 2
