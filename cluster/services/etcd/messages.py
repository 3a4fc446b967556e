"""Translates between etcd's protobuf messages and `node.kv.model`. A dictionary stands for an inner message."""

from typing import Any, Final

from grpc import StatusCode
from msgspec.structs import asdict

from cluster.client.paging import ALL
from node.kv.model import (
    Compare,
    Delete,
    Item,
    KeyEvent,
    Put,
    Select,
    Step,
    StoreResult,
    Txn,
    Why,
    arranged,
)

Fields = dict[str, Any]

CODES: Final = {
    Why.COMPACTED: StatusCode.OUT_OF_RANGE,
    Why.FUTURE: StatusCode.OUT_OF_RANGE,
    Why.TTL_TOO_LARGE: StatusCode.OUT_OF_RANGE,
    Why.NO_SPACE: StatusCode.RESOURCE_EXHAUSTED,
    Why.RESULT_TOO_LARGE: StatusCode.RESOURCE_EXHAUSTED,
    Why.TOO_MUCH_WORK: StatusCode.RESOURCE_EXHAUSTED,
    Why.CORRUPT: StatusCode.DATA_LOSS,
    Why.LEASE_NOT_FOUND: StatusCode.NOT_FOUND,
    Why.LEASE_EXISTS: StatusCode.FAILED_PRECONDITION,
}
"""Every other refusal is INVALID_ARGUMENT (etcd's rpctypes/error.go)."""

# The values of the enumerations in rpc.proto, in order.
_SORT_TARGETS: Final = ("key", "version", "create_revision", "mod_revision", "value")
_COMPARE_TARGETS: Final = ("version", "create_revision", "mod_revision", "value", "lease")
_RELATIONS: Final = ("=", ">", "<", "!=")
ALARMS: Final = ("NONE", "NOSPACE", "CORRUPT")


class CallError(Exception):
    """Ends a call with a code of gRPC and a text of etcd. The client gets `details`."""

    def __init__(self, code: StatusCode, text: str, *, prefix: str = "etcdserver: ") -> None:
        super().__init__(text)
        self.code = code
        self.details = prefix + text

    @property
    def cancel_reason(self) -> str:
        """The same error in the reply to a refused watch."""
        return f"rpc error: code = {self.code.name.title().replace('_', '')} desc = {self.details}"


def named(names: tuple[str, ...], number: int) -> Any:
    """Return the name of a value of an enumeration. Raises `CallError`."""
    if not 0 <= number < len(names):
        raise CallError(StatusCode.INVALID_ARGUMENT, f"{number} is not one of: {', '.join(names)}")
    return names[number]


def step_of(sent: Any) -> Step:
    """Return a RangeRequest, PutRequest, DeleteRangeRequest, TxnRequest or RequestOp as a step."""
    match type(sent).__name__:
        case "PutRequest":
            return Put(
                sent.key, sent.value, sent.lease, sent.prev_kv, sent.ignore_value, sent.ignore_lease
            )
        case "RangeRequest" if _limits_before_sorting(sent):
            return Select(sent.key, sent.range_end, sent.revision, min(sent.limit, ALL) + 1)
        case "RangeRequest":
            return _select_of(sent)
        case "DeleteRangeRequest":
            return Delete(sent.key, sent.range_end, sent.prev_kv)
        case "TxnRequest":
            compares = list(map(_compare_of, sent.compare))
            return Txn(compares, list(map(step_of, sent.success)), list(map(step_of, sent.failure)))
    if (kind := sent.WhichOneof("request")) is None:
        raise CallError(StatusCode.INVALID_ARGUMENT, Why.KEY_NOT_FOUND)
    return step_of(getattr(sent, kind))


def _select_of(sent: Any) -> Select:
    return Select(
        sent.key,
        sent.range_end,
        sent.revision,
        sent.limit,
        sort_by=named(_SORT_TARGETS, sent.sort_target),
        descending=sent.sort_order == sent.DESCEND,
        keys_only=sent.keys_only,
        count_only=sent.count_only,
        modified=(sent.min_mod_revision, sent.max_mod_revision),
        created=(sent.min_create_revision, sent.max_create_revision),
    )


def _limits_before_sorting(sent: Any) -> bool:
    """With a sort target but no order and no filter, etcd sorts only the first `limit` + 1 keys."""
    if not sent.sort_target or sent.sort_order or sent.limit <= 0:
        return False
    select = _select_of(sent)
    return not any((select.count_only, *select.modified, *select.created))


def _compare_of(sent: Any) -> Compare:
    field, relation = named(_COMPARE_TARGETS, sent.target), named(_RELATIONS, sent.result)
    return Compare(sent.key, field, relation, getattr(sent, field), sent.range_end)


def is_read_only(txn: Any) -> bool:
    """Tell whether etcd answers a TxnRequest without its log. It never does that for a nested one."""
    return all(op.HasField("request_range") for op in (*txn.success, *txn.failure))


def is_serializable(txn: Any) -> bool:
    """Tell whether a read-only TxnRequest needs no quorum. As in etcd, one without ranges needs none."""
    return all(op.request_range.serializable for op in (*txn.success, *txn.failure))


def response_of(sent: Any, result: StoreResult) -> Fields:
    """Return the response to a request that `step_of` has translated, without its header."""
    items, more = result.items, result.more
    match type(sent).__name__:
        case "PutRequest":
            return {"prev_kv": _key_value(items[0])} if items else {}
        case "RangeRequest":
            if _limits_before_sorting(sent):
                items, more = arranged(_select_of(sent), items)
            return {"kvs": list(map(_key_value, items)), "more": more, "count": result.count}
        case "DeleteRangeRequest":
            return {"deleted": result.count, "prev_kvs": list(map(_key_value, items))}
    inner = map(
        _inner, sent.success if result.succeeded else sent.failure, result.results, strict=False
    )
    return {"succeeded": result.succeeded, "responses": list(inner)}


def _inner(op: Any, result: StoreResult) -> Fields:
    kind = op.WhichOneof("request")
    header = {} if kind == "request_txn" else {"revision": result.revision}
    fields = {"header": header, **response_of(getattr(op, kind), result)}
    return {kind.replace("request", "response"): fields}


def event_of(event: KeyEvent, *, with_previous: bool) -> Fields:
    """Return an event of a watch."""
    previous = _key_value(event.previous) if with_previous and event.previous else None
    return {"type": event_type(event), "kv": _key_value(event.item), "prev_kv": previous}


def event_type(event: KeyEvent) -> int:
    """Return 0 for a put and 1 for a delete. The filters of a watch have the same numbers."""
    return int(not event.item.version)


def _key_value(item: Item) -> Fields:
    return asdict(item)  # `Item` has the field names of etcd's KeyValue
