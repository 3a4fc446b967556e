"""The faults that only raftdeck's own nodes have: those of leadership, members, timers and load.

Each fault is a generator that the supervisor's loop advances; `yield` waits for the next pass of that loop. Setting
`fault.stands` tells the user who asked for the fault that it is in effect. `fault.struck(n)` counts n more times that
it took effect. A *frame* is the status of the whole cluster at one moment.
"""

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


def _lead(faults: Faults, fault: Running) -> Operation[None]:
    """Move the leadership of all groups to the selected node, and count the groups whose leader this changes."""
    frame = yield from faults.operations.fresh_frame()
    fault.notes += yield from faults.operations.on_each(faults.operations.lead, fault.nodes)
    fault.struck(sum(frame.leader(group) not in fault.nodes for group in range(frame.groups)))
    fault.stands = True


def _storm(faults: Faults, fault: Running) -> Operation[None]:
    """Move the leadership again and again, until the fault ends."""
    fault.stands = True
    yield from storm(fault, faults.operations.fresh_frame, faults.operations.lead)


def _churn(faults: Faults, fault: Running) -> Operation[None]:
    """Make one membership change after another, until the fault ends."""
    members = faults.members

    def change(count: int, leaving: tuple[int, ...]) -> tuple[int, ...]:
        """Begin to add `count` nodes and to remove those in `leaving`. Return the new nodes."""
        members.check(count, leaving, fault.given)
        new_nodes = members.change(count, leaving)
        # Set only after the check, so that a refusal of the first change reaches the user.
        fault.stands = True
        return new_nodes

    yield from churn(
        fault,
        lambda: members.wanted,  # the voters once all pending changes are complete
        change,
        members.until_settled,
        replayed=faults.operations.replayed,
    )


def _burst(faults: Faults, fault: Running) -> Operation[None]:
    """Flood the cluster with writes until the fault ends, and count those that it accepts.

    The writes are compare-and-sets that expect a random value, so they fill the log and change no key.
    """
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
        # `close` waits for open requests, which would block the supervisor's loop.
        threading.Thread(target=client.close, daemon=True).start()


class BuiltInInjector(Injector):
    """Adds the faults of this module to those that every kind of node has."""

    procedures: ClassVar[Mapping[str, Procedure]] = {
        "lead": _lead,
        "storm": announced(_storm),
        "churn": announced(_churn),
        "burst": announced(_burst),
        "timeout": time_out,
    }

    @override
    def tell_rules(self, node: int, rules: Sequence[Rule] = ()) -> Operation[None]:
        """Wait until a node applies the current rules of network and clock faults.

        A node usually reads them from a file. Under the fault `node descriptors` it cannot open one, so then the
        request carries the rules.
        """
        process = self._operations.processes.get(node)
        args = {}
        if process is not None and process.soft_limit(resource.RLIMIT_NOFILE) is not None:
            # The node may run on another host, whose monotonic clock differs from ours.
            ahead_ns = process.home.clock_ahead_ns
            on_node_clock = [
                replace(rule, from_ns=rule.from_ns + ahead_ns, until_ns=rule.until_ns + ahead_ns)
                for rule in rules
            ]
            args["rules"] = encode_rules(on_node_clock)
        yield from self._operations.tell(node, "rules", args)
