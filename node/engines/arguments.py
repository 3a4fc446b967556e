"""Checks the arguments of an engine before it changes anything, so that a wrong batch has no effect."""

from collections.abc import Iterable, Mapping

from node.engines.protocol import Change
from wal.arguments import as_bytes, wrong_type


def byte_changes(changes: Iterable[Change[bytes]]) -> list[Change[bytes]]:
    """Check a batch of (key, value) pairs, and return it as a list in which keys and values are `bytes`.

    A value of None, which deletes its key, stays None. Other buffer types are copied, and anything else raises
    TypeError.
    """
    if type(changes) is not list and isinstance(changes, Mapping):  # the first test is faster
        raise wrong_type("changes", "(key, value) pairs, as from items()", changes)
    batch = []
    for change in changes:
        try:
            key, value = change
        except TypeError, ValueError:
            raise wrong_type("each change", "a (key, value) pair", change) from None
        if type(value) is not bytes and value is not None:
            value = as_bytes("value", value)
        if type(key) is not bytes:
            key = as_bytes("key", key)
        batch.append((key, value))
    return batch
