"""Keeps a program from changing raftdeck's own keys and leases (`node.kv.reserved`) by accident.

The typical accident is a loop that deletes or copies every key of a scan. The client refuses before it sends
anything, so the nodes apply stored entries as they always did.
"""

from cluster.client.bulk import Writes
from cluster.client.types import DefiniteError
from node.kv import model
from node.kv.commands import Operation
from node.kv.reserved import LEASE_IDS, RESERVED_BELOW, is_reserved


def check_write(subject: object) -> None:
    """Raise `DefiniteError` if an operation or a bulk names a reserved key. Reads pass."""
    # Every reserved key sorts below `RESERVED_BELOW`, so a cheap comparison rules out most keys.
    if isinstance(subject, Operation):
        for key in subject.keys:
            if key < RESERVED_BELOW:
                _check_key(key)
    elif isinstance(subject, Writes):
        keys = subject.all_keys()
        if keys and min(keys) < RESERVED_BELOW:
            for key in filter(is_reserved, keys):
                _check_key(key)


def check_request(request: model.Write) -> None:
    """Raise `DefiniteError` if an etcd-style write names a reserved key or lease, in any branch of a transaction.

    A range delete is allowed, because the nodes skip the reserved keys in the range.
    """
    for leaf in model.leaves_of(request):
        if isinstance(leaf, model.Put) or (isinstance(leaf, model.Delete) and not leaf.end):
            _check_key(bytes(leaf.key))
        if (
            isinstance(leaf, model.Put | model.Grant | model.Revoke)
            and int(leaf.lease) in LEASE_IDS
        ):
            raise _refusal(f"lease {leaf.lease:x}")


def _check_key(key: bytes) -> None:
    if is_reserved(key):
        raise _refusal(f"key {key[:100].decode(errors='replace')!r}")


def _refusal(what: str) -> DefiniteError:
    return DefiniteError(
        f"the {what} is reserved for raftdeck's own data; leave it out"
        " (to change it on purpose in Python: client.allowing_reserved())"
    )
