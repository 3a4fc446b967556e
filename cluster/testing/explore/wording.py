"""Tells a fault of `explore` in words, and as a line of Python. Pure."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Final

from cluster.common.files.requests import Request
from cluster.common.names import NUMBERED
from cluster.emulator.faults.options import OPTIONS
from cluster.emulator.faults.verbs import keywords
from cluster.testing.chaos.scenario.commands import Fault
from cluster.testing.explore.plan import HOUSEKEEPING

_ORDINALS: Final = "first", "second", "third", "fourth", "fifth", "sixth", "seventh", "eighth", "ninth", "tenth"  # fmt: skip
_TIMEOUTS: Final = "ErrTimeout", "REQUEST_TIMED_OUT"
_EVENTS: Final = {
    "kill": "the leader dies",
    "isolate": "the leader is cut off",
    "expire-lease": "the leases expire",
    "expire-token": "the auth token expires",
    "compact": "etcd compacts its history",
    "rebalance": "the group rebalances",
    "expire-transaction": "the transaction expires",
}
_BEFORE: Final = 4
_AFTER: Final = 7
"""Requests that are shown around the one that a fault has hit."""


def sentence(command: Fault) -> str:
    """Return the fault as a clause: "the second Txn on `balance` is applied and then answered with a timeout"."""
    verb, given = command.verb, command.options
    if "requests" not in given:
        what = _EVENTS.get(verb.word, f"`{command}` strikes")
        return f"{what} at the end of the block"
    nth, subject = int(given.get("nth", 1)), given.get("key") or given.get("topic")
    request = str(given["requests"]) + (f" on `{subject}`" if subject else "")
    request = f"the {_ORDINALS[nth - 1]} {request}" if nth <= 10 else f"{request} number {nth:,}"
    error = given.get("error", _TIMEOUTS[0])
    answer = "a timeout" if error in _TIMEOUTS else error
    if given.get("event") == "compact" and given["requests"] != "Watch":
        return f"the watches lag behind {request}, and etcd compacts its history"
    if verb.word == "before":
        return f"{_EVENTS[str(given['event'])]} just before {request}"
    if verb.word == "fail":
        return f"{request} is not applied, and is answered with {answer}"
    if verb.word == "fail-after":
        return f"{request} is applied and then answered with {answer}"
    if given.get("reset_ms") == 0:
        return f"{request} is applied, and its connection breaks before the reply"
    return f"{request} is applied, and its reply is lost"


def as_it_struck(command: Fault, requests: Sequence[Request], fault: int) -> Fault:
    """Return the command for a `sentence` on the key that was hit. `--nth` also counts longer keys with its prefix."""
    hit = next((x for x, one in enumerate(requests) if one.fault == fault), None)
    if hit is None or requests[hit].title != f"{requests[hit].method} {command.options.get('key')}":
        return command
    nth = sum(one.title == requests[hit].title for one in requests[: hit + 1])
    return command.with_options(nth=nth)


def python_line(command: Fault, variable: str = "cluster") -> str:
    """Return the call that injects the fault in an ordinary test, whose `variable` holds the cluster."""
    verb, selector, given = command.verb, command.selector, command.options
    words = [json.dumps(x) for x in (selector, *(given[name] for name in verb.arguments))]
    for keyword, name in keywords(verb).items():
        if name in given and name not in verb.arguments:
            value = int(given[name]) / 1000 if OPTIONS[name].kind == "TIME" else given[name]
            words.append(f"{keyword}={json.dumps(value, ensure_ascii=False).removesuffix('.0')}")
    return f"{variable}.{verb.group}.{verb.method}({', '.join(words)})"


def around(requests: Sequence[Request], fault: int) -> list[str]:
    """Return a table of the requests near the one that a fault has hit, or else of the last ones."""
    rows: list[Request] = []
    for one in requests:
        is_repeated = rows and (rows[-1].title, rows[-1].outcome) == (one.title, one.outcome)
        is_noise = one.method in (*HOUSEKEEPING, "Heartbeat") or (
            is_repeated and one.method == "Fetch"
        )
        if one.fault == fault or not is_noise:
            rows.append(one)
    place = next((x for x, one in enumerate(rows) if one.fault == fault), len(rows))
    rows = rows[max(0, place - _BEFORE) : place + _AFTER]
    width = min(40, max((len(one.title) for one in rows), default=0))
    return [
        f"{'>' if one.fault == fault else ' '} {one.began_s:7.3f} s  {NUMBERED(one.node)}  {one.title[:width]:<{width}}  {one.outcome}"
        for one in rows
    ]
