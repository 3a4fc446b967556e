"""Dispatches requests to stop, start or break nodes.

The dispatcher checks a request, selects its nodes, and waits until the previous request on them has ended. It then
passes a fault to `inject.faults`, and any other verb to the process control in `operations`. Neither calls back.

A *verb* is an `Action`, such as `node kill`. A *selector*, such as `leader` or `n1,n2`, is resolved to nodes
in a *frame*: the status of the whole cluster. A *declared* fault is one that a server's recipe defines.
"""

import os
import time
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import AbstractContextManager
from dataclasses import replace
from typing import Final

from cluster.common.exits import CommandError, OperationFailedError, UsageError
from cluster.common.features import require
from cluster.common.names import NUMBERED
from cluster.emulator.faults.fault import with_peers
from cluster.emulator.faults.guests import check_fits, states_for
from cluster.emulator.faults.options import SELECTING, Options
from cluster.emulator.faults.result import ActionResult
from cluster.emulator.faults.table import ACTIONS_BY_NAME, Action
from cluster.emulator.kind.declared import DECLARED, declared_named, is_declared_for
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.faults import HOLD
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.selectors import (
    NoPartitionLeaderError,
    Selection,
    refuse_coordinators,
    select,
)
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.children.processes import NO_PLAN, Plan
from cluster.emulator.supervisor.inject.faults import Faults, Injection
from cluster.emulator.supervisor.inject.procedures import procedure_of
from cluster.emulator.supervisor.members import Members
from cluster.emulator.supervisor.operations import Operation, Operations, together, until
from cluster.emulator.supervisor.protocol import Act
from node.system.features import FEATURES

BUSY_TIMEOUT_S: Final = 60.0
_MEMBERSHIP_VERBS: Final = ("remove", "replace", "promote")

RollingRestart = Callable[[tuple[int, ...], Act], Operation]
"""Returns lines for the user. Each restart is a request of its own, so other verbs work on the nodes meanwhile."""


class Dispatcher:
    """Carries out the request `Act`. Main thread."""

    def __init__(self, operations: Operations, members: Members, faults: Faults) -> None:
        self.operations = operations
        self._faults = faults
        self._checks = {**members.checks, DECLARED: self._check_declared}
        """For some verbs, a check of all selected nodes together, before anything is done."""
        self._busy: set[int] = set()
        """Nodes on which a verb is running. Another verb that needs their processes waits."""
        self._leaving: set[int] = set()
        """Nodes that wait for their removal. That may need their vote, so other verbs still work on them."""
        # The cluster starts with all messages held. `begin` writes the fault's rules at once, before any node starts.
        if operations.spec.hold:
            hold = ACTIONS_BY_NAME[HOLD]
            faults.begin(Injection(hold, tuple(operations.processes)), procedure_of)

    def _select(self, request: Act, verb: Action) -> Operation[tuple[ClusterFrame, Selection]]:
        """Resolve the request's selector. Return the frame that was used, and the selected nodes.

        If the selector names the leader of a Kafka partition that has none yet, retry for `select_s` seconds.
        """
        operations = self.operations
        deadline = time.monotonic() + operations.supervision.select_s
        # A fresh frame would wait for nodes that are starting, but a fault may be aimed at that very start. So the last
        # frame is used if the selector only names starting nodes, and no option (`SELECTING`) is a selector too.
        named = request.selector.split(",") if request.options.keys().isdisjoint(SELECTING) else []
        starting = {
            *map(operations.spec.names, filter(operations.is_starting, operations.processes))
        }
        while True:
            if named and starting.issuperset(named):
                frame = operations.observer.newest_frame(os.getpid())
            else:
                frame = yield from operations.fresh_frame()
            candidates = tuple(
                part.node for part in frame.nodes if part.process.state in verb.applies_to
            )
            if verb.name == DECLARED:
                candidates = tuple(node for node in candidates if self._may_draw(request, node))
            try:
                return frame, select(
                    request.selector, frame, candidates=candidates, seed=request.seed
                )
            except NoPartitionLeaderError:
                if time.monotonic() > deadline:
                    raise
            yield

    def _may_draw(self, request: Act, node: int) -> bool:
        """Tell whether a random selector may pick this node for the declared fault of the request.

        A user's fault hides a shipped fault of the same name. Plain `random` skips the nodes that have only the hidden
        one; `PART:random`, which names a part of the recipe, includes them.
        """
        name = str(request.options["name"])
        if "random" in map(str.strip, request.selector.lower().split(",")):
            return is_declared_for(self.operations.spec.declared, name, node)
        return self._has_fault(name, node)

    def _has_fault(self, name: str, node: int) -> bool:
        """Tell whether the node's recipe defines the fault `name`, even if a user's fault of that name hides it."""
        server = self.operations.program.server if self.operations.program else None
        return server is not None and name in server.of_node(node).recipe.faults

    def _check_declared(self, nodes: tuple[int, ...], options: Options) -> None:
        """Raise `UsageError` unless the recipe of each node defines the fault that `options` names."""
        name = str(options["name"])
        if lacking := [node for node in nodes if not self._has_fault(name, node)]:
            spec = self.operations.spec
            having = (node for fault in declared_named(spec.declared, name) for node in fault.nodes)
            names = spec.names.join
            raise UsageError(
                f"the fault {name} is declared for {names(having)}, but not for {names(lacking)}"
            )

    def act(
        self, request: Act, roll: RollingRestart | None = None
    ) -> Generator[None, None, ActionResult]:
        """Run a verb on all selected nodes at the same time, and return their states. Raises `CommandError`.

        With the option `rolling`, `roll` restarts the nodes one after the other instead.
        """
        operations = self.operations
        verb, options = _checked(operations.spec, request)
        if options.get("rolling"):
            assert roll is not None
            _, selection = yield from self._select(request, verb)
            notes = yield from roll(selection.nodes, request)
            result = self._result(request, selection, selection.nodes)
            return replace(result, notes=(*result.notes, *notes))
        if verb.name in self._checks:
            # The check needs the current members, so wait until the leaders have applied their logs.
            yield from operations.replayed()
        frame, selection = yield from self._select(request, verb)
        options_with_peers = with_peers(options, frame, request.seed)
        busy = self._busy_set(verb)
        yield from until(
            lambda: busy.isdisjoint(selection.nodes),
            BUSY_TIMEOUT_S,
            "another operation is in progress",
        )
        chosen = self._choose(verb, request, selection)
        if busy is self._busy:  # the verb needs the nodes' processes
            self._refuse_damaged(verb, chosen)
        if verb.name in self._checks:
            self._checks[verb.name](chosen, options)
        injection = Injection(verb, chosen, options_with_peers, request.seed, request.step)
        busy.update(chosen)
        try:
            with (
                operations.events.credited(chosen, request.step),
                self._planned(verb, chosen, request),
            ):
                notes, fault = yield from self._run(injection)
        except CommandError as error:
            # A verb on several processes may have succeeded on some, so its error also lists their states.
            if len(chosen) == 1 or verb.group == "net" or isinstance(error, UsageError):
                raise
            text = f"{verb.name}: {self._states(chosen)}; {error}"
            raise CommandError(error.exit_code, text) from None
        finally:
            busy.difference_update(chosen)
        result = self._result(request, selection, chosen)
        # Answer only when the gateways have caught up with the new state of their nodes.
        if operations.spec.apis:
            operations.gateways.see(operations.observer.newest_frame(os.getpid()))
            notes = [*notes, *(yield from operations.gateways.settle())]
        notes = [*notes, operations.spec.kind.caveats.get(verb.name, "")]
        return replace(result, notes=(*result.notes, *filter(None, notes)), fault=fault)

    def _busy_set(self, verb: Action) -> set[int]:
        """Return the set that marks this verb's nodes as busy. Verbs with the same set wait for each other.

        A verb that does not need the node's process gets a new empty set, so it never waits.
        """
        if verb.name in _MEMBERSHIP_VERBS:
            return self._leaving
        needs_process = verb.group not in ("net", "clock", "client") and verb.word != "heal"
        return self._busy if needs_process else set()

    def _choose(self, verb: Action, request: Act, selection: Selection) -> tuple[int, ...]:
        """Return the selected nodes whose state allows the verb. Raises `CommandError` if there are none."""
        operations = self.operations
        # A power cut may also apply to a node that is down, but not if a file fault has damaged that node.
        states_of_intact = states_for(verb, operations.spec.kind)
        chosen = tuple(
            node
            for node in selection.nodes
            if node in operations.processes
            and operations.processes[node].state
            in (verb.applies_to if node in operations.damaged else states_of_intact)
        )
        if verb.name == "lead" and len(chosen) > 1:  # only one node can become the leader
            raise UsageError(f"lead: {request.selector!r} names several nodes")
        if not chosen:
            raise OperationFailedError(
                f"{verb.name}: {self._states(selection.nodes)}; nothing to do"
            )
        return chosen

    def _refuse_damaged(self, verb: Action, nodes: tuple[int, ...]) -> None:
        """Raise `OperationFailedError` if a file fault has damaged one of the nodes, and is not healed yet."""
        if damaged := self.operations.damaged.intersection(nodes):
            name = self.operations.spec.names(min(damaged))
            text = f"{verb.name}: {name} has damaged files; first: raftdeck file heal {name}"
            raise OperationFailedError(text)

    def _planned(
        self, verb: Action, nodes: tuple[int, ...], request: Act
    ) -> AbstractContextManager[None]:
        """Return a context in which the request's stop or restart counts as planned work, and not as an outage.

        If the request is a fault, the planned work on the nodes that it affects ends now.
        """
        plan = _plan_of(request)
        if verb.counts and plan is NO_PLAN:  # only a fault has `counts`
            for process in (self.operations.processes[node] for node in nodes):
                # A node that is down is affected only by a fault of its files.
                if process.alive or verb.group == "file":
                    process.end_plan()
        return self.operations.planned({} if plan is NO_PLAN else dict.fromkeys(nodes, plan))

    def _run(self, injection: Injection) -> Operation[tuple[list[str], int]]:
        """Run a verb on the chosen nodes. Return lines for the user, and the number of the fault or 0."""
        operations = self.operations
        verb = injection.verb
        nodes = injection.nodes
        # A disk verb that is no fault, such as `disk show` or `disk heal`, goes to the running nodes themselves.
        if verb.group == "disk" and not verb.counts and "disk-show" in operations.spec.kind.verbs:
            running = [
                node for node in nodes if operations.processes[node].state is ProcessState.RUNNING
            ]
            notes = yield from together(
                [operations.on_disk(node, {"kind": verb.word}) for node in running]
            )
            if verb.word == "heal":
                yield from self._faults.heal(verb, nodes)
            return notes, 0
        if verb.ends_faults:
            return (yield from self._faults.heal(verb, nodes)), 0
        match verb.name:
            case "start":
                return (yield from operations.on_each(operations.start, nodes)), 0
            case "resume":
                yield from operations.on_each(operations.resume, nodes)
                return [], 0
            case _:
                return (yield from self._faults.inject(injection, procedure_of))

    def _result(self, request: Act, selection: Selection, chosen: Sequence[int]) -> ActionResult:
        """Return the states of the chosen nodes at this moment, with notes on the selection."""
        names = self.operations.spec.names
        skipped = [node for node in selection.nodes if node not in chosen]
        return ActionResult(
            request.action,
            request.selector,
            tuple(chosen),
            states={NUMBERED(node): self._state(node) for node in chosen},
            notes=(
                *selection.notes,
                *(f"{names(node)} skipped: {self._state(node)}" for node in skipped),
            ),
        )

    def _states(self, nodes: Iterable[int]) -> str:
        return ", ".join(
            f"{self.operations.spec.names(node)} is {self._state(node)}" for node in nodes
        )

    def _state(self, node: int) -> str:
        process = self.operations.processes.get(node)
        return "removed" if process is None else process.state.value


def _plan_of(request: Act) -> Plan:
    """Return the labels that the status shows for a requested stop or restart; `NO_PLAN` for all other verbs."""
    if request.action == "stop":
        return Plan("stopped by a script" if request.step else "stopped by a user", "starts again")
    if request.action == "restart":
        # Only a step of a rolling restart has a `turn`.
        words = f"restarts ({request.turn})" if request.turn else "restarts"
        return Plan(words, words, is_rolling=bool(request.turn))
    return NO_PLAN


def _checked(spec: ClusterSpec, request: Act) -> tuple[Action, Options]:
    """Return the request's verb and its parsed options. Raises `CommandError` if this cluster cannot run them."""
    action = request.action
    verb = ACTIONS_BY_NAME.get(action)
    if verb is None:
        raise UsageError(f"unknown action {action!r}; choose from: {', '.join(ACTIONS_BY_NAME)}")
    # The supervisor damages files itself, so the nodes must not be on other hosts (`spec.on`).
    if verb.group == "file" and verb.word != "heal" and spec.on:
        spec.require_local(verb.command)
    if verb.command in FEATURES:
        require(verb.command)  # raises if this system lacks the feature
    options = verb.checked(request.options)
    check_fits(verb, options, spec.kind)
    if action == DECLARED:
        declared_named(spec.declared, str(options["name"]))  # raises for an unknown name
    if not spec.kafka:  # only Kafka has coordinators that a selector could name
        for selector in (request.selector, *(options.get(name, "") for name in SELECTING)):
            refuse_coordinators(str(selector))
    return verb, options
