"""What a kind of node decides in the verdict of a test."""

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from cluster.emulator.status.faults import FaultTruth
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.judge.findings import judge_history, judge_nodes
from cluster.testing.check.budget import Budget
from cluster.testing.check.finding import Finding, Judgement
from cluster.testing.check.history import History
from cluster.testing.profile_lookup import load_profile


class Cause(NamedTuple):
    """Why a run has not passed. Only a failed stage has more than the `story`."""

    why: str
    rule: str
    """The broken rule, or the statement that the evidence points to no single one."""
    is_one_rule: bool
    proof: Sequence[str] = ()
    needs_hint: bool = False
    """Whether the rule is so broad that the step's hint says more."""
    story: Sequence[str] = ()
    """What the messages show: a stall, the way of a wrong value, and outside a stage the rule."""


class Judge:
    """Checks the history by its model, demands one leader per term, and excuses nothing."""

    idle_links_note = ""
    """Why a fault of the network may have had no effect."""

    def judge_history(self, evidence: Evidence, history: History, budget: Budget, /) -> Judgement:
        """Judge the operations of the clients."""
        return judge_history(evidence, history, budget)

    def judge_nodes(
        self, run: Evidence, history: History, found: list[Finding], /
    ) -> list[Finding]:
        """Return `found` with the findings on the nodes."""
        return judge_nodes(run, history, found)

    def excuse(self, _evidence: Evidence, finding: Finding, /) -> Finding:
        """Return a failure as unknown if the nodes need not be to blame."""
        return finding

    def spared_faults(self, _evidence: Evidence, /) -> tuple[list[FaultTruth], str]:
        """Return the faults that could not strike and need not, and a sentence that says why."""
        return [], ""

    def explain(
        self, _evidence: Evidence, _found: Sequence[Finding], _data: Path, /
    ) -> Cause | None:
        """Explain a run that has not passed, given its data directory. None if there is nothing to tell."""
        return None


def judge_of(evidence: Evidence) -> Judge:
    """Return the judge for the nodes of a run."""
    return load_profile(evidence.scenario.kind).judge
