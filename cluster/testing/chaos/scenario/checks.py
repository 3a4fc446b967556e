"""Checks a scenario completely before anything runs."""

import re
from collections.abc import Collection
from typing import Final

from cluster.common.exits import CommandError, UsageError
from cluster.common.scenario_terms import NEMESES
from cluster.common.text.suggestions import choices
from cluster.emulator.faults.guests import check_fits
from cluster.emulator.kind.names import shipped_kinds
from cluster.emulator.knobs.hardware import hardware_of, setting_warnings
from cluster.emulator.knobs.joining import Joining
from cluster.emulator.knobs.steps import Tune
from cluster.emulator.knobs.timers import timer_warning
from cluster.emulator.status.expected_catch_up import ExpectedCatchUp
from cluster.emulator.status.selectors import SELECTORS, is_selector
from cluster.testing.chaos.scenario.commands import (
    Query,
)
from cluster.testing.chaos.scenario.expectations import OF_WRITES, LeaderNot, VotersChanged
from cluster.testing.chaos.scenario.kinds import OF_LINKS
from cluster.testing.chaos.scenario.moments import ANY, EACH, IT, Trigger
from cluster.testing.chaos.scenario.nemesis import sample_command
from cluster.testing.chaos.scenario.program_checks import check_for_program
from cluster.testing.chaos.scenario.script import (
    Scenario,
    Step,
    Traffic,
)
from cluster.testing.chaos.workloads import CLIENT_WORKLOADS, WORKLOADS, workloads_for
from cluster.testing.chaos.workloads.catalog import CLIENT_API

KEYS_OF_KINDS: Final = {
    "cluster": (
        "groups", "election_ms", "engine", "history_kib", "slow", "hold", "pre_vote", "append_batches", "realistic",
        "failover_ms", "election_ms_min", "election_ms_max", "latency_ms", "latency_dist",
    ),
    "workload": (
        "keys", "skew", "value_bytes", "input", "api", "timeout_s", "settle_s", "topology", "consistency_models",
        "key_count", "max_txn_length", "max_writes_per_key", "retries", "redelivery_s",
    ),
    "invariants": ("availability_min", "every_node_serves"),
}  # fmt: skip
"""By table, the keys that work only where a kind of node declares them."""


def check(scenario: Scenario) -> None:
    """Check what the types cannot say. Raises `CommandError` (usage)."""
    shape, workload = scenario.cluster, scenario.workload
    _check_workload_name(workload, shape.server)
    _check_kind_of_nodes(scenario)
    _check_nemesis(scenario)
    shape.check(scenario.name)
    _check_workload(workload, shape.groups)
    known: list[str] = []
    latest = 0.0
    for number, step in enumerate(scenario.step, 1):
        try:
            if step.at > scenario.seconds:
                raise UsageError(
                    f"at = {step.at:g} is not between {latest:g} and {scenario.seconds:g}, when the"
                    " scenario ends; raise `seconds` at the top of the file"
                )
            if 0 < step.at < latest:
                raise UsageError(
                    f"at = {step.at:g} is not between {latest:g} and {scenario.seconds:g}"
                )
            if shape.hold and step.expect in OF_WRITES:
                raise UsageError(
                    "with cluster.hold, the workload begins after the steps; expect logs"
                )
            is_in_frames = isinstance(step.expect, LeaderNot) and not (
                step.send or scenario.has_guests
            )
            if (
                step.is_directed
                and not is_in_frames
                and not (workload.kind == "lin-kv" and scenario.has_guests)
            ):
                raise UsageError(
                    f"{str(step.send or step.expect)!r} needs the workload lin-kv, with --bin"
                )
            check_step(step, known)
            trigger = step.when and step.when.trigger
            if trigger is Trigger.FETCHES and not scenario.kind.runs_raft:
                raise UsageError(
                    "when: only raftdeck's own nodes report a fetch; wait for a line of the output,"
                    ' as in "any logs snapshot"'
                )
        except CommandError as error:
            raise UsageError(f"step {number}: {error}") from None
        latest = max(latest, step.at)
        known += [step.name] if step.name else []
    for command in scenario.mix:
        try:
            if isinstance(command, Query):
                raise UsageError("this changes nothing; make it a [[step]]")
            check_step(Step(do=command), ())
        except CommandError as error:
            raise UsageError(f"mix {str(command)!r}: {error}") from None
    _check_playable(scenario)


def _check_playable(scenario: Scenario) -> None:
    """Raise `UsageError` if the scenario's kind of node cannot play it."""
    match scenario.kind.name:
        case "built_in":
            pass  # `--bin` or `--server` may still turn the scenario into one for another kind
        case "server" | "packets":
            pass  # `cluster.testing.kinds.server.fitting` first leaves out what a mix cannot use
        case "program":
            check_commands(scenario)
            check_for_program(scenario)
        case _:
            check_commands(scenario)


def _check_workload_name(traffic: Traffic, server: str) -> None:
    kind, known = traffic.kind, workloads_for(traffic.api)
    is_served = server if traffic.api == CLIENT_API else kind in known
    if kind in CLIENT_WORKLOADS and not is_served:
        raise UsageError(f"the workload {kind} needs --server and --client")
    if kind not in known:
        raise UsageError(
            f"workload.kind: there is no {kind!r}{choices(kind, sorted(known))}, or a .py file"
        )


def _check_nemesis(scenario: Scenario) -> None:
    for kind in scenario.nemesis.faults:
        if not re.fullmatch(r"[\w-]{1,32}", kind) or kind.startswith("-"):
            raise UsageError(f"nemesis.faults: there is no {kind!r}{choices(kind, NEMESES)}")
        if kind in OF_LINKS and scenario.cluster.nodes < 2:
            raise UsageError(f"the nemesis {kind} needs at least 2 nodes")
    for key, text in (("on", scenario.nemesis.on), ("peer", scenario.nemesis.peer)):
        if text and not scenario.nemesis.faults:
            raise UsageError(f"nemesis.{key} needs kinds of faults; name them with --nemesis")
        _check_selectors([text] if text else [], ())


def _check_workload(traffic: Traffic, groups: int) -> None:
    workload = workloads_for(traffic.api)[traffic.kind]
    if traffic.retries and traffic.kind != "lin-kv":
        raise UsageError(f"the clients of {traffic.kind} cannot retry; use the workload lin-kv")
    if workload.needs_one_group and groups > 1:
        raise UsageError(
            f"the workload {traffic.kind} reads several keys at once; it needs one group"
        )
    if workload.needs_few_keys and not 2 <= traffic.keys <= 100:
        raise UsageError(f"the workload {traffic.kind} needs 2 to 100 keys")
    if traffic.api not in workload.apis or (traffic.api == "etcd" and groups > 1):
        able = ", ".join(name for name, other in WORKLOADS.items() if traffic.api in other.apis)
        needs = f"one group, and one of: {able}" if traffic.api == "etcd" else f'the kind "{able}"'
        raise UsageError(f'workload.api = "{traffic.api}" needs {needs}')


def _check_kind_of_nodes(scenario: Scenario) -> None:
    """Refuse the settings and faults that the scenario's nodes would ignore."""
    kind, workload = scenario.kind, scenario.workload.kind
    if scenario.stage and not (workload == "lin-kv" and scenario.has_guests):
        raise UsageError("stage = true needs the workload lin-kv, with --bin")
    for table, keys in KEYS_OF_KINDS.items():
        chosen = scenario.chosen(
            table, without=["api"] if scenario.workload.api == CLIENT_API else []
        )
        if key := next((x for x in keys if x in chosen and x not in kind.scenario_keys), None):
            needs = next(x.words.nodes for x in shipped_kinds() if key in x.scenario_keys)
            raise UsageError(
                f"{table}.{key} is for {needs}, but the workload {workload} is for {kind.words.nodes}"
            )
    if scenario.cluster.power_loss and "power_loss" not in kind.settings:
        raise UsageError(
            f"cluster.power_loss: {kind.words.nodes} have no such mode; remove the key"
        )
    if scenario.cluster.nodes > kind.nodes_max:
        largest = max(shipped_kinds(), key=lambda x: x.nodes_max).words.nodes
        raise UsageError(f"cluster.nodes must be <= {kind.nodes_max}; only {largest} can have more")


def check_commands(scenario: Scenario) -> None:
    """Refuse the faults and knobs that the scenario's kind of node lacks. Raises `UsageError`."""
    for tune in scenario.tunes:
        tune.check_fits(scenario.kind)
    if any(isinstance(command, Joining) for command in scenario.mix):
        raise UsageError("mix: node add can only be a step; for random changes, use node churn")
    if scenario.adds_nodes and (why := scenario.kind.lacks_verb("add")):
        raise UsageError(f"node add: {why}")
    drawn = (sample_command(kind, scenario.kind) for kind in scenario.nemesis.faults)
    for fault in (*scenario.faults, *drawn):
        # Only the plan knows the recipe (`cluster.testing.chaos.plan.declared`).
        if not fault.declared:
            check_fits(fault.verb, fault.options, scenario.kind)


def check_watched(scenario: Scenario) -> None:
    """Refuse a moment of a node that cannot exist. The size must be the final one. Raises `UsageError`."""
    if (
        scenario.adds_nodes
        or any("nodes" in one.changes for one in scenario.tunes)
        or any(fault.verb.name == "replace" for fault in scenario.faults)
    ):
        return
    nodes = scenario.cluster.nodes
    for number, step in enumerate(scenario.step, 1):
        if step.when:
            for term in step.when.selector.split(","):
                if re.fullmatch(r"n\d{1,9}", term) and int(term[1:]) > nodes:
                    raise UsageError(
                        f"step {number}: when: there is no node {term} in a cluster of {nodes};"
                        " name another one, or raise cluster.nodes"
                    )


def warnings(scenario: Scenario) -> list[str]:
    """Return what is allowed but probably not meant: timers that cannot work, and faults that last longer than the scenario."""
    found, at, shape = [], 0.0, scenario.cluster.on_hardware({})
    if shape.has_own_timeouts and (why := timer_warning(shape.timers, hardware_of(shape))):
        found.append(f"{scenario.name}: {why}")
    found += [f"{scenario.name}: {text}" for text in setting_warnings(shape)]
    for number, step in enumerate(scenario.step, 1):
        at = step.at or at
        if (ends := at + step.for_ms / 1000) > scenario.seconds + 0.001:  # --for is rounded to ms
            found.append(
                f"{scenario.name}: step {number}: the fault would last until {ends:g} s, but the"
                f" scenario ends at {scenario.seconds:g} s; shorten --for, or raise seconds"
            )
    return found


def check_step(step: Step, known: Collection[str]) -> None:
    """Check one step. `known` are the names of earlier steps. Raises `CommandError` (usage)."""
    if step.seed and step.seed >= 1 << 64:
        raise UsageError(f"seed {step.seed} has more than 64 bits")
    if step.when:
        if (watched := step.when.selector) not in (ANY, EACH):
            _check_selectors([watched], known)
        known = [*known, IT]
    selectors = step.send.selectors if step.send else []
    if isinstance(step.expect, LeaderNot | ExpectedCatchUp | VotersChanged):
        selectors.append(step.expect.selector)
    _check_selectors(selectors, [*known, step.name] if step.name else known)  # these follow `do`
    if step.fault:
        _check_selectors(step.fault.selectors, known)
    if step.name:
        _check_name(step)


def _check_selectors(selectors: list[str], known: Collection[str]) -> None:
    for term in (term for selector in selectors for term in re.split(",-?", selector)):
        if term not in known and not is_selector(term):
            valid = choices(term, [*known, "n3", *list(SELECTORS)[1:]])
            if term == IT:
                valid = '; it is the node that triggers `when`, so give the step a trigger, as in when = "any starts"'
            elif term.isidentifier():
                valid += f"; for a part of a recipe, write {term}:all"
            raise UsageError(
                f"{term!r} is not a selector, and no earlier step has this name{valid}"
            )


def _check_name(step: Step) -> None:
    if isinstance(step.do, Tune | Query):
        problem = f"{step.do.words[0]} selects no nodes to name; for a heading, use title"
    elif not step.do:
        problem = "only a step with `do` has nodes to name; for a heading, use title"
    elif is_selector(step.name):
        problem = (
            f"this name is already a selector; choose another word, such as 'the_{step.name}'."
            f" The selectors are: {', '.join(SELECTORS)}"
        )
    elif not step.name.isidentifier():
        problem = (
            "later steps use it as a selector, so it must be one word; for a heading, use title"
        )
    else:
        return
    raise UsageError(f"name = {step.name!r}: {problem}")
