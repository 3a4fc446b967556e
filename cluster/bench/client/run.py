"""Measures how many operations a test can send through a user's client.

Each round is a whole test of the workload lin-kv at rate 0: the clients are Python processes, their connections pass
the proxy, and the history is recorded and judged. The server only looks a key up, so raftdeck sets the pace.
"""

import json
import shutil
import sys
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final, override

from cluster.bench.children import ChildError
from cluster.bench.client import client, server
from cluster.bench.harness import Bench, Needs, Results, Row, Say, by_turns
from cluster.bench.page import Section
from cluster.bench.report import BenchReport, judge, median
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.kinds.server.clients.program import with_client
from cluster.testing.chaos.evidence.record import new_directory
from cluster.testing.chaos.plan.planning import plan_test
from cluster.testing.chaos.plan.request import TestRequest
from cluster.testing.chaos.runner import run_plan
from cluster.testing.chaos.scenario.script import Scenario, ScenarioCluster, Traffic
from cluster.testing.check.finding import Verdict
from node.config import EVERYBODY

OPERATIONS_PER_S_GOAL: Final = 2_000


@dataclass(frozen=True, slots=True)
class ClientBench(Bench):
    """The size of a run."""

    name = "client"
    directory: Path
    clients: int = 6
    seconds: float = 3.0
    rounds: int = 5

    @override
    def needs(self) -> Needs:
        """See `Bench`."""
        return Needs(has_servers=True)

    @override
    def measure(self, say: Say) -> Results:
        """Each round has a new server."""
        recipe = self.directory / "registers.toml"
        command = [sys.executable, "-IS", server.__file__]
        words = [word.replace("{", "{{").replace("}", "}}") for word in command]
        run = json.dumps([*words, "{listen.client}"], ensure_ascii=False)
        recipe.write_text(f'ports = ["client"]\n[[run]]\ncommand = {run}\n', encoding="utf-8")
        program = with_client(NodeProgram.of_server(recipe), client.__file__)
        (rounds,) = by_turns({"all": partial(_round, self, program)}, self.rounds, say).values()
        rows = [{"section": "client", "round": n, **row} for n, row in enumerate(rounds, 1)]
        rate = median(row["operations_per_s"] for row in rows)
        return Results(rows, [judge("operations per second", rate, OPERATIONS_PER_S_GOAL)])


def _round(bench: ClientBench, program: NodeProgram) -> Row:
    scenario = Scenario(
        title="A trivial server",
        name="bench",
        seconds=bench.seconds,
        cluster=ScenarioCluster(nodes=1, server="registers"),
        workload=Traffic(kind="lin-kv", rate=0, concurrency=bench.clients),
    )
    settings = {"open_to": EVERYBODY}  # see `peer_spec`
    request = TestRequest(scenario=scenario, program=program, settings=settings)
    directory = new_directory(bench.directory, scenario.name, 1)
    try:
        result = run_plan(plan_test(request), 1, directory)
    finally:
        shutil.rmtree(directory)
    if result.verdict is not Verdict.PASS:
        raise ChildError(str(result))
    # The last `seconds` leave out the start of the clients, and the final reads come after them.
    end_ns = result.evidence.seconds * 1e9
    first_ns = end_ns - bench.seconds * 1e9
    done = sum(first_ns <= (op.ret_ns or -1) < end_ns for op in result.history.operations)
    return {"clients": bench.clients, "operations_per_s": round(done / bench.seconds)}


def sections(report: BenchReport) -> list[Section]:
    """Return the table of the rounds."""
    columns = {"round": "ROUND", "clients": "CLIENTS", "operations_per_s": "OPERATIONS/S"}
    rows = [[row[name] for name in columns] for row in report.rows]
    return [Section("A test through a client", (), tuple(columns.values()), rows)]
