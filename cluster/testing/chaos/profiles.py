"""What a kind of node gives to the packages of a test (`cluster.testing.profile_lookup` finds it)."""

from dataclasses import dataclass, field

from cluster.testing.chaos.judge.by_kind import Judge
from cluster.testing.chaos.plan.by_kind import Planner, Setup
from cluster.testing.chaos.play.inspector import Inspector
from cluster.testing.chaos.report.by_kind import Reporter
from cluster.testing.chaos.scenario.script import Scenario
from cluster.testing.profile_lookup import load_profile


@dataclass(frozen=True, slots=True, kw_only=True)
class Profile:
    """Each package loads only its own part. A kind subclasses the parts whose defaults do not fit."""

    planner: Planner = field(default_factory=Planner)
    setup: Setup = field(default_factory=Setup)
    inspector: type[Inspector]
    judge: Judge = field(default_factory=Judge)
    reporter: Reporter = field(default_factory=Reporter)


def profile_of(scenario: Scenario) -> Profile:
    """Return the profile for the nodes of a scenario."""
    return load_profile(scenario.kind)
