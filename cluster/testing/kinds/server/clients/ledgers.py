"""How the knob `load` writes a unique number with the requests of a workload, and finds it again. No I/O."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, NamedTuple

from cluster.common.exits import UsageError
from cluster.external.maelstrom.services import Body
from cluster.kinds.server.clients.program import FoundClient
from cluster.testing.chaos.workloads.messages import Request, array, mapping, whole_number
from cluster.testing.kinds.server.clients.calls import workload_for

Ask = Callable[[Request], Any]
"""Returns the value of the reply, or raises."""
Written = Mapping[int, Any]
"""The acknowledged numbers, each with the answer to its write."""
_PER_LIST: Final = 64
_PER_TRANSACTION: Final = 16
_LOG: Final = "0"


class Ledger(NamedTuple):
    """The two things that the load needs from a workload."""

    write: Callable[[int], Request]
    find: Callable[[Ask, Written], Iterable[int]]
    """Returns at least those of the numbers that the server has."""


def _of_set(kind: str, field: str, result: str) -> Ledger:
    return Ledger(
        lambda number: Request({"type": kind, field: number}),
        lambda ask, _: ask(Request({"type": "read"}, result=result, check=array)),
    )


def _find_keys(ask: Ask, written: Written) -> Iterable[int]:
    return [ask(Request({"type": "read", "key": number}, result="value")) for number in written]


def _transaction(steps: list[list[Any]]) -> Request:
    return Request({"type": "txn", "txn": steps}, result="txn", check=array)


def _of_transactions(f: str, per_key: int) -> Ledger:
    def find(ask: Ask, written: Written) -> Iterable[int]:
        keys = sorted({number // per_key for number in written})
        for first in range(0, len(keys), _PER_TRANSACTION):
            reads = [["r", key, None] for key in keys[first : first + _PER_TRANSACTION]]
            for *_, value in ask(_transaction(reads)):
                yield from value if isinstance(value, list) else [value]

    return Ledger(lambda number: _transaction([[f, number // per_key, number]]), find)


def _send(number: int) -> Request:
    body: Body = {"type": "send", "key": _LOG, "msg": number}
    return Request(body, result="offset", check=whole_number)


def _find_records(ask: Ask, written: Written) -> Iterable[int]:
    start = min(written.values())
    while True:
        poll = Request({"type": "poll", "offsets": {_LOG: start}}, result="msgs", check=mapping)
        if not (records := [one for one in ask(poll).get(_LOG) or () if one[0] >= start]):
            return
        yield from (message for _, message in records)
        start = max(offset for offset, _ in records) + 1


LEDGERS: Final[Mapping[str, Ledger]] = {
    "g-set": _of_set("add", "element", "value"),
    "broadcast": _of_set("broadcast", "message", "messages"),
    "lin-kv": Ledger(lambda n: Request({"type": "write", "key": n, "value": n}), _find_keys),
    "txn-list-append": _of_transactions("append", _PER_LIST),
    "txn-rw-register": _of_transactions("w", 1),
    "kafka": Ledger(_send, _find_records),
}


def workload_of_load(client: FoundClient) -> str:
    """Return the workload whose requests the load sends. Raises `UsageError`."""
    if (workload := workload_for(client, client.workload)) not in LEDGERS:
        raise UsageError(
            f"the load must find each of its writes again, which {workload} cannot do;"
            f" give -w one of: {', '.join(LEDGERS)}"
        )
    return workload
