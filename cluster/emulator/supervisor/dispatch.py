"""Dispatches requests to stop, start or break nodes.

The dispatcher checks a request, selects its nodes, and waits until the previous request on them has ended. It then
passes a fault to `inject.faults`, and any other verb to the process control in `operations`. Neither calls back.
"""

import os
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager
from dataclasses import replace
from typing import Any, Final

from cluster.common.exits import CommandError, OperationFailedError, UsageError
from cluster.common.features import require
from cluster.common.names import NUMBERED
from cluster.emulator.faults.fault import with_peers
from cluster.emulator.faults.guests import check_fits, states_for
from cluster.emulator.faults.options import SELECTING, Options
from cluster.emulator.faults.table import ACTIONS_BY_NAME, Action
from cluster.emulator.kind.declared import DECLARED, declared_named, is_declared_for
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.selectors import (
    NoPartitionLeaderError,
    Selection,
    refuse_coordinators,
    select,
)
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.arguments import ActionRequest
from cluster.emulator.supervisor.children.processes import NO_PLAN, Plan
from cluster.emulator.supervisor.inject.faults import Faults
from cluster.emulator.supervisor.members import Members
from cluster.emulator.supervisor.operations import Operation, Operations, together, until
from node.system.features import FEATURES

BUSY_TIMEOUT_S: Final = 60.0

RollingRestart = Callable[[tuple[int, ...], ActionRequest], Operation]
"""Returns lines for the user. Each restart is a request of its own, so other verbs work on the nodes meanwhile."""


class Dispatcher:
    """Carries out the control verb `act`. Main thread."""

    def __init__(self, operations: Operations, members: Members, faults: Faults) -> None:
        self.operations, self._members, self._faults = operations, members, faults
        self._checks = {**members.checks, DECLARED: self._check_declared}
        """For some verbs, a check of all selected nodes together, before anything is done."""
        self._busy: set[int] = set()
        self._leaving: set[int] = set()
        """Nodes that wait for their removal. That may need their vote, so other verbs still work on them."""

    def _select(self, request: ActionRequest, verb: Action) -> Operation:
        """Return a frame and the selection in it. The partition of a new topic gets some time to elect."""
        operations = self.operations
        deadline = time.monotonic() + operations.supervision.select_s
        # Names need no status, and a fault must not wait for the end of the start that it is aimed at.
        named = request.selector.split(",") if request.options.keys().isdisjoint(SELECTING) else []
        starting = {
            *map(operations.spec.names, filter(operations.is_starting, operations.processes))
        }
        while True:
            if named and starting.issuperset(named):
                frame = operations.observer.newest_frame(os.getpid())
            else:
                frame = yield from operations.fresh_frame()
            able = tuple(n.node for n in frame.nodes if n.process.state in verb.applies_to)
            if verb.name == DECLARED:
                able = tuple(node for node in able if self._may_draw(request, node))
            try:
                return frame, select(request.selector, frame, candidates=able, seed=request.seed)
            except NoPartitionLeaderError:
                if time.monotonic() > deadline:
                    raise
            yield

    def _may_draw(self, request: ActionRequest, node: int) -> bool:
        """Tell whether chance may choose a node for a declared fault. A hidden fault needs `PART:random`."""
        if "random" in map(str.strip, request.selector.lower().split(",")):
            return is_declared_for(self.operations.spec.declared, request.options["name"], node)
        return self._has_fault(request.options, node)

    def _has_fault(self, options: Options, node: int) -> bool:
        """Tell whether the recipe of a node has a fault, even one that `Server.declared` hides."""
        server = self.operations.program.server if self.operations.program else None
        return server is not None and options["name"] in server.of_node(node).recipe.faults

    def _check_declared(self, nodes: tuple[int, ...], options: Options) -> None:
        if lacking := [x for x in nodes if not self._has_fault(options, x)]:
            spec, name = self.operations.spec, str(options["name"])
            having = (x for y in declared_named(spec.declared, name) for x in y.nodes)
            names = spec.names.join
            raise UsageError(
                f"the fault {name} is declared for {names(having)}, but not for {names(lacking)}"
            )

    def act(self, request: ActionRequest, roll: RollingRestart | None = None) -> Operation:
        """Run a verb on all selected nodes at the same time. With the option `rolling`, `roll` restarts them."""
        operations = self.operations
        action, (verb, options) = request.action, _checked(operations.spec, request)
        if options.get("rolling"):
            assert roll is not None
            _, selection = yield from self._select(request, verb)
            notes = yield from roll(selection.nodes, request)
            return self._outcome(action, selection, selection.nodes, notes) | {"fault": 0}
        if action in self._checks:
            yield from operations.replayed()
        frame, selection = yield from self._select(request, verb)
        request = replace(request, options=with_peers(options, frame, request.seed))
        needs_process = verb.group not in ("net", "clock", "client") and verb.word != "heal"
        busy = self._busy if needs_process else set()
        if action in self._members.verbs:
            busy = self._leaving
        yield from until(
            lambda: busy.isdisjoint(selection.nodes),
            BUSY_TIMEOUT_S,
            "another operation is in progress",
        )
        states_of_intact = states_for(verb, operations.spec.kind)
        chosen = [
            n
            for n in selection.nodes
            if n in operations.processes
            and operations.processes[n].state
            in (verb.applies_to if n in operations.damaged else states_of_intact)
        ]
        if action == "lead" and len(chosen) > 1:
            raise UsageError(f"lead: {request.selector!r} names several nodes")
        if not chosen:
            raise OperationFailedError(f"{action}: {self._states(selection.nodes)}; nothing to do")
        if busy is self._busy and (damaged := operations.damaged.intersection(chosen)):
            name = operations.spec.names(min(damaged))
            text = f"{action}: {name} has damaged files; first: raftdeck file heal {name}"
            raise OperationFailedError(text)
        if action in self._checks:
            self._checks[action](tuple(chosen), options)
        busy.update(chosen)
        try:
            with (
                operations.events.credited(chosen, request.step),
                self._planned(verb, chosen, request),
            ):
                told, fault = yield from self._run(verb, tuple(chosen), request)
        except CommandError as error:
            if len(chosen) == 1 or verb.group == "net" or isinstance(error, UsageError):
                raise
            text = f"{action}: {self._states(chosen)}; {error}"
            raise CommandError(error.exit_code, text) from None
        finally:
            busy.difference_update(chosen)
        outcome = self._outcome(action, selection, chosen)
        if operations.spec.apis:
            operations.ports.see(operations.observer.newest_frame(os.getpid()))
            told = [*told, *(yield from operations.ports.settle())]
        told = [*told, operations.spec.kind.caveats.get(action, "")]
        outcome["notes"] += [text for text in told if text]
        return outcome | {"fault": fault}

    def _planned(
        self, verb: Action, nodes: list[int], request: ActionRequest
    ) -> AbstractContextManager[None]:
        """While the block runs, a stop or restart of the nodes is planned work. A fault ends their plans."""
        plan = _plan_of(request)
        if verb.counts and plan is NO_PLAN:
            for process in (self.operations.processes[node] for node in nodes):
                if process.alive or verb.group == "file":
                    process.plan = NO_PLAN
        return self.operations.planned({} if plan is NO_PLAN else dict.fromkeys(nodes, plan))

    def _run(self, verb: Action, nodes: tuple[int, ...], request: ActionRequest) -> Operation:
        """Run a verb on the chosen nodes. Return lines for the user, and the number of the fault or 0."""
        operations = self.operations
        if verb.group == "disk" and not verb.counts and "disk-show" in operations.spec.kind.verbs:
            up = [x for x in nodes if operations.processes[x].state is ProcessState.RUNNING]
            told = yield from together([operations.on_disk(x, {"kind": verb.word}) for x in up])
            if verb.word == "heal":
                yield from self._faults.carry_out(verb, nodes, request)
            return told, 0
        if verb.counts or verb.ends_faults:
            return (yield from self._faults.carry_out(verb, nodes, request))
        return (yield from operations.on_each(verb.name, nodes)), 0

    def _outcome(
        self, action: str, selection: Selection, chosen: Sequence[int], notes: Iterable[str] = ()
    ) -> dict[str, Any]:
        names, left = self.operations.spec.names, (x for x in selection.nodes if x not in chosen)
        notes = [*selection.notes, *(f"{names(x)} skipped: {self._state(x)}" for x in left), *notes]
        states = {NUMBERED(node): self._state(node) for node in chosen}
        return {"action": action, "nodes": list(chosen), "states": states, "notes": notes}

    def _states(self, nodes: Iterable[int]) -> str:
        return ", ".join(f"{self.operations.spec.names(x)} is {self._state(x)}" for x in nodes)

    def _state(self, node: int) -> str:
        process = self.operations.processes.get(node)
        return "removed" if process is None else process.state.value


def _plan_of(request: ActionRequest) -> Plan:
    """Return the planned work that a request is; `NO_PLAN` for all other verbs."""
    if request.action == "stop":
        return Plan("stopped by a script" if request.step else "stopped by a user", "starts again")
    if request.action == "restart":
        words = f"restarts ({request.turn})" if request.turn else "restarts"
        return Plan(words, words, is_rolling=bool(request.turn))
    return NO_PLAN


def _checked(spec: ClusterSpec, request: ActionRequest) -> tuple[Action, Options]:
    """Return the verb and its options, if this cluster has them. Raises `CommandError`."""
    action = request.action
    verb = ACTIONS_BY_NAME.get(action)
    if verb is None:
        raise UsageError(f"unknown action {action!r}; choose from: {', '.join(ACTIONS_BY_NAME)}")
    if verb.group == "file" and verb.word != "heal" and spec.on:
        spec.require_local(verb.command)
    if verb.command in FEATURES:
        require(verb.command)
    options = verb.checked(request.options)
    check_fits(verb, options, spec.kind)
    if action == DECLARED:
        declared_named(spec.declared, str(options["name"]))
    if not spec.kafka:
        for selector in (request.selector, *(options.get(name, "") for name in SELECTING)):
            refuse_coordinators(str(selector))
    return verb, options
