"""The procedure of each kind of fault: inject, wait, repair. `cluster.emulator.supervisor.inject.faults` runs them.

A node applies the faults of its disk, links and clock itself, and counts their strikes. It also cuts its own
power, so that it can report which data was lost. If it cannot do that (it is frozen or too busy), the
supervisor sends SIGKILL, which has the same effect. The own files of a server or program lose their
unsynced changes afterwards, on a thread (`cluster.external.tracer.host_disk`).

A *strike* is one occasion on which a fault took effect, and `fault.struck` counts it. The *proof* is the text that
reports the strikes and notes. A fault *stands* once it is in effect; `fault.hold` marks that, and waits until the
fault is over. `incarnations` maps each node to its start count, so a changed count means that the node was restarted.
*Own files* are those that a real server or a user's program stores in its own format. A *cut* is a power cut.
"""

import json
import resource
import time
from collections.abc import Mapping
from typing import Any, Final

from cluster.common.exits import (
    CommandError,
    OperationFailedError,
    UnfitEnvironmentError,
    UnsupportedFaultError,
    UsageError,
)
from cluster.emulator.faults.guests import check_watchable
from cluster.emulator.faults.table import POWER_CUTS, Action
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.faults import CutTruth
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.children.processes import NodeProcess
from cluster.emulator.supervisor.inject.by_hand import pass_on, step
from cluster.emulator.supervisor.inject.client_faults import at_the_gateways
from cluster.emulator.supervisor.inject.damage import damage_files, flip_own_files, in_thread
from cluster.emulator.supervisor.inject.faults import Faults, Procedure, Running
from cluster.emulator.supervisor.inject.own_files import (
    DoubtfulCutError,
    aims_at_own_files,
    cut_own_files,
    has_unwatched_files,
    has_used_wal,
)
from cluster.emulator.supervisor.operations import Operation, Operations, together
from cluster.external.tracer.calls import static_refusal
from node.faults.disk import POWER_CUT
from node.faults.fields import FIELDS, FILES, FROM_START, JOURNAL
from wal.faults.draws import Stream

CUT_TIMEOUT_S: Final = 5.0
"""The node waits up to `node.faults.disk.POWER_CUT_DELAY_S_MAX` for a write. Then it writes the random sectors that
survive, one by one.
"""
END_TIMEOUT_S: Final = 10.0
LAST_LINES: Final = 40
THROTTLE_S: Final = 0.1
"""A throttled process runs and stops once in this time, as under a CPU limit of Linux."""
_SHORTAGES: Final = ("MemoryError", "allocate memory", "OUT OF MEMORY", "open files", "descriptors")
"""A node's output has one of these words if a limit has struck."""


def _processes(faults: Faults, fault: Running) -> list[NodeProcess]:
    """Return the processes of a fault's nodes, except nodes that have left the cluster or have damaged files."""
    operations = faults.operations
    nodes = [node for node in faults.incarnations(fault) if node not in operations.damaged]
    return [operations.processes[node] for node in nodes]


# --- processes --------------------------------------------------------------------------


def _once(fault: Running, operation: Operation) -> Operation[None]:
    """Run an operation that returns a note or nothing per node. Keep the notes, and count one strike per node."""
    notes = yield from operation
    fault.notes += filter(None, notes)
    fault.struck(len(fault.nodes))


def _kill(faults: Faults, fault: Running) -> Operation[None]:
    """Kill the nodes with SIGKILL, and start them again when the fault is over."""
    operations = faults.operations
    incarnations = faults.incarnations(fault)
    yield from _once(fault, operations.on_each(operations.kill, fault.nodes))
    yield from _start_when_over(faults, fault, incarnations)


def _stop(faults: Faults, fault: Running) -> Operation[None]:
    """Stop the nodes cleanly, and start them again when the fault is over."""
    incarnations = faults.incarnations(fault)
    yield from _once(fault, faults.operations.stop_each(fault.nodes))
    yield from _start_when_over(faults, fault, incarnations)


def _cut_power(faults: Faults, fault: Running) -> Operation[None]:
    """Cut the power of the nodes, so that they lose unsynced data, and start them again when the fault is over."""
    incarnations = faults.incarnations(fault)
    args = _disk_request(faults, fault)
    living = {
        node: incarnation
        for node, incarnation in incarnations.items()
        if faults.operations.processes[node].alive
    }
    fault.notes += yield from together([_cut(faults, fault, node, args) for node in incarnations])
    fault.struck(len(incarnations))
    # Restart only the nodes that this fault has ended, if there are any: another fault may keep the rest down.
    yield from _start_when_over(faults, fault, living or incarnations)


def _start_when_over(
    faults: Faults, fault: Running, incarnations: Mapping[int, int]
) -> Operation[None]:
    """Keep the nodes down until the fault is over, then start them. End early if all were restarted by others."""
    fault.last_from(time.monotonic_ns())  # `--for` counts from now, when the nodes are down
    yield from fault.hold(lambda: not incarnations.items() & faults.incarnations(fault).items())
    yield from faults.revive(fault, incarnations)


def _restart(faults: Faults, fault: Running) -> Operation:
    return _once(fault, faults.operations.restart_each(fault.nodes))


def _lead(faults: Faults, fault: Running) -> Operation:
    return _once(fault, faults.operations.on_each(faults.operations.lead, fault.nodes))


def _remove(faults: Faults, fault: Running) -> Operation:
    return _once(fault, faults.operations.on_each(faults.members.leave, fault.nodes))


def _replace(faults: Faults, fault: Running) -> Operation:
    return _once(fault, faults.operations.on_each(faults.members.replace, fault.nodes))


def _promote(faults: Faults, fault: Running) -> Operation:
    return _once(fault, faults.operations.on_each(faults.members.promote, fault.nodes))


def _pause(faults: Faults, fault: Running) -> Operation[None]:
    """Freeze the nodes with SIGSTOP, and resume those that are still frozen when the fault is over."""
    operations = faults.operations
    frozen = _processes(faults, fault)

    def none_is_frozen() -> bool:
        """Drop the processes that are not frozen from `frozen`, and tell whether that list is now empty."""
        frozen[:] = [process for process in frozen if process.state is ProcessState.FROZEN]
        return not frozen

    try:
        yield from _once(fault, operations.on_each(operations.pause, fault.nodes))
    except CommandError:
        # If some nodes did freeze, the fault goes on despite the error, so that its end resumes them.
        if none_is_frozen():
            for process in _processes(faults, fault):
                process.thaw()  # the SIGSTOP may still be pending
            raise
    yield from fault.hold(none_is_frozen)
    if not none_is_frozen():
        yield from operations.on_each(operations.resume, [process.node for process in frozen])


def _throttle(faults: Faults, fault: Running) -> Operation[None]:
    """Let the nodes run for only `share` percent of each `THROTTLE_S`, by alternating SIGSTOP and SIGCONT."""
    fault.stands = True
    running_s = THROTTLE_S * fault.option("share") / 100
    while not fault.is_over:
        held = [process for process in _processes(faults, fault) if process.hold_back()]
        fault.struck(len(held))
        yield from fault.pause(THROTTLE_S - running_s)
        for process in held:
            process.let_run()
        yield from fault.pause(running_s)


def _crashloop(faults: Faults, fault: Running) -> Operation[None]:
    """Kill and restart the running nodes until the fault is over, with random pauses of `every_ms` on average."""
    draws = Stream(fault.seed, "crashloop")
    while not fault.is_over:
        incarnations = {
            process.node: process.starts for process in _processes(faults, fault) if process.alive
        }
        yield from faults.operations.on_each(faults.operations.kill, list(incarnations))
        fault.struck(len(incarnations))
        fault.stands = True
        yield from faults.revive(fault, incarnations)
        yield from fault.pause(draws.below(2 * fault.option("every_ms")) / 1000)


def _shortage(faults: Faults, fault: Running) -> Operation[None]:
    """Make the kernel refuse the nodes any further descriptors or memory, until the fault is over.

    One strike is counted for each node that crashes or reports the shortage. Crashed nodes restart at the end.
    """
    kind = resource.RLIMIT_NOFILE if fault.verb.name == "descriptors" else resource.RLIMIT_AS
    incarnations = faults.incarnations(fault)
    processes = _processes(faults, fault)
    old_output = {process: process.log.last_lines(LAST_LINES) for process in processes}
    for process in processes:
        # The limit is 16 and not 0, because `poll` needs a limit above the number of descriptors that it waits for.
        process.limit(kind, fault.number, 16)
    # Read the output at each step, until the fault is over or all its nodes have been restarted.
    for _ in fault.hold(lambda: not incarnations.items() & faults.incarnations(fault).items()):
        yield
        for process in [
            process for process in old_output if process.starts == incarnations[process.node]
        ]:
            new_lines = [
                line
                for line in process.log.last_lines(LAST_LINES)
                if line not in old_output[process]
            ]
            complaints = [line for line in new_lines if any(word in line for word in _SHORTAGES)]
            if complaints or process.state is ProcessState.CRASHED:
                del old_output[process]  # count each process only once
                fault.struck()
                fault.notes.append(
                    f"{fault.names(process.node)}: {complaints[-1] if complaints else process.exited}"
                )
    for process in processes:
        if process.is_alive_as(incarnations[process.node]):
            process.limit(kind, fault.number, None)  # lift the limit
    yield from _revive_crashed(faults, fault, incarnations)


def _revive_crashed(
    faults: Faults, fault: Running, incarnations: Mapping[int, int]
) -> Operation[None]:
    """Start the fault's nodes that have crashed. Nodes that were killed or stopped stay down."""
    crashed = [
        process.node
        for process in _processes(faults, fault)
        if process.state is ProcessState.CRASHED
    ]
    yield from faults.revive(fault, {node: incarnations[node] for node in crashed})


# --- links and clocks -------------------------------------------------------------------


def _rules(faults: Faults, fault: Running) -> Operation[None]:
    """Run a fault of links or clocks, which the nodes apply as rules. Raises `UsageError` if it affects nothing."""
    members = list(faults.operations.processes)
    if not any(rule.links or rule.clocks for rule in fault.rules(members)):
        raise UsageError(
            f"{fault.verb.command}: with these nodes it affects no link; see: raftdeck"
            f" {fault.verb.command} --help",
        )
    yield from faults.announced(fault, _keep_rules(faults, fault))


def _keep_rules(faults: Faults, fault: Running) -> Operation[None]:
    """Publish a fault's rules, again after each membership change, and withdraw them when the fault is over."""
    processes = faults.operations.processes
    members: list[int] = []
    while not fault.is_over:
        members[:] = processes  # a new node must not be a way around a partition
        yield from faults.publish_rules(fault)
        yield from fault.hold(lambda: list(processes) != members)
    yield from faults.publish_rules(fault)
    yield from faults.operations.fresh_frame()  # fetches the nodes' final counts of strikes


# --- disks ------------------------------------------------------------------------------


def _disk_request(faults: Faults, fault: Running) -> dict[str, Any]:
    """Return the arguments of the admin request `fault`, which makes a node apply this disk fault.

    Raises `CommandError` if the fault needs power-loss mode, and the cluster is not in that mode.
    """
    kind = fault.verb.word
    spec = faults.operations.spec
    cuts_power = fault.given.get("effect") == "powercut"
    if (cuts_power or fault.verb.name in spec.kind.needs_power_loss) and not spec.power_loss:
        check_watchable(fault.verb.command, spec.kind)
        if spec.kind.needs_watcher:
            raise UnsupportedFaultError(
                f"disk {kind} needs power-loss mode, in which raftdeck watches a server's files; use up --power-loss"
                " (in Python: power_loss=True), or run: raftdeck tune --power-loss on --restart"
            )
        raise OperationFailedError(
            f"disk {kind}: first run `raftdeck tune --power-loss on --restart`. Cluster {spec.name!r} is not in"
            " power-loss mode (up --power-loss), so a killed node loses nothing",
        )
    # The seed is reduced to fit a signed 64-bit integer.
    known = {**fault.given, "seed": fault.seed % (1 << 63), "number": fault.number}
    if cuts_power:  # the node only ends itself, and `_disk` then undoes its unsynced changes
        known["effect"] = "kill"
    return {"kind": kind} | {name: known[name] for name in FIELDS[kind] if name in known}


def _flip(faults: Faults, fault: Running) -> Operation[None]:
    """Run `disk flip`: a node flips a bit in its raftdeck log itself, and the supervisor does so in own files."""
    operations = faults.operations
    args = _disk_request(faults, fault)

    def flip(node: int) -> Operation:
        directory = operations.spec.node_dir(node)
        if not aims_at_own_files(directory, fault.given):
            return (yield from operations.on_disk(node, args))
        fault.is_repairable = True
        text = yield from in_thread(flip_own_files, fault, node, directory / FILES)
        operations.events.add("fault", f"disk flip: {text}", cause="user", node=node)
        return text

    descriptions = yield from together([flip(node) for node in fault.nodes])
    fault.notes += [f"{text} (--seed {args['seed']})" for text in descriptions]
    fault.struck(len(descriptions))


def _note_end(fault: Running, process: NodeProcess) -> bool:
    """Record the end of a process if this disk fault has caused it. Tell whether its power must still be cut."""
    # A process that the fault has ended cannot report the strike, but its output names the fault.
    lines = process.log.last_lines(LAST_LINES)
    if not any(line.endswith(f"(fault {fault.number})") for line in lines):
        return False
    fault.struck(not any(fault.strikes.values()))  # only if none is counted yet
    how = f" with {process.exited}" if process.exited else ""
    fault.notes.append(f"{fault.names(process.node)} ended{how}")
    if fault.given.get("effect") != "powercut":
        return False
    if process.alive:
        fault.notes.append("it was started again before its power could be cut")
    return not process.alive


def _disk(faults: Faults, fault: Running) -> Operation[None]:
    """Run a lasting disk fault: set it on the nodes, wait until it is over, and remove it.

    The fault may end a node's process. With `--for`, a node that has crashed is restarted when the fault is over.
    """
    operations = faults.operations
    args = _disk_request(faults, fault)
    if is_set_by_restart := bool(fault.given.get("restart")):
        yield from together([_restart_with(faults, node, args) for node in fault.nodes])
    incarnations = faults.incarnations(fault)
    living = _processes(faults, fault)
    awaiting_cut: list[int] = []

    def is_gone() -> bool:
        """Record and drop the processes that have ended, and tell whether the fault has nothing left to wait for."""
        # The end of another fault may already have restarted the node.
        for process in [
            process for process in living if not process.is_alive_as(incarnations[process.node])
        ]:
            living.remove(process)
            if _note_end(fault, process):
                awaiting_cut.append(process.node)
        awaits_restart = (
            "for_ms" in fault.given and incarnations.items() & faults.incarnations(fault).items()
        )
        return not living and not awaits_restart

    def inject(process: NodeProcess) -> Operation[None]:
        try:
            text = yield from operations.on_disk(process.node, args)
            fault.notes.append(text)
            if has_unwatched_files(operations.spec.node_dir(process.node)):
                fault.notes.append(
                    f"{fault.names(process.node)}: {_why_unwatched(operations.spec)}"
                )
        except CommandError:
            # If the process has ended, the fault may have killed it before it could answer. That is no error.
            if process.is_alive_as(incarnations[process.node]):
                raise

    def heal() -> Operation:
        request = {"kind": "heal", "number": fault.number}
        return together([operations.tell(process.node, "fault", request) for process in living])

    def cut_power() -> Operation[None]:
        while awaiting_cut:
            cut = {"kind": "powercut", "seed": fault.seed}
            fault.notes.append((yield from _cut(faults, fault, awaiting_cut.pop(), cut)))

    try:
        yield from together([inject(process) for process in living if not is_set_by_restart])
    except CommandError:
        yield from heal()  # a refused fault must not stand on the nodes that took it
        raise
    fault.last_from(time.monotonic_ns())
    fault.stands = True
    while not (fault.is_over or is_gone()):
        yield from fault.hold(lambda: is_gone() or bool(awaiting_cut))
        yield from cut_power()
    yield from heal()
    yield from operations.fresh_frame()
    is_gone()  # records the processes that have ended since the last check
    yield from cut_power()
    if "for_ms" in fault.given:
        yield from _revive_crashed(faults, fault, incarnations)


def _restart_with(faults: Faults, node: int, args: Mapping[str, Any]) -> Operation[None]:
    """Restart a node with a disk fault active from its first operation. The node reads the fault from a file."""
    operations = faults.operations
    path = faults.run_dir / FROM_START.format(node)
    if operations.spec.on:
        raise UnsupportedFaultError("disk at --restart needs nodes on this machine")
    yield from operations.kill(node)
    path.write_text(json.dumps(args))
    try:
        yield from operations.start(node)
    except CommandError:
        # If the process has ended, the fault has killed it before its first answer. That is no error.
        if operations.processes[node].alive:
            raise
    finally:
        path.unlink()


def _cut(faults: Faults, fault: Running, node: int, args: Mapping[str, Any]) -> Operation[str]:
    """Cut the power of a node: end its process, and undo the unsynced changes of its own files.

    Add an event, and return a line that says which data was lost.
    """
    operations = faults.operations
    name = fault.names(node)
    is_alive = operations.processes[node].alive
    has_started = not is_alive or any(
        snapshot.node == node for snapshot in operations.observer.snapshots()
    )
    own_files = {node} if operations.spec.kind.has_own_files else set()
    effects = []
    try:
        with faults.cutting_files(own_files):
            ending = _end_at_work(operations, node, args)
            effects.append((yield from faults.losing_power(node, ending)))
            # A node that was still starting may have no journal of unsynced changes yet, and then nothing to undo.
            if own_files and (has_started or (operations.spec.node_dir(node) / JOURNAL).is_dir()):
                effects += yield from _cut_files(operations.spec, fault, node, args)
    except DoubtfulCutError as doubt:
        fault.doubt = fault.doubt or f"{name}: {doubt}"
        effects.append(f"own files: in doubt: {doubt}")
    effect = "; ".join(effects)
    operations.events.add(
        "power cut", f"{name} lost its power", cause="user", node=node, effect=effect
    )
    return f"{name}: {effect} (--seed {args['seed']})"


def _cut_files(
    spec: ClusterSpec, fault: Running, node: int, args: Mapping[str, Any]
) -> Operation[list[str]]:
    """Undo the unsynced changes to a dead node's own files. Return notes on the loss. Raises `DoubtfulCutError`."""
    directory = spec.node_dir(node)
    if has_unwatched_files(directory):
        raise DoubtfulCutError(_why_unwatched(spec))
    if not (directory / JOURNAL).is_dir():  # no tracer has recorded any change
        if not spec.on:  # with `on`, the directory is on another host and cannot be inspected
            fault.own_files.append(CutTruth(node=node, is_unused=not has_used_wal(directory)))
        return []
    # `torn` loses a random part of the unsynced changes. Without a seed, all of them are lost.
    seed = Stream(args["seed"], "files", node).bits() if args["kind"] == "torn" else None
    outcome, text = yield from in_thread(cut_own_files, node, directory, seed)
    fault.own_files.append(outcome)
    return [f"own files: {text}"]


def _end_at_work(operations: Operations, node: int, args: Mapping[str, Any]) -> Operation[str]:
    """End a node's process for a power cut. Return what the node printed about the cut, or else how it ended.

    The node is asked to end itself during a write or sync. It is killed if it is frozen, or takes too long.
    """
    process = operations.processes[node]
    began = time.monotonic()
    if not process.alive:
        return "already down"
    incarnation = process.starts
    is_killed = False
    process.expect_end()
    # Kill a starting node at once. Waiting for its next write would delay the cut until after its recovery.
    is_urgent = operations.is_starting(node) and args["kind"] == "powercut"
    if process.state is ProcessState.RUNNING and not is_urgent:
        operations.observer.tell(node, "fault", args)
    while process.is_alive_as(incarnation):
        waited_s = time.monotonic() - began
        if waited_s > END_TIMEOUT_S:
            raise UnfitEnvironmentError(
                f"{operations.spec.names(node)} did not exit within {END_TIMEOUT_S:.0f} s"
            )
        if is_urgent or waited_s > CUT_TIMEOUT_S or process.state is ProcessState.FROZEN:
            process.kill()
            is_killed = True
        yield
    cut_lines = [line for line in process.log.last_lines(LAST_LINES) if POWER_CUT in line]
    return (
        cut_lines[-1].partition(POWER_CUT)[2]
        if cut_lines and not is_killed
        else "killed from outside"
    )


def _why_unwatched(spec: ClusterSpec) -> str:
    """Return a message that says why no tracer watches a node's own files, and what the user can do."""
    why = "start the cluster with --power-loss (in Python: power_loss=True)"
    if spec.power_loss:  # testing for the exact reason would block the supervisor's loop
        why = "this system cannot watch them; see: raftdeck doctor"
    why = static_refusal() or why
    return f"its own files are not watched, so disk faults miss them; {why}"


def announced(procedure: Procedure) -> Procedure:
    """Wrap a procedure, so that it adds one event at the fault's start, and one with its effect at the end."""
    return lambda faults, fault: faults.announced(fault, procedure(faults, fault))


def procedure_of(verb: Action, faults: Faults) -> Procedure:
    """Return the procedure that injects a fault. The kind of node may have its own for a verb or a group."""
    if verb.name in faults.procedures_of_kind:
        return faults.procedures_of_kind[verb.name]
    match verb.name:
        case "kill":
            return _kill
        case "stop":
            return _stop
        case "restart":
            return _restart
        case "pause":
            return _pause
        case "lead":
            return _lead
        case "remove":
            return _remove
        case "replace":
            return _replace
        case "promote":
            return _promote
        case "throttle":
            return announced(_throttle)
        case "crashloop":
            return announced(_crashloop)
        case "descriptors" | "memory":
            return announced(_shortage)
        case _:
            return _procedure_outside_processes(verb, faults)


def _procedure_outside_processes(verb: Action, faults: Faults) -> Procedure:
    """Return the procedure for a fault of links, clocks, disks, files or clients."""
    match verb.name:
        case "net-deliver" | "net-drop" | "net-copy":
            return pass_on
        case "net-step":
            return step
        case "disk-flip":
            return _flip
        case name if name in POWER_CUTS:
            return _cut_power
    if verb.group in faults.procedures_of_kind:
        return faults.procedures_of_kind[verb.group]
    match verb.group:
        case "net" | "clock":
            return _rules
        case "disk":
            return _disk
        case "file":
            return announced(damage_files)
        case "client":
            return at_the_gateways
        case "node":
            raise UnsupportedFaultError(f"{verb.command}: this kind of node cannot do that")
