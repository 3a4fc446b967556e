"""Measures how many messages a user's nodes can exchange, and how soon a new cluster answers.

    start    from the launch of five nodes to the first answer
    echo     clients keep four requests open at each node; a request and its answer are two messages
    gossip   each node starts four rumours, which then travel from node to node without end
    steps    a Raft runs in the simulator, and then gets the same lines over a bare pipe

Every message is recorded, as in `raftdeck test`.
"""

import contextlib
import sys
import time
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final, override

from cluster.bench.clusters import launched
from cluster.bench.guests import relay
from cluster.bench.guests.lockstep import steps_per_s
from cluster.bench.harness import LEAST_S, Bench, Results, Row, Say, by_turns
from cluster.bench.page import Section
from cluster.bench.report import BenchReport, judge, limit, median
from cluster.emulator.local import LocalCluster
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.external.maelstrom.client import GuestClient

MESSAGES_PER_S_GOAL: Final = 5_000
FIRST_ANSWER_S_MAX: Final = 2.0
SHARE_OF_PIPE_GOAL: Final = 0.5
OPEN_PER_NODE: Final = 4
TIMEOUT_S: Final = 60.0
_ECHO: Final = {"type": "echo", "echo": "hello"}


@dataclass(frozen=True, slots=True)
class GuestsBench(Bench):
    """The size of a run. The goal for messages is for 25 nodes."""

    name = "guests"
    directory: Path
    nodes: int = 25
    seconds: float = 3.0
    rounds: int = 5
    raft: Path | None = None
    """A Python program for lin-kv that offers `reset`. Without it, the simulator is not measured."""

    @override
    def measure(self, say: Say) -> Results:
        """Each round has new clusters."""
        (rounds,) = by_turns({"all": partial(_round, self)}, self.rounds, say).values()
        rows = [{"section": "guests", "round": n, **row} for n, row in enumerate(rounds, 1)]
        goal = MESSAGES_PER_S_GOAL if self.nodes == 25 else None
        first_s = median(row["first_answer_s"] for row in rows)
        ratios = [limit("seconds to the first answer of 5 nodes", first_s, FIRST_ANSWER_S_MAX)]
        for part in ("echo", "gossip"):
            rate = median(row[f"{part}_per_s"] for row in rows)
            ratios.append(judge(f"{part}: messages per second", rate, goal))
        if self.raft is not None:
            rate = median(row["simulated_per_s"] for row in rows)
            share = median(row["simulated_per_s"] / row["piped_per_s"] for row in rows)
            ratios.append(judge("simulator: steps per second", rate, None))
            ratios.append(judge("simulator / bare pipe", share, SHARE_OF_PIPE_GOAL))
        return Results(rows, ratios)


def _round(bench: GuestsBench) -> Row:
    began = time.monotonic()
    with _cluster(bench.directory, 5) as (_, client):
        client.call(1, _ECHO, timeout_s=TIMEOUT_S)
        row = {"nodes": bench.nodes, "first_answer_s": round(time.monotonic() - began, 3)}
    with _cluster(bench.directory, bench.nodes) as (cluster, client):
        row["echo_per_s"] = _messages_per_s(cluster, client, bench, _echo)
        row["gossip_per_s"] = _messages_per_s(cluster, client, bench, _gossip)
    if bench.raft is not None:
        seconds = min(LEAST_S, bench.seconds)
        row["simulated_per_s"], row["piped_per_s"] = steps_per_s(bench.raft, seconds)
    return row


def sections(report: BenchReport) -> list[Section]:
    """Return the table of the rounds."""
    columns = {
        "round": "ROUND",
        "first_answer_s": "FIRST ANSWER S",
        "nodes": "NODES",
        "echo_per_s": "ECHO MESSAGES/S",
        "gossip_per_s": "GOSSIP MESSAGES/S",
        "simulated_per_s": "SIMULATED STEPS/S",
        "piped_per_s": "BARE PIPE STEPS/S",
    }
    rows = [[row.get(name, "-") for name in columns] for row in report.rows]
    return [Section("A program as the node", (), tuple(columns.values()), rows)]


@contextlib.contextmanager
def _cluster(directory: Path, nodes: int) -> Iterator[tuple[LocalCluster, GuestClient]]:
    program = NodeProgram.of_guest([sys.executable, "-I", "-S", relay.__file__])
    with (
        launched(directory, nodes, program, guests=True) as cluster,
        GuestClient(cluster.run_dir, nodes) as client,
    ):
        yield cluster, client


def _messages_per_s(
    cluster: LocalCluster,
    client: GuestClient,
    bench: GuestsBench,
    load: Callable[[GuestClient, GuestsBench], None],
) -> int:
    def count() -> int:
        report = cluster.guest_report()
        return report.client_messages + report.server_messages - report.dropped_messages

    cluster.messages(watch_s=bench.seconds + 1)
    before, began = count(), time.monotonic()
    load(client, bench)
    return round((count() - before) / (time.monotonic() - began))


def _echo(client: GuestClient, bench: GuestsBench) -> None:
    end = time.monotonic() + bench.seconds
    nodes = [*range(1, bench.nodes + 1)] * OPEN_PER_NODE
    waiting = deque((node, client.submit(node, _ECHO, timeout_s=TIMEOUT_S)) for node in nodes)
    while waiting:
        node, answer = waiting.popleft()
        answer.result()
        if time.monotonic() < end:
            waiting.append((node, client.submit(node, _ECHO, timeout_s=TIMEOUT_S)))


def _gossip(client: GuestClient, bench: GuestsBench) -> None:
    body = {"type": "gossip", "rumours": OPEN_PER_NODE}
    nodes = range(1, bench.nodes + 1)
    for answer in [client.submit(node, body, timeout_s=TIMEOUT_S) for node in nodes]:
        answer.result()
    time.sleep(bench.seconds)
