"""Keeps raftdeck's own keys and leases (`node.kv.reserved`) from etcd's clients. `Member` applies it to every call.

The node leaves the keys out of ranges and transactions, because it counts and limits them. The gateway does the rest.
"""

from grpc import StatusCode
from msgspec.structs import astuple, replace

from cluster.services.etcd.messages import CallError
from node.kv import commands, model
from node.kv.reserved import LEASE_IDS, Scope, is_reserved

_WITH_LEASE = (model.Put, model.Revoke, model.KeepAlive, model.TimeToLive)


def user_write(request: model.Write) -> commands.Operation:
    """Return the operation for a client's request. Raises `CallError` and `RefusedError`."""
    operation = commands.request(request, scope=Scope.ETCD)
    for leaf in model.leaves_of(request):
        if isinstance(leaf, model.Put) and is_reserved(leaf.key):
            raise _refusal(f"key {leaf.key[:100].decode(errors='replace')!r}")
        if isinstance(leaf, model.Grant) and leaf.lease in LEASE_IDS:
            raise _refusal(f"lease id {leaf.lease:x}")
        if isinstance(leaf, _WITH_LEASE) and leaf.lease in LEASE_IDS:
            raise model.RefusedError(model.Why.LEASE_NOT_FOUND)
    return operation


def user_query(query: model.Read) -> model.Read:
    """Return the query that the node gets. Give its result to `user_result`."""
    return model.ReadUserPage(*astuple(query)) if isinstance(query, model.ReadPage) else query


def user_result(result: model.StoreResult) -> model.StoreResult:
    """Return the result of a query without the events and leases of raftdeck."""
    if result.events:
        return replace(result, events=[x for x in result.events if not is_reserved(x.item.key)])
    if result.leases:
        return replace(result, leases=[x for x in result.leases if x not in LEASE_IDS])
    return result


def _refusal(what: str) -> CallError:
    text = f"the {what} is reserved for raftdeck's own data; choose another one"
    return CallError(StatusCode.INVALID_ARGUMENT, text)
