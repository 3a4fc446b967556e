"""Checks that the regions and nodes which a scenario's steps name can exist when each step is due."""

import re
from collections.abc import Mapping

from cluster.common.exits import UsageError
from cluster.common.names import NUMBERED
from cluster.emulator.knobs.hardware import check_named_nodes, merged, with_selected
from cluster.emulator.knobs.joining import Joining
from cluster.emulator.knobs.placement import check_region
from cluster.emulator.knobs.steps import Tune
from cluster.emulator.status.selectors import regions_in
from cluster.testing.chaos.scenario.commands import Fault
from cluster.testing.chaos.scenario.script import Scenario, Step
from node.hardware.notation import read_hardware, texts_of


def check_places(scenario: Scenario) -> None:
    """Raise `UsageError` for a required step that cannot work. The scenario must be fitted to its nodes."""
    texts = texts_of(scenario.cluster.on_hardware({}))
    last_node = None if _may_get_nodes(scenario) else scenario.cluster.nodes
    for number, step in enumerate(scenario.step, 1):
        if step.optional and isinstance(step.do, Tune):
            return  # only the run shows which regions remain
        if step.do and not step.optional:
            try:
                texts = _after(step, texts, last_node)
            except UsageError as error:
                raise UsageError(f"{scenario.name}: step {number}: {error}") from None


def _may_get_nodes(scenario: Scenario) -> bool:
    return (
        scenario.adds_nodes
        or any(x.changes.keys() & {"nodes", "regions", "hardware"} for x in scenario.tunes)
        or any(x.verb.name in ("replace", "churn") for x in scenario.faults)
    )


def _after(step: Step, texts: Mapping[str, str], last_node: int | None) -> dict[str, str]:
    """Check a step, and return the texts of the hardware after it."""
    regions, terms = list[str](), list[str]()
    if isinstance(step.do, Fault):
        regions += sorted(regions_in(step.do.selectors))
        terms = step.do.terms
    elif isinstance(step.do, Joining):
        regions.append(step.do.region)
    elif isinstance(step.do, Tune):
        changes = step.do.changes
        texts = merged(texts, with_selected(changes, lambda _: [1]))  # any node will do
        regions += [x for x in str(changes.get("load_regions", "")).split(",") if x != "all"]
        leader = str(changes.get("leader_region", ""))
        (terms if re.fullmatch(r"n\d+", leader) else regions).append(leader)
    for region in regions:
        check_region(read_hardware(**texts), region)
    if last_node is not None:
        check_named_nodes(texts, last_node)
        for term in terms:
            if (found := re.fullmatch("n?([0-9]{1,9})", term)) and int(found[1]) > last_node:
                raise UsageError(
                    f"there is no node {NUMBERED(int(found[1]))} in a cluster of {last_node}; name another one, or raise cluster.nodes"
                )
    return dict(texts)
