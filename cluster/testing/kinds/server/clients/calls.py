"""What each workload asks of a client: its methods, and the types of their answers. No I/O.

The workloads accept any value in a reply, because a node that invents one is wrong. From a client, the text "7" in
place of 7 is a missing conversion, and must not count as an element that the server has lost.
"""

import json
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from cluster.common.exits import UsageError
from cluster.common.text.suggestions import choices, did_you_mean
from cluster.external.maelstrom.services import Body
from cluster.kinds.server.clients.program import MANUAL, FoundClient
from cluster.testing.chaos.workloads import CLIENT_WORKLOADS, GUEST_WORKLOADS
from cluster.testing.chaos.workloads.messages import MALFORMED, Request, outcome_of


class Call(NamedTuple):
    """One method of a client."""

    parameters: tuple[str, ...] = ()
    answer: str = ""
    """Completes "it must return ..."; empty if any answer will do."""
    fits: Callable[[Any], bool] = lambda _: True
    """Gets an answer that the workload has accepted."""
    is_optional: bool = False


def _is_number(value: Any) -> bool:
    return value is None or type(value) is int


def _are_numbers(values: Any) -> bool:
    return set(map(type, values or ())) <= {int}


def _are_records(runs: Any) -> bool:
    return all(_are_numbers(record) for run in (runs or {}).values() for record in run or ())


def _transaction(what: str, fits: Callable[[Any], bool]) -> Mapping[str, Call]:
    answer = f"the steps, with {what} as the value of each read"
    return {
        "txn": Call(("txn",), answer, lambda steps: all(fits(x[2]) for x in steps if x[0] == "r"))
    }


_READ_SET: Final = Call((), "a list of integers", _are_numbers)
_COUNTER: Final = {"add": Call(("delta",)), "read": Call((), "an integer")}
_REGISTER: Final = "an integer or None"
_GRANT: Final = 'True, False, a fencing token or "session"'
CALLS: Final[Mapping[str, Mapping[str, Call]]] = {
    "g-set": {"add": Call(("element",)), "read": _READ_SET},
    "lin-kv": {
        "read": Call(("key",), _REGISTER, _is_number),
        "write": Call(("key", "value")),
        "cas": Call(("key", "old", "new")),
    },
    "txn-list-append": _transaction("a list of integers", _are_numbers),
    "txn-rw-register": _transaction(_REGISTER, _is_number),
    "kafka": {
        "send": Call(("key", "msg"), "the offset, an integer"),
        "poll": Call(("offsets",), "{key: [(offset, message), ...]}, with integers", _are_records),
        "commit_offsets": Call(("offsets",), is_optional=True),
        "list_committed_offsets": Call(("keys",), "{key: offset}", is_optional=True),
    },
    "g-counter": _COUNTER,
    "pn-counter": _COUNTER,
    "broadcast": {
        "broadcast": Call(("message",)),
        "read": _READ_SET,
        "topology": Call(("topology",), is_optional=True),
    },
    "unique-ids": {"generate": Call((), "an id")},
    "echo": {"echo": Call(("echo",), "its argument")},
    # A new workload goes last, so that a client with further methods keeps its default.
    "lock": {
        "acquire": Call(("name", "owner", "seconds"), _GRANT),
        "release": Call(("name", "owner")),
    },
    "queue": {
        "enqueue": Call(("value",)),
        "dequeue": Call((), _REGISTER),
        "ack": Call(("value",), is_optional=True),
    },
    "bank": {
        "transfer": Call(("source", "target", "amount")),
        "read": Call(
            (), "the balances, as a list of integers", lambda x: all(map(_is_number, x or ()))
        ),
    },
}
"""By workload and method. A user's own workload is not listed, so only its own checks apply."""
_OF_ALL: Final = dict.fromkeys(("open", "setup", "close"), Call(is_optional=True))


def check_methods(client: FoundClient, workload: str) -> None:
    """Raise `UsageError` unless a Python client has the methods of a workload."""
    if client.python and (problem := _unfit(client, workload)):
        others = workloads_of(client)
        advice = f"it fits -w {' or '.join(others)}" if others else f"see {MANUAL}"
        raise UsageError(f"--client {client.name}: {problem}; {advice}")


def workload_for(client: FoundClient, wanted: str | None) -> str:
    """Return the workload that the user wants, or else the one that the methods show. Raises `UsageError`."""
    if wanted and wanted not in GUEST_WORKLOADS and wanted not in CLIENT_WORKLOADS:
        raise UsageError(f"the workload {wanted} is not for a client{choices(wanted, CALLS)}")
    if not wanted and not workloads_of(client):
        why = "its methods fit no workload" if client.python else "name its workload"
        raise UsageError(f"--client {client.name}: {why}; add -w and one of: {', '.join(CALLS)}")
    check_methods(client, workload := wanted or workloads_of(client)[0])
    return workload


def workloads_of(client: FoundClient) -> list[str]:
    """Return the workloads whose methods a Python client has, the most likely first."""
    fitting = [workload for workload in CALLS if not _unfit(client, workload)]
    if "add" in client.methods and client.methods["add"].names == ("delta",):
        return [workload for workload in fitting if workload != "g-set"]
    return fitting


def _unfit(client: FoundClient, workload: str) -> str:
    calls = CALLS.get(workload, {})
    for name, call in {**calls, **_OF_ALL}.items():
        wanted = f"{name}({', '.join(('self', *call.parameters))})"
        method = client.methods.get(name)
        if method is None and not call.is_optional:
            near = did_you_mean(name, client.methods.keys() - calls.keys())
            return f"the workload {workload} needs the method {wanted}{near}"
        if method is not None and not method.least <= len(call.parameters) <= method.most:
            return f"`{name}` has the wrong parameters; the workload {workload} calls {wanted}"
    return ""


def wrong_answer(workload: str, request: Request, reply: Body, *, is_python: bool) -> str:
    """Return what is wrong with the form of a reply; empty if nothing is."""
    kind, error = request.body["type"], outcome_of(request, reply).error or ""
    problem = error.removeprefix(f"{MALFORMED}: ") if error.startswith(MALFORMED) else ""
    call = CALLS.get(workload, {}).get(kind)
    if call is not None and call.answer and request.result in reply:
        value = reply[str(request.result)]
        # Go writes an empty list as null. In Python, None is a forgotten `return`.
        is_missing = is_python and value is None and call.answer not in (_REGISTER, _GRANT)
        if (is_python and problem) or is_missing or not (error or call.fits(value)):
            shown = repr(value) if is_python else json.dumps(value)
            return f"`{kind}` returned {shown:.100}; it must return {call.answer}"
    return problem and f"its reply to `{kind}` is wrong: {problem}"
