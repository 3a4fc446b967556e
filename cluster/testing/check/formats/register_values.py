"""Settles what the operations on a register mean, where histories of other tools differ."""

from dataclasses import replace
from typing import Final

from cluster.testing.check.formats.values import Boolean
from cluster.testing.check.history import READS, History, HistoryError, Status

_ACKNOWLEDGEMENTS: Final = (None, "", "ok", "OK")


def settle_values(history: History) -> History:
    """Return a history in which each write has its value in the invocation. Raises HistoryError.

    Knossos takes that value from the completion, so the two must not disagree. If most do, the
    completions hold something else, such as revisions.
    """
    operations = list(history.operations)
    repeated, differing, late = 0, [], []
    for place, op in enumerate(operations):
        if op.f not in ("write", "cas") or op.status is not Status.OK:
            continue
        if op.result == op.argument:
            repeated += 1
        elif op.f == "cas" and op.result is Boolean.FALSE:
            raise HistoryError(op.line, f"{op} ends with ok and false; end a refused cas with fail")
        elif op.result is Boolean.TRUE or op.result in _ACKNOWLEDGEMENTS:
            continue
        elif op.argument is None:
            late.append(place)
        else:
            differing.append(op)
    if not differing:
        for place in late:
            operations[place] = replace(operations[place], argument=operations[place].result)
    elif len(differing) <= repeated:
        op = differing[0]
        raise HistoryError(op.line, f"{op} ends with another value; give both events the same one")
    else:
        history.warn(f"ignored the values in the completions of writes, as in {differing[0]}")
    return replace(history, operations=operations)


def check_keys(history: History) -> None:
    """Refuse reads or writes that have lost their key: they would pass as an object of their own."""
    keyless = [op for op in history.operations if op.key is None]
    if len(keyless) < len(history.operations) and len({op.f in READS for op in keyless}) == 1:
        raise HistoryError(keyless[0].line, f"{keyless[0]} has no key, unlike others; add its key")
