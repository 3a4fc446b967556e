"""Experiments with the example nodes quorum_node.py and gossip_node.py. None of them uses real time.

An experiment yields the lines that a lesson shows. In the quorum node, a read waits for R replicas and a write for W.
"""

import argparse
import io
import json
import statistics
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator
from itertools import count
from typing import TYPE_CHECKING, Annotated, Final, NamedTuple, override

from msgspec import Meta

from cluster.common.exits import OperationFailedError
from dashboard.course.lab import Lab
from dashboard.course.own_raft import EXAMPLES
from dashboard.course.quorum_node import Body, Node
from wal.common.quantities import MS, SECOND

if TYPE_CHECKING:
    from cluster.testing.sim.guests.outcome import GuestOutcome

NODES: Final = 25
_SECONDS: Final = 10
_RATE: Final = 20
"""Half of the requests are updates, so a run has about 100."""
_SHOWN: Final = (2, 5, 13, 20, NODES)


class _Message(NamedTuple):
    src: str
    dest: str
    body: Body


class _HeldNode(Node):
    """A quorum node whose outgoing messages wait in the shared list `held`, until the experiment delivers them."""

    def __init__(self, name: str, flags: argparse.Namespace, held: list[_Message]) -> None:
        super().__init__({"node_id": name, "node_ids": ["n0", "n1", "n2"], "seed": 1}, flags)
        self._held = held

    @override
    def send(self, dest: str, body: Body) -> None:
        self._held.append(_Message(self.name, dest, body))


def slow_write(_lab: Lab, wait: bool = False) -> Iterator[str]:
    """Let two reads follow each other during a slow write, with R = W = 2 of 3, and judge the history."""
    from cluster.testing.check.budget import Budget
    from cluster.testing.check.formats.detect import read_history
    from cluster.testing.check.judge import Rules, judge
    from cluster.testing.check.recorder import HistoryRecorder

    held: list[_Message] = []
    history = io.StringIO()
    flags = argparse.Namespace(r=2, w=2, wait=wait)
    nodes = {name: _HeldNode(name, flags, held) for name in ("n0", "n1", "n2")}
    recorder = HistoryRecorder(history, count().__next__, "register")  # a counter is the clock

    def ask(node: str, value: int | None, is_late: Callable[[_Message], bool]) -> str:
        """Send a write of `value`, or a read if it is None, to `node`, and deliver the messages that follow.

        Messages for which `is_late` is true stay in `held`. Return a line with the outcome and the value at each node.
        """
        kind = "read" if value is None else "write"
        process = recorder.invoke(kind, "x", value)
        nodes[node].receive("c1", {"type": kind, "key": "x", "value": value, "msg_id": process})
        text = "a read" if value is None else f"a write of {value}"
        result = "has no answer yet"
        while due := [waiting for waiting in held if not is_late(waiting)]:
            message = due[0]
            held.remove(message)
            if message.dest in nodes:
                nodes[message.dest].receive(message.src, message.body)
            else:  # the reply to the client
                recorder.ok(process, message.body.get("value", value))
                result = f"returns {message.body['value']}" if value is None else "is acknowledged"
        copies = (
            f"{name}={replica.copies[json.dumps('x')]['value']}" for name, replica in nodes.items()
        )
        outcome = f"{text} at {node} {result}"
        return f"{outcome:<40}{' '.join(copies)}"

    def is_put_of_n0(message: _Message) -> bool:
        """Tell whether n0 sends this message to store a value on another replica."""
        return message.src == "n0" and message.dest != "n0" and message.body["type"] == "put"

    # The write of 1 reaches all replicas, but the write of 2 only n0. The first read sees 2 at n0.
    # The second read hears only from n1 and n2, which still have 1.
    yield ask("n0", 1, lambda _: False)
    yield ask("n0", 2, is_put_of_n0)
    yield ask("n0", None, is_put_of_n0)
    yield ask("n1", None, lambda message: message.src == "n0")
    judgement = judge(read_history(history.getvalue().encode()), "register", Rules(Budget()))
    yield f"linearizable: {judgement.verdict.value}"


def spread(
    _lab: Lab,
    every_ms: Annotated[int, Meta(ge=50, le=2_000)],
    peers: Annotated[int, Meta(ge=1, lt=NODES)],
) -> Iterator[str]:
    """Show how long updates take to reach 25 nodes, whose messages take 1 to 3 ms."""
    from cluster.testing.chaos.scenario.script import Traffic
    from cluster.testing.sim.guests.plan import GuestPlan
    from cluster.testing.sim.guests.processes import Processes, command_for
    from cluster.testing.sim.guests.world import run_guest
    from cluster.testing.sim.world.network import LinkProfile

    # -I and -S: Python ignores the user's environment and site packages.
    words = [sys.executable, "-I", "-S", str(EXAMPLES["gossip"])]
    words += ["--every", str(every_ms), "--peers", str(peers)]
    # One client per node. After the last request, the gossip gets 15 rounds, and at least 3 s, to converge.
    traffic = Traffic("broadcast", _RATE, NODES, settle_s=max(3, 15 * every_ms / 1000))
    links = LinkProfile(MS, 2 * MS, 0)  # a delay of 1 ms plus up to 2 ms, without a long tail
    with Processes(command_for(words)) as processes:
        plan = GuestPlan(1, NODES, traffic, _SECONDS * SECOND, links)  # seed 1
        run = run_guest(plan, processes, journal=True)
    if problem := run.failure.text if run.failure else run.unknown:
        raise OperationFailedError(f"the gossip did not converge: {problem}")
    updates = delays_ms(run)
    yield f"{len(updates)} updates on {NODES} nodes, in simulated ms"
    yield f"{'REACHED':<10}{'MEDIAN':>8}{'SLOWEST':>9}"
    for nodes in _SHOWN:
        times = [delays[nodes - 1] for delays in updates]
        yield f"{nodes:>2} nodes  {statistics.median(times):>8.0f}{max(times):>9.0f}"
    rate = run.exercised.sent / NODES / (run.virtual_ns / SECOND)
    yield f"each node sent {rate:.1f} messages a second"


def delays_ms(run: GuestOutcome) -> list[list[float]]:
    """Return for each update the ms until it reached its first node (always 0), its second node, and so on.

    The times come from the run's journal, which has every delivered message. Reads would show an arrival only later.
    """
    from cluster.external.maelstrom.journal import Step

    first_arrival_ns = defaultdict[int, dict[int, int]](dict)  # by update, then by node
    for step in run.journal:
        if isinstance(step, Step) and step.cause is not None:  # a node received a message
            body = json.loads(step.cause.body)
            # A client's broadcast has one update, and a peer's gossip has a list.
            updates = [body["message"]] if "message" in body else body.get("updates", ())
            for update in updates:
                first_arrival_ns[update].setdefault(step.node, step.at_ns)
    arrivals = [sorted(by_node.values()) for by_node in first_arrival_ns.values()]
    return [[(at_ns - times[0]) / MS for at_ns in times] for times in arrivals]
