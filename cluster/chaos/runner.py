"""Runs a planned test on real processes, from the start of its cluster to its verdict."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection
from dataclasses import replace
from pathlib import Path

from cluster.chaos.evidence import Evidence
from cluster.chaos.findings import ADVICE, KEPT_UP
from cluster.chaos.plan import ONLY_OWN_CLIENTS, for_nodes, omissions, spec_of
from cluster.chaos.profiles import profile_for, profile_of
from cluster.chaos.programs import Program, command_of, program_for
from cluster.chaos.report import conclude
from cluster.chaos.result import RunResult
from cluster.chaos.run import Run, play
from cluster.chaos.scenario import Scenario
from cluster.chaos.tuned import tuned
from cluster.check.verdict import Finding, Verdict
from cluster.local import LocalCluster
from cluster.supervisor.children.processes import NodeProgram
from cluster.supervisor.control import LateSupervisorError
from cluster.system.exits import UsageError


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
    program = program_for(scenario, bin) or program
    if cluster is not None and any(
        profile_for(kind).needs_new_nodes for kind in (scenario.kind, cluster.spec.kind)
    ):
        raise UsageError(
            "a test of your own node needs new nodes that have no state: leave out --cluster"
        )
    scenario = for_nodes(scenario, program, cluster)
    evidence = Evidence(scenario, seed, command=command_of(bin))
    evidence.notes += omissions(scenario, cluster, on)
    if cluster is not None and cluster.spec.apis:
        evidence.notes.append(ONLY_OWN_CLIENTS)
    evidence.arguments = profile_of(scenario).arguments(program) if program else []
    evidence.save_recipe(directory, ending=profile_of(scenario).options(program) if program else ())
    if program is not None and scenario.needs_watching:
        program = program.watching(files=True)
    run: Run | None = None
    try:
        with contextlib.ExitStack() as stack:
            if cluster is None:
                spec = replace(spec_of(scenario, seed, directory), on=on, is_scratch=bool(on))
                cluster = stack.enter_context(LocalCluster.launch(spec, program))
            elif scenario.cluster.hold:
                raise UsageError(
                    f"{scenario.name} begins with empty logs, so it needs its own cluster"
                )
            inspector = profile_of(scenario).inspector(cluster, evidence, tell, log)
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
