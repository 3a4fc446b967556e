"""Measures how many messages a user's nodes can exchange, and how soon a new cluster answers.

    start    from the launch of five nodes to the first answer
    echo     clients keep four requests open at each node; a request and its answer are two messages
    gossip   each node starts four rumours, which then travel from node to node without end

Every message is recorded, as in `raftdeck test`.
"""

from __future__ import annotations

import contextlib
import secrets
import shutil
import sys
import time
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from cluster.bench.guests import relay
from cluster.bench.page import Section
from cluster.bench.report import BenchReport, commit, judge, limit, machine, median
from cluster.guest.client import GuestClient
from cluster.local import LocalCluster
from cluster.spec import ClusterSpec
from cluster.supervisor.children.processes import NodeProgram

MESSAGES_PER_S_GOAL: Final = 5_000
FIRST_ANSWER_S_MAX: Final = 2.0
OPEN_PER_NODE: Final = 4
TIMEOUT_S: Final = 60.0
_ECHO: Final = {"type": "echo", "echo": "hello"}


@dataclass(frozen=True, slots=True)
class Settings:
    """The size of a run. The goal for messages is for 25 nodes."""

    directory: Path
    nodes: int = 25
    seconds: float = 3.0
    rounds: int = 5


def guests(settings: Settings, tell: Callable[[str], None]) -> BenchReport:
    """Run the bench. Raises `CommandError`."""
    facts, rows = machine(settings.directory), []
    for number in range(1, settings.rounds + 1):
        tell(f"round {number} of {settings.rounds}")
        began = time.monotonic()
        with _cluster(settings.directory, 5) as (_, client):
            client.call(1, _ECHO, timeout_s=TIMEOUT_S)
            row: dict[str, Any] = {"first_answer_s": round(time.monotonic() - began, 3)}
        with _cluster(settings.directory, settings.nodes) as (cluster, client):
            row["echo_per_s"] = _messages_per_s(cluster, client, settings, _echo)
            row["gossip_per_s"] = _messages_per_s(cluster, client, settings, _gossip)
        rows.append({"section": "guests", "round": number, "nodes": settings.nodes, **row})
    goal = MESSAGES_PER_S_GOAL if settings.nodes == 25 else None
    first_s = median(row["first_answer_s"] for row in rows)
    ratios = [limit("seconds to the first answer of 5 nodes", first_s, FIRST_ANSWER_S_MAX)]
    for part in ("echo", "gossip"):
        rate = median(row[f"{part}_per_s"] for row in rows)
        ratios.append(judge(f"{part}: messages per second", rate, goal))
    return BenchReport("guests", rows, ratios, facts, commit())


def sections(report: BenchReport) -> list[Section]:
    """Return the table of the rounds."""
    columns = {
        "round": "ROUND", "first_answer_s": "FIRST ANSWER S", "nodes": "NODES",
        "echo_per_s": "ECHO MESSAGES/S", "gossip_per_s": "GOSSIP MESSAGES/S",
    }  # fmt: skip
    rows = [[row[name] for name in columns] for row in report.rows]
    return [Section("A program as the node", (), tuple(columns.values()), rows)]


@contextlib.contextmanager
def _cluster(directory: Path, nodes: int) -> Iterator[tuple[LocalCluster, GuestClient]]:
    spec = ClusterSpec(f"bench-{secrets.token_hex(4)}", directory / "data", nodes, guests=True)
    program = NodeProgram.of_guest([sys.executable, "-I", "-S", relay.__file__])
    with LocalCluster.launch(spec, program) as cluster:
        cluster.wait_ready(TIMEOUT_S)
        with GuestClient(cluster.run_dir, nodes) as client:
            yield cluster, client
    shutil.rmtree(spec.data_dir)


def _messages_per_s(
    cluster: LocalCluster,
    client: GuestClient,
    settings: Settings,
    load: Callable[[GuestClient, Settings], None],
) -> int:
    def count() -> int:
        report = cluster.guest_report()
        return report.client_messages + report.server_messages - report.dropped_messages

    cluster.messages(watch_s=settings.seconds + 1)
    before, began = count(), time.monotonic()
    load(client, settings)
    return round((count() - before) / (time.monotonic() - began))


def _echo(client: GuestClient, settings: Settings) -> None:
    end = time.monotonic() + settings.seconds
    nodes = [*range(1, settings.nodes + 1)] * OPEN_PER_NODE
    waiting = deque((node, client.submit(node, _ECHO, timeout_s=TIMEOUT_S)) for node in nodes)
    while waiting:
        node, answer = waiting.popleft()
        answer.result()
        if time.monotonic() < end:
            waiting.append((node, client.submit(node, _ECHO, timeout_s=TIMEOUT_S)))


def _gossip(client: GuestClient, settings: Settings) -> None:
    body = {"type": "gossip", "rumours": OPEN_PER_NODE}
    nodes = range(1, settings.nodes + 1)
    for answer in [client.submit(node, body, timeout_s=TIMEOUT_S) for node in nodes]:
        answer.result()
    time.sleep(settings.seconds)
