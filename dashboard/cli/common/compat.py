"""What `dashboard.cli.common.guests` offered in an earlier release. `plan_test` does all of it now."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from cluster.chaos.plan.overrides import overridden, resized
from cluster.chaos.plan.planning import plan_test
from cluster.chaos.plan.programs import program_for
from cluster.chaos.plan.request import TestRequest
from cluster.chaos.scenario.script import Scenario
from dashboard.cli.common.guests import overrides_of
from dashboard.cli.common.output import note

BAR_WIDTH: Final = 30
"""Of the demo's progress bar."""


def scenario_of_flags(given: Mapping[str, Any]) -> Scenario:
    """Return the scenario of `test --bin` without a file."""
    request = TestRequest(overrides=overrides_of(given), bin=[given["program"]], is_simulated=True)
    return plan_test(request, note).scenario


def with_flags(scenario: Scenario, given: Mapping[str, Any]) -> Scenario:
    """Return a scenario with Maelstrom's options."""
    flags = replace(overrides_of(given), kind=None, rate=None, engine=None)
    return overridden(resized(scenario, replace(flags, nodes=None)), flags, note)


def check_program(scenarios: Sequence[Scenario], command: Sequence[str] | None) -> None:
    """Raise `UsageError` unless the program can play every scenario."""
    for scenario in scenarios:
        program_for(scenario, command)
