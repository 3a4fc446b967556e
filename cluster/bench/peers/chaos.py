"""`raftdeck bench peers --chaos`: the same steps, workload and judges for raftdeck, etcd and PySyncObj.

Only processes and links of another product can be broken from outside. So for all three, a power cut becomes
SIGKILL, and steps for clocks are left out. Each product has its default timeouts.
"""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from importlib.metadata import version
from pathlib import Path
from typing import Any, Final, override

from msgspec.structs import replace

from cluster.bench.harness import Bench, Needs, Results, Say
from cluster.bench.page import Section
from cluster.bench.peers.side import PYSYNCOBJ, Product
from cluster.bench.peers.speed import require_peers
from cluster.bench.report import BenchReport, limit, required
from cluster.client.etcd import Gateway
from cluster.common.exits import UnfitEnvironmentError
from cluster.emulator.faults.table import ACTIONS_BY_NAME
from cluster.emulator.local import LocalCluster
from cluster.testing.chaos.evidence.record import REAL, Evidence, new_directory
from cluster.testing.chaos.plan.plan import Plan
from cluster.testing.chaos.play.inspector import TICK_S
from cluster.testing.chaos.play.run import Run
from cluster.testing.chaos.report.files import conclude
from cluster.testing.chaos.report.result import RunResult
from cluster.testing.chaos.runner import run_scenario
from cluster.testing.chaos.scenario.commands import Fault
from cluster.testing.chaos.scenario.files import load
from cluster.testing.chaos.scenario.script import Scenario, ScenarioCluster, Step, Traffic
from cluster.testing.check.finding import Verdict
from cluster.testing.kinds.server.inspector import ServerInspector
from node.config import EVERYBODY

SCENARIOS: Final = (
    "power-cut-all", "power-cut-partition", "restart-all-skewed", "pause-leader-read",
    "cloudflare-link", "rejoin-high-term", "heal-leader-crash", "bridge-and-ring",
)  # fmt: skip
SECONDS: Final = 16
"""Twice the usual length, because the others wait a second or more before an election."""
RATE: Final = 20
"""All three can do this. PySyncObj takes about 0.2 s for an operation."""


@dataclass(frozen=True, slots=True)
class PeersBench(Bench):
    """The report of each run stays below `directory`."""

    name = "peers"
    directory: Path
    names: Sequence[str] = SCENARIOS
    seed: int = 1

    @override
    def needs(self) -> Needs:
        """See `Bench`."""
        require_peers()
        try:
            self.directory.mkdir(parents=True, exist_ok=True)
        except OSError as error:
            raise UnfitEnvironmentError(str(error)) from None
        return Needs(has_servers=True)

    @override
    def measure(self, say: Say) -> Results:
        """Run each scenario on each product."""
        etcd = require_peers()
        runs: dict[str, Callable[[Scenario, int, Path], RunResult]] = {
            REAL: run_scenario,
            "etcd": partial(run_on, "etcd", Product(etcd)),
            "PySyncObj": partial(run_on, "PySyncObj", PYSYNCOBJ),
        }
        rows = []
        for name in self.names:
            for product, run in runs.items():
                directory = new_directory(self.directory, f"{name}-{product}", self.seed)
                result = run(for_all_products(load(name)), self.seed, directory)
                say(f"{product:<10} {result}")
                rows.append(_row(result))
        wrong = sum(
            row["history"] == Verdict.FAIL for row in rows if row["system"].startswith(REAL)
        )
        return Results(rows, [required(limit("our_wrong_histories", wrong, 0))])


def _portable(step: Step) -> Step:
    fault = step.fault
    if fault and fault.verb.group == "clock":
        return replace(step, do=None, say="")
    if fault and fault.verb.cuts_power:
        return replace(step, do=Fault(ACTIONS_BY_NAME["kill"], fault.selector, fault.options))
    return step


def for_all_products(scenario: Scenario) -> Scenario:
    """Return a scenario that needs only signals, cut links, puts and reads."""
    steps = [_portable(step) for step in scenario.step]
    workload = Traffic("set" if scenario.workload.kind == "set" else "register", RATE)
    shape = ScenarioCluster(scenario.cluster.nodes)
    return replace(scenario, step=tuple(steps), workload=workload, cluster=shape).lasting(SECONDS)


def run_on(
    name: str, product: Product, scenario: Scenario, seed: int, directory: Path
) -> RunResult:
    """Do what `run_scenario` does. That would refuse PySyncObj, which has only a part of etcd's API."""
    scenario = replace(scenario, cluster=replace(scenario.cluster, server=product.recipe.stem))
    evidence = Evidence(scenario, seed)
    plan = Plan(scenario=scenario, settings={"open_to": EVERYBODY})  # see `peer_spec`
    spec = plan.spec(seed, directory)
    with LocalCluster.launch(spec, product.behind_proxies(directory)) as cluster:
        inspector = ServerInspector(cluster, evidence)
        with Run(cluster, evidence, directory, inspector=inspector) as run:
            port = int(cluster.server_endpoints()[1].rpartition(":")[2])
            evidence.system = f"{name} {Gateway([port]).ask('maintenance/status')['version']}"
            run.start_workload()
            for _ in inspector.player().play():
                time.sleep(TICK_S)
            run.finish()
    return conclude(directory)


def sections(report: BenchReport) -> list[Section]:
    """Return the results for people."""
    columns = ("SCENARIO", "SYSTEM", "HISTORY", "AVAILABLE %", "LONGEST GAP S", "NOT PASSED")
    rows = [
        [
            row["scenario"],
            row["system"],
            row["history"],
            100 * row["availability"],
            row["longest_gap_s"],
            ", ".join(row["not_passed"]),
        ]
        for row in report.rows
    ]
    return [Section("The same faults on each system", (), columns, rows)]


def _row(result: RunResult) -> dict[str, Any]:
    document = result.document()
    kept = ("scenario", "seed", "verdict", "availability", "longest_gap_s", "operations", "report")
    system = result.evidence.system
    return {name: document[name] for name in kept} | {
        "system": f"{REAL} {version('raftdeck')}" if system == REAL else system,
        "history": document["checks"][0]["verdict"],
        "not_passed": [finding.judge for finding in result.problems],
    }
