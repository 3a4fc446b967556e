"""The procedure of `node fault`: it runs the steps of a recipe's `[faults.NAME]`, for one node after the other.

The supervisor runs the commands, because the node may be down. They reach the servers as a client does. A failed
step leaves the cluster in a state that the recipe did not plan, so the run can then neither pass nor fail. A failed
proof only means that the fault does not count. Nor does it count on a node where the proof held without it.

An operator's action must be safe to interrupt, so its failed step also only means that it does not count.
"""

import contextlib
import os
import signal
import subprocess
import tempfile
from collections.abc import Callable, Mapping
from typing import Final

from cluster.common.exits import CommandError, InconclusiveError, OperationFailedError
from cluster.emulator.kind.declared import DECLARED
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.inject.damage import wipe
from cluster.emulator.supervisor.inject.faults import Faults, Running
from cluster.emulator.supervisor.operations import Operation, Operations, sleep
from cluster.kinds.server.changes import (
    Change,
    read_changes,
    steps_in_force,
    with_program,
    write_changes,
)
from cluster.kinds.server.fault_format import (
    STARTING,
    Fault,
    FaultStep,
    Proof,
    judge_output,
)
from cluster.kinds.server.host.programs import environment_for
from cluster.kinds.server.host.starts import SHOWN_BYTES
from cluster.kinds.server.host.steps import RETRY_S, SET_UP_FILE, tail
from cluster.kinds.server.launch import server_in
from cluster.kinds.server.layout import beside_servers, read_layout
from cluster.kinds.server.placeholders import FILES, Filler
from node.raft.types import FOREVER
from node.system.guarded import guarded_process
from wal.common.system.clock import monotonic

_OUTPUT_BYTES: Final = 1 << 20
"""Patterns see this much of the end of an output."""
_KEEP_CODE: Final = 'file=$1; shift; "$@"; echo $? >"$file"'
"""The supervisor reaps all of its children in one place, so a shell stores the exit code."""


class _StepError(Exception):
    """A step or a proof has failed. The text has the end of the command's output."""


def run_declared(faults: Faults, fault: Running) -> Operation:
    """See `Procedure`."""
    name = str(fault.given["name"])
    while not fault.healed and (
        earlier := [x for x in faults.before(fault) if x.given.get("name") == name]
    ):
        if earlier[0].rests and not earlier[0].is_over:
            raise OperationFailedError(
                f"{earlier[0].line} is still active, and a declared fault cannot be injected again before it ends;"
                f" end it with: raftdeck node heal {fault.names.join(earlier[0].nodes)}"
            )
        yield
    yield from faults.announced(fault, _play(faults, fault, name))


def _play(faults: Faults, fault: Running, name: str) -> Operation:
    begun: list[_Target] = []
    problem, fault.until_ns = "", FOREVER
    for node in fault.nodes:
        if fault.healed:
            fault.notes.append(f"{fault.names(node)} was left out, because the fault was ended")
            continue
        begun.append(target := _Target(faults, fault, node))
        if problem := (yield from _strike(fault, target)):
            fault.strikes.clear()
            fault.notes += [] if fault.doubt else [problem]
            break
    if begun and not problem and not fault.strikes:
        problem = begun[-1].held_before
    if not problem and any(target.table.end for target in begun):
        fault.last_from(fault.now_ns())
        yield from fault.hold()
    elif begun and not problem and not begun[0].table.action:
        fault.notes.append("it has no `end`, so its effect lasts")
    for target in begun:
        try:
            yield from target.run("end")
        except _StepError as error:
            fault.notes += [str(error)] if fault.doubt else []
            fault.doubt = fault.doubt or str(error)
    fault.stands = True  # the list of faults also has one that has failed
    if problem:
        fault.error = InconclusiveError(f"{DECLARED} {name}: {problem}")


def _strike(fault: Running, target: _Target) -> Operation:
    """Begin and prove the fault on one node. Return what went wrong, if anything did."""
    try:
        yield from target.run("begin")
    except _StepError as error:
        fault.doubt = "" if target.table.action else str(error)
        return str(error)
    try:
        proof = target.table.prove
        said = (yield from target.call("prove", proof, is_repeated=True)) if proof.command else ""
    except _StepError as error:
        return str(error)
    if target.held_before:
        fault.notes.append(target.held_before)
        return ""
    fault.struck()
    target.note_proved()
    fault.notes += [f"{target.node_name}: {said}"] if said else []
    return ""


def forget_standing(operations: Operations) -> None:
    """At the start of a cluster, drop the faults that its last supervisor could not end, and say so."""
    spec = operations.spec
    with contextlib.suppress(CommandError, OSError):  # the nodes read the same file, and report it
        changes = read_changes(spec.data_dir)
        for one in (lost := [change for change in changes if change.stands]):
            text = f"the end of the fault {one.fault} on {spec.names(one.node)} has never run"
            effect = "the node starts without the fault's program, args and env"
            operations.events.add("fault", text, cause="system", node=one.node, effect=effect)
        if lost:
            write_changes(spec.data_dir, [change for change in changes if not change.stands])


class _Target:
    """One declared fault on one node."""

    def __init__(self, faults: Faults, fault: Running, node: int) -> None:
        operations, run_dir, name = faults.operations, faults.run_dir, str(fault.given["name"])
        assert operations.program is not None
        self._server = server_in(operations.program).of_node(node)
        self._operations, self._run_dir, self._node, self._name = operations, run_dir, node, name
        self._spec, self._fault = operations.spec, fault
        self._found: dict[str, str] = {}
        self.table: Fault = self._server.recipe.faults[name]
        self.node_name = self._spec.names(node)
        self._lasting = faults.lasting
        self._starts = operations.processes[node].starts
        self.held_before = ""
        """If the proof also held without the fault: the note that says so."""

    def note_proved(self) -> None:
        """Without an `end`, the proof holds from now on, and rightly so before the next strike."""
        if not self.table.end:
            self._lasting.add((self._node, self._name))

    def run(self, phase: str) -> Operation:
        """Run the steps of "begin" or "end". Raises `_StepError`."""
        place = phase
        try:
            if phase == "begin" and self.table.end:
                self._record(stands=True)
            for place, step in self.table.steps(phase).items():
                if place == self.table.place_of_trial():
                    yield from self._try_proof(place)
                if step.node:
                    yield from self._move(place, step)
                else:
                    yield from self.call(place, step, is_repeated=step.retry)
            if phase == "end" and self.table.end:
                self._record(stands=False)
        except (CommandError, OSError) as error:
            raise _StepError(f"{place} on {self.node_name}: {error}") from None

    def _try_proof(self, place: str) -> Operation:
        """Run the proof once while it should still fail."""
        if self.table.action or (self._node, self._name) in self._lasting:
            return
        found = dict(self._found)
        with contextlib.suppress(_StepError):
            yield from self.call("prove", self.table.prove, is_repeated=False)
            self.held_before = (
                f"prove on {self.node_name}: it already held before {place}, so it shows no effect;"
                " it must fail without the fault"
            )
        self._found = found

    def _record(self, *, stands: bool, step: str | None = None) -> str:
        """Store the state of this fault, and return the step that was in force.

        Without a `step`, that one stays in force, unless it belongs to the beginning of a fault that is over.
        """
        changes, key = read_changes(self._spec.data_dir), (self._node, self._name)
        before = next((x.step for x in changes if (x.node, x.fault) == key), "")
        if step is None:
            step = before if stands or before.startswith("end") else ""
        others = [x for x in changes if (x.node, x.fault) != key]
        own = [Change(*key, step, stands)] if step or stands else []
        write_changes(self._spec.data_dir, others + own)
        return before

    def _move(self, place: str, step: FaultStep) -> Operation:
        operations, node = self._operations, self._node
        while node in operations.damaged:  # a power cut or a fault of files owns it
            yield
        if operations.processes[node].alive:  # somebody may have started it meanwhile
            yield from operations.kill(node) if step.node == "kill" else operations.stop(node)
        if step.node == "wipe":
            yield from wipe(operations, node, FILES, SET_UP_FILE)
        elif step.node in STARTING:
            is_changed = step.program or step.args or step.env
            before = self._record(stands=bool(self.table.end), step=place if is_changed else "")
            try:
                yield from operations.start(node)
            except CommandError:
                if operations.processes[node].state is ProcessState.KILLED:
                    return  # another fault has taken the node, and starts it again
                if is_changed and not operations.processes[node].alive:  # `node start` must work
                    self._record(stands=bool(self.table.end), step=before)
                raise

    def call(self, place: str, call: Proof, *, is_repeated: bool) -> Operation:
        """Run a command until it succeeds, or once. Return the line that `expect` matches. Raises `_StepError`."""
        deadline, failure = monotonic() + call.timeout_s, ""
        where = f"{place} on {self.node_name}"
        try:
            filler = self._filler()
            words, environment = filler.words(call.command), environment_for(filler, call.env)
            expected = filler.pattern(call.expect)
            filler.pattern(call.absent)
        except KeyError as error:
            raise _StepError(f"{where}: no earlier command has found {error}") from None
        except (CommandError, OSError) as error:
            raise _StepError(f"{where}: {error}") from None
        program = os.path.basename(words[0])
        words = beside_servers(self._spec, self._run_dir, words)

        def is_cut_off() -> bool:
            return not place.startswith("end") and monotonic() >= self._fault.cut_off_s

        def is_late() -> bool:
            return monotonic() >= deadline or is_cut_off() or self._is_interrupted()

        while True:
            try:
                code, output = yield from self._execute(words, environment, is_late)
            except (OSError, ValueError) as error:
                raise _StepError(f"{where}: {program} cannot be started: {error}") from None
            said = repr(output[-SHOWN_BYTES:].strip())
            if code is None and is_cut_off():
                raise _StepError(f"{where}: it was cut short, because the cluster went down")
            if code != 0 and self._is_interrupted():
                raise _StepError(f"{where}: the node has ended meanwhile")
            if code is None:  # the last attempt may have had little time
                late = f"{program} has not ended after {call.timeout_s:g} s: {said}"
                raise _StepError(f"{where}: {failure or late}")
            try:
                if code:
                    raise ValueError(f"exited with code {code}")
                self._found |= judge_output(call, output, filler.pattern)
            except ValueError as error:
                failure = f"{program} {error}: {said}"
            else:
                return " ".join(x[0].split())[:80] if (x := expected.search(output)) else ""
            if not is_repeated or monotonic() + RETRY_S > deadline:
                raise _StepError(f"{where}: {failure}")
            yield from sleep(RETRY_S)

    def _is_interrupted(self) -> bool:
        """Tell whether this is an action whose node has ended since it began."""
        process = self._operations.processes[self._node]
        return self.table.action and not (process.alive and process.starts == self._starts)

    def _filler(self) -> Filler:
        data_dir, node = self._spec.data_dir, self._node
        server = with_program(self._server, steps_in_force(self._server, data_dir, node))
        filler = Filler(server, self._spec.node_config(node, self._run_dir), read_layout(data_dir))
        filler.add(self._found)
        filler.directory.mkdir(exist_ok=True, mode=0o700)
        return filler

    def _execute(
        self, words: list[str], environment: Mapping[str, str], is_late: Callable[[], bool]
    ) -> Operation:
        """Return a command's exit code, None if it is late, and its output. Nothing that it starts outlives it."""
        with contextlib.ExitStack() as stack:
            output = stack.enter_context(tempfile.TemporaryFile(dir=self._run_dir))
            code_file = stack.enter_context(
                tempfile.NamedTemporaryFile(prefix="step-", suffix=".code", dir=self._run_dir)
            )
            with guarded_process(
                ["/bin/sh", "-c", _KEEP_CODE, "sh", code_file.name, *words],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                cwd=self._spec.node_dir(self._node) / FILES,
                env=environment,
            ) as child:
                while child.poll() is None and not is_late():
                    yield
                has_ended = child.returncode is not None
            code = int(code_file.read() or 128 + signal.SIGKILL) if has_ended else None
            return code, tail(output, _OUTPUT_BYTES)
