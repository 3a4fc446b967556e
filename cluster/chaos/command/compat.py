"""What `cluster.chaos.command.plan` offered in an earlier release."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from cluster.chaos.plan.plan import Plan
from cluster.chaos.plan.planning import prepared
from cluster.chaos.plan.request import Overrides


def completed(plan: Plan, nodes: int | None, nemesis: Mapping[str, Any]) -> Plan:
    """Fit the scenario to the cluster, and apply the options that replace its keys. Raises `UsageError`."""
    plan = replace(plan, overrides=Overrides(nodes=nodes, **nemesis))
    return replace(plan, scenario=prepared(plan))
