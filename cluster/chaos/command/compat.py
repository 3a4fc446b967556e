"""What `cluster.chaos.command.plan` offered in an earlier release."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from cluster.chaos.plan.plan import Plan
from cluster.chaos.plan.planning import prepared
from cluster.chaos.plan.request import Overrides, TestRequest


def completed(plan: Plan, nodes: int | None, nemesis: Mapping[str, Any]) -> Plan:
    """Fit the scenario to the cluster, and apply the options that replace its keys. Raises `UsageError`."""
    given = Overrides(nodes=nodes, **nemesis)
    request = TestRequest(
        overrides=given, program=plan.program, settings=plan.settings, command=plan.command
    )
    return replace(plan, scenario=prepared(plan.scenario, request))
