"""The faults that only raftdeck's own nodes have: those of leadership, members, timers and load."""

import os
import resource
import threading
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import ClassVar, Final, override

from cluster.emulator.faults.rounds import churn, storm
from cluster.emulator.supervisor.inject.by_hand import time_out
from cluster.emulator.supervisor.inject.faults import Faults, Injector, Procedure, Running
from cluster.emulator.supervisor.inject.procedures import announced
from cluster.emulator.supervisor.operations import Operation
from node.faults.rules import Rule, encode_rules

BURST_WRITES: Final = 1_000
"""Writes of 1 KiB that a burst sends at once."""


def _lead(faults: Faults, fault: Running) -> Operation:
    frame = yield from faults.operations.fresh_frame()
    fault.notes += yield from faults.operations.on_each(faults.operations.lead, fault.nodes)
    fault.struck(sum(frame.leader(group) not in fault.nodes for group in range(frame.groups)))
    fault.stands = True


def _storm(faults: Faults, fault: Running) -> Operation:
    fault.stands = True
    yield from storm(fault, faults.operations.fresh_frame, faults.operations.lead)


def _churn(faults: Faults, fault: Running) -> Operation:
    members = faults.members

    def change(count: int, leaving: tuple[int, ...]) -> tuple[int, ...]:
        members.check(count, leaving, fault.given)
        new = members.change(count, leaving)
        fault.stands = True  # only now, so that the user sees a refusal of the first change
        return new

    yield from churn(
        fault,
        lambda: members.wanted,
        change,
        members.until_settled,
        replayed=faults.operations.replayed,
    )


def _burst(faults: Faults, fault: Running) -> Operation:
    """Send compare-and-sets that never match. They fill the log and change no key."""
    from cluster.client.api import Client
    from node.kv.commands import cas

    writes = [cas(b"burst %d" % n, os.urandom(16), bytes(1024)) for n in range(BURST_WRITES)]
    client = Client(faults.endpoints())
    fault.stands = True
    try:
        while not fault.is_over:
            sent = client.submit_many(writes)
            yield
            while not sent.done():
                yield
            if sent.exception() is None:
                fault.struck(BURST_WRITES - len(sent.result().errors))
    finally:
        threading.Thread(target=client.close, daemon=True).start()  # it waits for an answer


class BuiltInInjector(Injector):
    """See `Injector`."""

    procedures: ClassVar[Mapping[str, Procedure]] = {
        "lead": _lead,
        "storm": announced(_storm),
        "churn": announced(_churn),
        "burst": announced(_burst),
        "timeout": time_out,
    }

    @override
    def tell_rules(self, node: int, rules: Sequence[Rule] = ()) -> Operation:
        """See `Injector`. A node without descriptors cannot open their file, so the request carries them."""
        process, args = self._operations.processes.get(node), {}
        if process is not None and process.soft_limit(resource.RLIMIT_NOFILE) is not None:
            ahead = process.home.clock_ahead_ns
            own = [
                replace(x, from_ns=x.from_ns + ahead, until_ns=x.until_ns + ahead) for x in rules
            ]
            args["rules"] = encode_rules(own)
        yield from self._operations.tell(node, "rules", args)
