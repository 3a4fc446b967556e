"""The faults that hold one request, or its reply, while something else happens: `client before` and `client pause`.

The gateway lets the request go on when the fault's rule ends, which is when its procedure returns.
"""

import contextlib
import time
from collections.abc import Generator
from typing import Final

from cluster.common.exits import OperationFailedError
from cluster.emulator.faults.options import Options
from cluster.emulator.faults.table import ACTIONS, ACTIONS_BY_NAME, DOWN_MS, QUIET_MS, Action
from cluster.emulator.supervisor.inject.api_faults import compact_now
from cluster.emulator.supervisor.inject.faults import Faults, Injection, Running
from cluster.emulator.supervisor.operations import Operation
from cluster.external.proxy.client_rules import HELD_ONE_ENDED, OVERTAKEN, Tally
from node.faults.fields import FOR_MS_MAX

_LAG_S_MAX: Final = 10.0
"""A request such as Lock may itself wait for a client whose watch is held back."""
_BRIEF_ISOLATION_MS: Final = 1_000
"""Besides the time for an election."""
_QUIET_SHARE_AFTER_OVERTAKING: Final = 0.25
_QUIETS_MAX: Final = 2
"""A client that never rests cannot prolong a hold beyond so many times `--quiet`."""


def event_of(fault: Running) -> Action:
    """Return the verb that `client before` runs."""
    return next(action for action in ACTIONS if action.word == fault.given["event"])


def before(faults: Faults, fault: Running) -> Operation[None]:
    """Wait until a gateway holds the request, and begin the other fault."""
    node = yield from _await_hold(fault)
    if node is None:
        return
    event = event_of(fault)
    everyone = tuple(faults.operations.processes)
    match event.word:
        case "kill":
            yield from _kill(faults, fault, node)
        case "isolate":
            yield from _isolate(faults, fault, node)
        case "compact" if "Watch" in str(fault.given["requests"]).split(","):
            yield from compact_now(faults, fault)  # no watch need be open yet
        case "compact":
            yield from _compact_behind(faults, fault)
        case "expire-lease":
            yield from _expire_leases(faults, fault)
        case "move-leader":
            options = {"for_ms": FOR_MS_MAX, **_passed_on(fault, "topic")}
            yield from _run(faults, fault, event, (node,), options)
        case "move-coordinator":
            yield from _run(faults, fault, event, (node,), {"for_ms": FOR_MS_MAX})
        case _:
            yield from _run(faults, fault, event, everyone, {})


def pause(faults: Faults, fault: Running) -> Operation[None]:
    """Wait until a gateway holds the reply, let leases expire, and give the other clients their turn."""
    if (yield from _await_hold(fault)) is not None:
        yield from _expire_leases(faults, fault)


def _await_hold(fault: Running) -> Generator[None, None, int | None]:
    """Return the node whose gateway holds the request; None if the fault has ended first."""
    tally = fault.tally
    assert tally is not None
    yield from fault.hold(tally.is_used_up)
    return tally.first_node() if tally.is_used_up() else None


def _passed_on(fault: Running, option: str) -> Options:
    return {option: fault.given[option]} if option in fault.given else {}


def _run(
    faults: Faults, fault: Running, verb: Action, nodes: tuple[int, ...], options: Options
) -> Operation:
    """Inject the fault that happens while a request is held."""
    injection = Injection(verb, nodes, options, fault.seed, fault.step)
    return faults.inject(injection, fault.procedure_of)


def _is_of_etcd(fault: Running) -> bool:
    return fault.client_rule is not None and fault.client_rule.api == "etcd"


def _place_leader(faults: Faults, fault: Running, node: int) -> Operation[None]:
    """Make etcd's member the leader, so that its loss needs an election. With `--brief`, make it a follower."""
    frame = yield from faults.operations.fresh_frame()
    leader = frame.leader()
    wanted = node
    if fault.option("brief"):
        others = [
            other for other in frame.following() if other != node and other not in frame.learners()
        ]
        wanted = leader if leader in others else min(others, default=node)
    if wanted != leader:
        yield from _run(faults, fault, ACTIONS_BY_NAME["lead"], (wanted,), {})


def _kill(faults: Faults, fault: Running, node: int) -> Operation[None]:
    if _is_of_etcd(fault):
        yield from _place_leader(faults, fault, node)
    yield from _run(faults, fault, event_of(fault), (node,), {"for_ms": DOWN_MS})
    if fault.option("brief"):
        faults.operations.observer.controller.expire_sessions(time.monotonic())


def _isolate(faults: Faults, fault: Running, node: int) -> Operation[None]:
    operations = faults.operations
    spec = faults.operations.spec
    if _is_of_etcd(fault):
        yield from _place_leader(faults, fault, node)
        failover_ms = 0
    elif fault.option("brief"):
        failover_ms = _BRIEF_ISOLATION_MS
    else:
        # If the node was the controller, its successor begins its session anew.
        failover_ms = spec.broker_session_ms * 3 // 2
    for_ms = failover_ms + 2 * spec.timers.election_ms_max
    yield from _run(faults, fault, event_of(fault), (node,), {"for_ms": for_ms})
    if fault.option("brief") and not _is_of_etcd(fault):
        # The broker must know that it is cut off before it is fenced, or it would learn of its successor.
        operations.gateways.see((yield from operations.fresh_frame()))
        yield from operations.gateways.settle()
        operations.observer.controller.expire_sessions(time.monotonic())


def _compact_behind(faults: Faults, fault: Running) -> Operation[None]:
    """Hold the watches back, let the request go on, and compact when it has ended. So the watches miss it."""
    everyone = tuple(faults.operations.processes)
    others = Tally.of_others(faults.run_dir, fault.number)
    _, number = yield from _run(faults, fault, event_of(fault), everyone, {"for_ms": FOR_MS_MAX})
    fault.client_rule = None
    yield from faults.publish_client_rules()
    deadline = time.monotonic() + _LAG_S_MAX
    while not (fault.is_over or HELD_ONE_ENDED in others.marks() or time.monotonic() > deadline):
        yield
    with contextlib.suppress(OperationFailedError):  # a heal has ended both
        yield from faults.end(number)


def _expire_leases(faults: Faults, fault: Running) -> Operation[None]:
    verb = ACTIONS_BY_NAME["client-expire-lease"]
    everyone = tuple(faults.operations.processes)
    yield from _run(faults, fault, verb, everyone, _passed_on(fault, "lease"))
    yield from _let_others_act(faults, fault)


def _let_others_act(faults: Faults, fault: Running) -> Operation[None]:
    """Wait until the other clients have done what the end of a lease lets them do.

    A server cannot see a client that sleeps, so the wait ends when no request has come or ended for `--quiet`. Once
    another client has succeeded with the very write that is held, it has taken over, and a part of that is enough.
    """
    others = Tally.of_others(faults.run_dir, fault.number)
    quiet_s = (fault.option("quiet_ms") or QUIET_MS) / 1000
    earlier = seen = len(others.marks())
    began_at = changed_at = time.monotonic()
    while not fault.is_over:
        yield
        marks = others.marks()
        now = time.monotonic()
        if len(marks) > seen:
            seen = len(marks)
            changed_at = now
        share = _QUIET_SHARE_AFTER_OVERTAKING if OVERTAKEN in marks[earlier:] else 1
        if now > changed_at + share * quiet_s or now > began_at + _QUIETS_MAX * quiet_s:
            return
