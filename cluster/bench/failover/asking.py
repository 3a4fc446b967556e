"""Asks the nodes of a cluster directly, so that the supervisor's frames delay neither an event nor its result."""

import contextlib
import time
from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple

import zmq

from cluster.bench.children import ChildError, Resources
from cluster.common.names import NUMBERED
from cluster.emulator.local import LocalCluster
from cluster.emulator.supervisor.observe.status_view import StatusView
from node.status.metrics import GroupSnapshot
from node.system.channels import channel_endpoint
from node.transport.admin import AdminPool, Reply

ANSWER_S: Final = 0.5


class Election(NamedTuple):
    """A leader, when it missed the one before, and when it was elected. The times are of `time.monotonic`."""

    node: int
    term: int
    noticed_s: float
    led_s: float


class Nodes(Resources):
    """Connections to the admin lanes."""

    def __init__(self, cluster: LocalCluster) -> None:
        with contextlib.ExitStack() as stack:
            context: zmq.Context[Any] = zmq.Context()
            stack.callback(context.term)
            lanes = {
                x: channel_endpoint(cluster.run_dir, x, "admin") for x in cluster.spec.node_ids
            }
            self._pool = AdminPool(context, lanes)
            stack.callback(self._pool.close)
            self._stack = stack.pop_all()

    def state(self, node: int) -> tuple[GroupSnapshot, int] | None:
        """Return a node's state of Raft, and when its process started (ns)."""
        reply, view = self.ask(node, "status", {}), StatusView()
        if reply is None or (snapshot := view.take(reply.payload)) is None:
            return None
        state = snapshot.group(0)
        return None if state is None else (state, view.at_ns - snapshot.uptime_ns)

    def election(self, nodes: Iterable[int], after_term: int) -> Election | None:
        """Return the one of these nodes that leads in a later term, with the times that it reports itself."""
        for node in nodes:
            if found := self.state(node):
                state, started_ns = found
                if state.role == "leader" and state.term > after_term:
                    times = ((started_ns + at) / 1e9 for at in (state.lost_at_ns, state.led_at_ns))
                    return Election(node, state.term, *times)
        return None

    def ask(self, node: int, verb: str, args: Mapping[str, Any]) -> Reply | None:
        """Send a request to a node and wait for the answer."""
        number = self._pool.request(node, verb, args)
        deadline = time.monotonic() + ANSWER_S
        while number is not None and time.monotonic() < deadline:
            for answer in self._pool.receive():
                if answer.reply.number == number:
                    if not answer.reply.ok:
                        raise ChildError(f"{NUMBERED(node)} refuses {verb}: {answer.reply.payload}")
                    return answer.reply
            time.sleep(0.0005)
        return None
