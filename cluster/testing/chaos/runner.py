"""Runs a planned test on real processes, from the start of its cluster to its verdict."""

import contextlib
from collections.abc import Callable, Collection
from pathlib import Path

from cluster.emulator.local import LocalCluster
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.emulator.supervisor.control import LateSupervisorError
from cluster.testing.chaos.judge.findings import ADVICE, KEPT_UP
from cluster.testing.chaos.plan.plan import Plan
from cluster.testing.chaos.plan.planning import plan_test
from cluster.testing.chaos.plan.programs import Program, bin_of, in_mirror
from cluster.testing.chaos.plan.request import TestRequest
from cluster.testing.chaos.play.run import Run, play
from cluster.testing.chaos.play.tuned import tuned
from cluster.testing.chaos.profiles import profile_of
from cluster.testing.chaos.report.files import conclude
from cluster.testing.chaos.report.result import RunResult
from cluster.testing.chaos.scenario.script import Scenario
from cluster.testing.check.finding import Finding, Verdict


def run_scenario(
    scenario: Scenario,
    seed: int,
    directory: Path,
    tell: Callable[[str], None] = lambda _: None,
    *,
    cluster: LocalCluster | None = None,
    program: NodeProgram | None = None,
    on: str = "",
    bin: Program | None = None,
    log: Collection[str] = (),
) -> RunResult:
    """Play a scenario, write its report into `directory`, and return the verdicts.

    Without a `cluster` it starts one, whose nodes may be another `program`, or `on` Ray. With `bin`, they are a
    user's program, and `tell` also gets what `log` names (see `Output`). Raises `CommandError`.
    """
    request = TestRequest(
        scenario=scenario, bin=bin_of(bin), program=program, cluster=cluster, on=on
    )
    return run_plan(plan_test(request), seed, directory, tell, log=log)


def run_plan(
    plan: Plan,
    seed: int,
    directory: Path,
    tell: Callable[[str], None] = lambda _: None,
    *,
    log: Collection[str] = (),
) -> RunResult:
    """As `run_scenario`, for a test that is planned already."""
    program, cluster = plan.program, plan.cluster
    evidence, profile = plan.evidence(seed), profile_of(plan.scenario)
    ending = profile.setup.options(program) if program else ()
    evidence.save_recipe(directory, bin=plan.bin, ending=ending)
    run: Run | None = None
    try:
        with contextlib.ExitStack() as stack:
            if cluster is None:
                spec = plan.spec(seed, directory)
                program = stack.enter_context(in_mirror(program, spec, directory))
                cluster = stack.enter_context(LocalCluster.launch(spec, program))
            inspector = profile.inspector(cluster, evidence, tell, log)
            run = stack.enter_context(Run(cluster, evidence, directory, inspector=inspector))
            with tuned(cluster, evidence):
                play(run, inspector)
    except LateSupervisorError as error:
        if run is None:
            raise
        reason = f"raftdeck could not keep up ({error}); {ADVICE}"
        evidence.found.insert(0, Finding(KEPT_UP, Verdict.UNKNOWN, reason))
        evidence.save(directory)
    return conclude(directory)
