"""The faults of a user's service: `client crash`, `stop`, `pause` and `race`.

A gateway holds one request or its reply, and names the *copy* of the service that has sent it. The supervisor then
signals the processes of that copy. The test that runs the service starts it again (`cluster.testing.service`).
"""

import contextlib
import math
import os
import signal
import time
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from cluster.common.files.copies import START_S, TERM_GRACE_S, Entry, ServiceFiles
from cluster.emulator.faults.table import ACTIONS_BY_NAME
from cluster.emulator.status.faults import NO_RACE, NO_SERVICE
from cluster.emulator.supervisor.inject import held_requests
from cluster.emulator.supervisor.inject.faults import Faults, Running
from cluster.emulator.supervisor.operations import Operation
from cluster.external.proxy.client_rules import (
    HELD_ONE_ENDED,
    OVERTAKEN,
    REBALANCED,
    REBALANCING,
    Tally,
)
from node.system.family import Family

_HEAD_START_S: Final = 0.1
"""A program that does not wait for its request gets so far ahead of it, before it is killed."""
_REACTION_S: Final = 0.3
"""After SIGTERM, the request stays in flight for so long, so that the program's handler runs first."""
_REBALANCE_S_MAX: Final = 15.0
"""The other members learn of an eviction from their next heartbeat, which is due every 3 s by default."""


def crash(faults: Faults, fault: Running) -> Operation[None]:
    """Run `client crash`: kill the copy whose request is held."""
    if (sender := (yield from _await_sender(faults, fault))) is None:
        return
    if not fault.option("applied"):
        yield from fault.pause(_HEAD_START_S)
    # Its groups are signalled one by one, and a script must not see its child die.
    _signal(faults, sender, signal.SIGSTOP)
    _signal(faults, sender, signal.SIGKILL)
    yield from _await_end(faults, fault, sender, TERM_GRACE_S)


def stop(faults: Faults, fault: Running) -> Operation[None]:
    """Run `client stop`: send SIGTERM to the copy whose request is held, and SIGKILL after the grace period."""
    if (sender := (yield from _await_sender(faults, fault))) is None:
        return
    if _is_running(faults, sender):
        with contextlib.suppress(ProcessLookupError):
            os.kill(sender.keeper, signal.SIGTERM)  # it then gives all processes the grace period
    _signal(faults, sender, signal.SIGTERM)
    yield from _await_end(faults, fault, sender, _REACTION_S)
    yield from _release(faults, fault)
    yield from _await_end(faults, fault, sender, TERM_GRACE_S)
    if not fault.is_over and _signal(faults, sender, signal.SIGKILL):
        fault.notes.append(f"it still ran after {TERM_GRACE_S:g} s, and was killed")


def pause(faults: Faults, fault: Running) -> Operation[None]:
    """Run `client pause`. A copy of a service really stands still. Any other client only waits for its reply."""
    sender = yield from _await_sender(faults, fault)
    if sender is None:
        if not fault.is_over:
            yield from held_requests.expire_leases(faults, fault)
        return
    _signal(faults, sender, signal.SIGSTOP)
    try:
        # The reply waits in the copy's socket, so no deadline of the request can take it back.
        yield from _release(faults, fault)
        yield from _await_rivals(faults, fault, sender)
        since = len(_marks(faults, fault))
        yield from _expire_sessions(faults, fault, sender)
        if _rivals(faults, sender):
            yield from _await_rebalance(faults, fault)
            yield from held_requests.let_others_act(faults, fault, since)
    finally:
        _signal(faults, sender, signal.SIGCONT)


def race(faults: Faults, fault: Running) -> Operation[None]:
    """Run `client race`: hold a request until the other copies have started, and have acted."""
    if (sender := (yield from _await_sender(faults, fault))) is None:
        return
    since = len(_marks(faults, fault))
    have_started = yield from _await_rivals(faults, fault, sender)
    if not (have_started and _rivals(faults, sender)):
        _annul(fault, "no other copy made a request meanwhile")
    elif HELD_ONE_ENDED in _marks(faults, fault):
        _annul(fault, "the client gave up before the other copies had started")
    else:
        yield from held_requests.let_others_act(faults, fault, since)
        if {OVERTAKEN, HELD_ONE_ENDED} <= set(_marks(faults, fault)[since:]):
            _annul(fault, "the client gave up before its request could follow that of another copy")


def _annul(fault: Running, reason: str) -> None:
    """Take back the strike of a race that has held its request in vain."""
    fault.tally = None
    fault.strikes.clear()
    fault.notes.append(f"{NO_RACE}{reason}")


def _await_sender(faults: Faults, fault: Running) -> Operation[Entry | None]:
    """Wait until a gateway holds the request, and return its copy. None if it has none, or the fault ends first."""
    held, files = Tally.of_held(faults.run_dir, fault.number), ServiceFiles(faults.run_dir)
    assert fault.client_rule is not None
    if fault.client_rule.needs_service:
        fault.notes.append(NO_SERVICE)

    def is_held() -> bool:
        copies = held.marks()
        if NO_SERVICE in fault.notes and (copies or files.table()):
            fault.notes.remove(NO_SERVICE)
        return bool(copies)

    if fault.option("applied"):
        # `Running.hold` looks only ten times a second, and a program that does not wait would be far ahead.
        fault.stands = True
        yield from _wait(fault, is_held, math.inf)
    else:
        yield from fault.hold(is_held)
    if not (copies := held.marks()):
        return None
    table = files.table()
    sender = table.entry_of(copies[0]) if table else None
    if sender is not None:
        fault.notes.append(f"copy {sender.incarnation.copy}")
    return sender


def _is_running(faults: Faults, copy: Entry) -> bool:
    table = ServiceFiles(faults.run_dir).table()
    return table is not None and table.running(copy.incarnation) is not None


def _signal(faults: Faults, copy: Entry, number: signal.Signals) -> bool:
    """Signal all processes of a copy. Return False if that incarnation has ended."""
    if is_running := _is_running(faults, copy):
        Family(copy.keeper).signal(number)
    return is_running


def _wait(fault: Running, is_done: Callable[[], bool], timeout_s: float) -> Operation[None]:
    deadline = time.monotonic() + timeout_s
    while not (fault.is_over or is_done() or time.monotonic() > deadline):
        yield


def _await_end(faults: Faults, fault: Running, copy: Entry, timeout_s: float) -> Operation[None]:
    return _wait(fault, lambda: not _is_running(faults, copy), timeout_s)


def _release(faults: Faults, fault: Running) -> Operation[None]:
    """Let the request go on. The rule stays, so that the gateways keep reporting what the other copies do."""
    assert fault.client_rule is not None
    fault.client_rule = replace(fault.client_rule, is_released=True)
    yield from faults.publish_client_rules()


def _rivals(faults: Faults, copy: Entry) -> set[int]:
    """Return the numbers of the other copies."""
    table = ServiceFiles(faults.run_dir).table()
    entries = table.entries if table else ()
    return {entry.incarnation.copy for entry in entries} - {copy.incarnation.copy}


def _await_rivals(faults: Faults, fault: Running, copy: Entry) -> Operation[bool]:
    """Wait until each other copy has made a request, and tell whether it has. One that starts would seem to be idle."""
    files = ServiceFiles(faults.run_dir)

    def have_called() -> bool:
        return _rivals(faults, copy) <= {
            sighting.incarnation.copy for sighting in files.sightings()
        }

    yield from _wait(fault, have_called, START_S)
    return have_called()


def _expire_sessions(faults: Faults, fault: Running, copy: Entry) -> Operation[None]:
    """End what a copy cannot renew while it stands still: its leases, or its sessions in Kafka's groups."""
    options = {"copy": copy.incarnation.copy, **held_requests.passed_on(fault, "lease")}
    name = "client-expire-lease" if held_requests.is_of_etcd(fault) else "client-evict"
    everyone = tuple(faults.operations.processes)
    yield from held_requests.run_event(faults, fault, ACTIONS_BY_NAME[name], everyone, options)


def _marks(faults: Faults, fault: Running) -> bytes:
    return Tally.of_others(faults.run_dir, fault.number).marks()


def _await_rebalance(faults: Faults, fault: Running) -> Operation[None]:
    """If an eviction has left members in a group, wait until they have their new partitions."""

    def is_stable() -> bool:
        _, begun, later = _marks(faults, fault).rpartition(bytes([REBALANCING]))
        return not begun or REBALANCED in later

    return _wait(fault, is_stable, _REBALANCE_S_MAX)
