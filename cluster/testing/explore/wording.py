"""Tells a fault of `explore` in words, and as a line of Python. Pure."""

import json
import re
from collections.abc import Sequence
from typing import Final

from cluster.common.files.requests import WATCH_EVENT, Request
from cluster.common.names import NUMBERED
from cluster.emulator.faults.apis import HOUSEKEEPING, KAFKA_WRITES, OF_SERVICES, POLLS
from cluster.emulator.faults.options import OPTIONS, Options
from cluster.emulator.faults.verbs import keywords
from cluster.testing.chaos.scenario.commands import Fault
from cluster.testing.explore.attempt import Attempt, Effect
from cluster.testing.explore.plan import Observed
from cluster.testing.explore.targets import is_about

_ORDINALS: Final = (
    "first",
    "second",
    "third",
    "fourth",
    "fifth",
    "sixth",
    "seventh",
    "eighth",
    "ninth",
    "tenth",
)
_TIMEOUTS: Final = "ErrTimeout", "REQUEST_TIMED_OUT"
_EVENTS: Final = {
    "kill": "the leader dies",
    "isolate": "the leader is cut off",
    "reset": "all connections break",
    "cut": "an outage as long as a failover begins",
    "expire-lease": "the leases expire",
    "expire-token": "the auth token expires",
    "compact": "etcd compacts its history",
    "rebalance": "the group rebalances",
    "evict": "the group evicts its members",
    "move-leader": "the partition gets another leader",
    "move-coordinator": "the coordinator moves",
    "expire-transaction": "the transaction expires",
}
_TO_OTHER_BROKERS: Final = {*KAFKA_WRITES} - {"Produce", "DeleteRecords"}
"""They do not go to the leader of a partition."""
_READS: Final = "Range", "Watch", "Fetch", "FindCoordinator", "ListOffsets", "OffsetFetch"
_BEFORE: Final = 4
_AFTER: Final = 6
"""Requests that are shown around the one that a fault has hit."""
_RETRIES_MAX: Final = 3
"""Of its later repetitions that have succeeded, so many are shown too."""
_TITLE_MAX: Final = 40


def sentence(command: Fault, *, is_prefix: bool = False, is_service: bool = False) -> str:
    """Return the fault as a clause: "the second Txn on `balance` is applied and then answered with a timeout".

    `is_prefix` tells that its `--nth` has counted longer keys too.
    """
    verb, given = command.verb.word, command.options
    if "requests" not in given:
        what = _event(verb, given) if verb in _EVENTS else f"`{command}` is injected"
        if topic := command.selector.partition("leader:")[2]:
            what = what.replace("the leader", f"the leader of `{topic}`")
        return f"{what} at the end of the block"
    request = _request(given, is_prefix=is_prefix)
    if _hits_a_copy(command, is_service=is_service):
        return _fate_of_copy(command, "a copy", request)
    if given.get("event") == "compact" and given["requests"] != "Watch":
        return f"the watches lag behind {request}, and etcd compacts its history"
    if verb == "before":
        return f"{_event(str(given['event']), given)} just before {request}"
    if verb == "pause":
        return (
            f"the program pauses at the reply to {request}, until {_event('expire-lease', given)}"
        )
    again = ", and so is the next one" if given.get("times") == 2 else ""
    return f"{request} {_fate(verb, given)}{again}"


def _hits_a_copy(command: Fault, *, is_service: bool) -> bool:
    return command.verb.word in OF_SERVICES or (command.verb.word == "pause" and is_service)


def _fate_of_copy(command: Fault, copy: str, request: str) -> str:
    moment = "after" if command.options.get("applied") else "before"
    end = "served" if command.options["requests"] in _READS else "applied"
    fates = {
        "crash": f"is killed {moment} {request} is {end}",
        "stop": f"gets SIGTERM {moment} {request} is {end}",
        "pause": f"is paused at the reply to {request}",
        "race": f"is overtaken by the other copies just before {request}",
    }
    return f"{copy} {fates[command.verb.word]}"


def _during_pause(observed: Observed) -> str:
    """Return what happens while a copy stands still, as the end of a sentence."""
    methods = {one.method for one in observed.block}
    events = []
    if "LeaseGrant" in methods:
        events.append("its leases have expired")
    if "SyncGroup" in methods:
        events.append("its session has expired")
    if observed.copies > 1:
        events.append("the other copies have acted")
    return f", until {' and '.join(events)}" if events else ""


def _request(given: Options, *, is_prefix: bool, article: str = "the") -> str:
    name = "event of a watch" if given["requests"] == WATCH_EVENT else str(given["requests"])
    if subject := given.get("key") or given.get("topic"):
        name += f" on a key that begins with `{subject}`" if is_prefix else f" on `{subject}`"
    nth = int(given.get("nth", 1))
    if nth <= len(_ORDINALS):
        return f"{article} {_ORDINALS[nth - 1]} {name}"
    return f"{article} {name} number {nth:,}".removeprefix("the ")


def _event(event: str, given: Options) -> str:
    if "lease" in given:
        return f"one lease (--lease {given['lease']}) expires"
    if event == "kill" and given.get("requests") in _TO_OTHER_BROKERS and not given.get("brief"):
        return "its broker dies"
    if given.get("brief"):
        return "its server dies briefly" if event == "kill" else "its server is cut off briefly"
    return _EVENTS[event]


def _fate(verb: str, given: Options) -> str:
    error = given.get("error", _TIMEOUTS[0])
    answer = "a timeout" if error in _TIMEOUTS else error
    fates = {
        "fail": f"is not applied, and is answered with {answer}",
        "fail-after": f"is applied and then answered with {answer}",
        "fail-part": f"with several partitions is answered with {answer} for only the last one",
        "apply-late": "is answered with a timeout, and is applied later",
        "stale-read": "is answered by a member that lags",
    }
    if verb in fates:
        return fates[verb]
    if given["requests"] == WATCH_EVENT:
        return "is lost with its connection"
    if given.get("reset_ms") == 0:
        return "is applied, and its connection breaks before the reply"
    return "is applied, and its reply is lost"


def failure(attempt: Attempt) -> str:
    """Return the sentence on a run that has failed under its fault. It counts as the fault's `--nth` does."""
    assert attempt.trial is not None
    command, requests = attempt.trial.command, attempt.observed.block if attempt.observed else ()
    key = str(command.options.get("key", "")).encode()
    matching = [
        one
        for one in requests[: _place_of_hit(requests, attempt.fault) + 1]
        if one.method == command.options.get("requests")
    ]
    counted = [first for one in matching for first, _ in one.ranges if first.startswith(key)]
    is_prefix = key in counted and len(set(counted)) > 1 and not key.endswith(b"/")
    hit = next((one for one in matching if one.fault == attempt.fault), None)
    if attempt.observed and hit and hit.copy and _hits_a_copy(command, is_service=True):
        subject = str(command.options.get("key") or command.options.get("topic", ""))
        nth = sum(one.copy == hit.copy and is_about(one, subject) for one in matching)
        request = _request({**command.options, "nth": nth}, is_prefix=is_prefix, article="its")
        meanwhile = _during_pause(attempt.observed) if command.verb.word == "pause" else ""
        return f"fails if {_fate_of_copy(command, f'copy {hit.copy}', request)}{meanwhile}"
    if attempt.effect is not Effect.STRUCK:
        return f"fails if {_request(command.options, is_prefix=is_prefix)} is only delayed"
    if sum(one.fault == attempt.fault for one in requests) == 1:
        command = command.with_options(times=1)
    return f"fails if {sentence(command, is_prefix=is_prefix)}"


def explanation(attempt: Attempt) -> list[str]:
    """Return the requests around a fault, and how an ordinary test injects it."""
    assert attempt.trial is not None
    command, variable = attempt.trial.command, attempt.variable
    where = "before" if "requests" in command.options else "after"
    if variable:
        line = f"without explore(), {where} the block: {python_line(command, variable)}"
        ending = f"{variable}.client.heal()"
    else:
        line = f"without --explore, {where} the command: raftdeck {command}"
        ending = "raftdeck client heal all"
    lines = around(attempt.observed.block if attempt.observed else (), attempt.fault)
    lines += attempt.shortcuts
    if variable or not attempt.has_service:  # `run` has a service only with --explore
        lines.append(f"to inject it {line}")
    if command.verb.word == "apply-late" and not attempt.has_service:
        lines.append(f"and to apply the write afterwards: {ending}")
    return lines


def python_line(command: Fault, variable: str = "cluster") -> str:
    """Return the call that injects the fault in an ordinary test, whose `variable` holds the cluster."""
    verb, selector, given = command.verb, command.selector, command.options
    words = [json.dumps(x) for x in (selector, *(given[name] for name in verb.arguments))]
    for keyword, name in keywords(verb).items():
        if name in given and name not in verb.arguments:
            words.append(f"{keyword}={_python_value(name, given[name])}")
    return f"{variable}.{verb.group}.{verb.method}({', '.join(words)})"


def _python_value(option: str, value: int | str) -> str:
    if OPTIONS[option].kind == "TIME":
        return f"{int(value) / 1000:g}"
    if OPTIONS[option].kind == "FLAG":
        return str(bool(value))
    return json.dumps(value, ensure_ascii=False)


def around(requests: Sequence[Request], fault: int) -> list[str]:
    """Return a table of the requests near the one that a fault has hit, with its retries; or else of the last ones."""
    rows = _without_noise(requests, fault)
    hit = _place_of_hit(rows, fault)
    later = range(hit + 1, len(rows))
    retries = [x for x in later if rows[x].title == rows[hit].title and rows[x].is_ok]
    near = range(max(0, hit - _BEFORE), min(len(rows), hit + 1 + _AFTER))
    places = sorted({*near, *retries[:_RETRIES_MAX], *(x for x in later if rows[x].fault == fault)})
    width = min(_TITLE_MAX, max((len(rows[x].title) for x in places), default=0))
    lines = []
    for number, place in enumerate(places):
        if number and place > places[number - 1] + 1:
            lines.append("  …")
        one, mark = rows[place], ">" if rows[place].fault == fault else " "
        title = f"{one.title[:width]:<{width}}"
        route = f"copy {one.copy} → {NUMBERED(one.node)}" if one.copy else NUMBERED(one.node)
        lines.append(f"{mark} {one.began_s:7.3f} s  {route}  {title}  {one.outcome}")
    return lines


def _place_of_hit(requests: Sequence[Request], fault: int) -> int:
    return next((x for x, one in enumerate(requests) if one.fault == fault), len(requests))


def _without_noise(requests: Sequence[Request], fault: int) -> list[Request]:
    """Leave out housekeeping, heartbeats that succeed, and polls that repeat the row before."""
    rows: list[Request] = []
    for one in requests:
        is_repeated = bool(rows) and (rows[-1].title, rows[-1].outcome) == (one.title, one.outcome)
        is_noise = (
            one.method in HOUSEKEEPING
            or (one.method == "Heartbeat" and one.is_ok)
            or (one.method in POLLS and is_repeated)
        )
        if one.fault == fault or not is_noise:
            rows.append(one)
    return rows


def runs(count: int) -> str:
    """Return "1 run" or "3 runs"."""
    return "1 run" if count == 1 else f"{count:,} runs"


def without_ids(text: str) -> str:
    """Replace the ids, ports and times in a failure's text, which differ between runs with the same cause."""
    return re.sub(r"\b0x[0-9a-f]+|\b(?=[a-f]*\d)[0-9a-f]{8,}\b|\d{4,}|\d+\.\d{3,}", "…", text)
