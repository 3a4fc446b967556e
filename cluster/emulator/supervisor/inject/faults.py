"""The faults of a cluster: begins them, collects their proofs, and ends them in time.

Theory of operation. The supervisor owns every fault, so a fault ends even if the program that asked for it
is dead. If the supervisor dies, the nodes die with it, and so do their faults.

A fault has a *procedure*: a generator that injects it, waits until it is over, and repairs. The procedures are
in `procedures`, `damage` and `client_faults`. A fault *stands* once it is in effect, and the request for it is
answered then. It is *over* when it has expired or was healed, and has *ended* when its procedure has returned.

A *strike* is one occasion on which a fault took effect. The *proof* is the text that reports the strikes, such as
"messages hit: 12". A *rule* tells the nodes or gateways what to do to some links, clocks or requests. A *declared*
fault consists of commands from a real server's recipe. An *incarnation* is one process of a node, numbered by its starts.
"""

import contextlib
import math
import random
import time
import traceback
from collections import deque
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, ClassVar, Final

from cluster.common.exits import CommandError, OperationFailedError, UnfitEnvironmentError
from cluster.emulator.faults.fault import DATA_OUTSIDE, ActiveFault
from cluster.emulator.faults.options import Options
from cluster.emulator.faults.table import Action
from cluster.emulator.kind.declared import DECLARED
from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.supervisor.members import Members
from cluster.emulator.supervisor.operations import Operation, Operations, together
from cluster.external.proxy.client_rules import ClientRule, Tally
from node.faults.rules import COUNTED_MAX, Rule, write_rules
from node.raft.types import FOREVER, NodeId
from node.system import cluster_time
from node.system.channels import channel_endpoint

if TYPE_CHECKING:
    from cluster.client.connections import Endpoints

STANDING_MAX: Final = COUNTED_MAX // 2
ENDED_MAX: Final = 500
"""Ended faults that can still be asked for; about 400 bytes each."""
HEAL_TIMEOUT_S: Final = 110.0
"""Longer than one change of members, and shorter than a caller waits for the answer."""
_BEFORE_START_S: Final = 20.0
"""With the longest start, a heal then takes 200 s, and a caller waits 210 s."""
LAST_END_S: Final = 20.0
"""When the cluster goes down, the ends of declared faults get this long."""
_LAST_BEGIN_S: Final = 3.0
"""Of that time, a command that begins or proves such a fault may use this much."""


type ProcedureChoice = Callable[[Action, Faults], Procedure]
"""The type of `procedures.procedure_of`. That module imports this one, so callers pass the function."""


@dataclass(slots=True)
class Running(ActiveFault):
    """A fault, and how far its procedure is."""

    stands: bool = False
    """Whether the request can be answered."""
    rests: bool = False
    """Whether the procedure only waits for the end."""
    error: CommandError | None = None
    client_rule: ClientRule | None = field(default=None, kw_only=True)
    tally: Tally | None = field(default=None, kw_only=True)
    """Where the gateways count the strikes of `client_rule`."""
    step: str = field(default="", kw_only=True)
    """The scenario's step that asked for the fault. It also accounts for what the fault does later."""
    cut_off_s: float = field(default=math.inf, kw_only=True)
    """When the cluster goes down: the time (monotonic) from which a declared fault only runs its end."""
    procedure_of: ProcedureChoice = field(kw_only=True)
    """For the faults that this one injects in turn, as `client before` does."""

    def read_tally(self) -> None:
        """Update `strikes` with the count that the gateways have written to `tally`."""
        if self.tally is not None:
            with contextlib.suppress(FileNotFoundError):  # the run directory was removed
                self.strikes["ports"] = self.tally.read()

    def hold(self, done: Callable[[], bool] = lambda: False) -> Operation:
        """Mark the fault as in effect, so that its request is answered. Then wait until it is over or `done()`."""
        self.stands = self.rests = True
        while not self.is_over and not done():
            yield
        self.rests = False


Procedure = Callable[["Faults", Running], Operation]


class Injector:
    """How faults reach one kind of node. The defaults fit a node that has the admin verb `rules`. Main thread."""

    procedures: ClassVar[Mapping[str, Procedure]] = {}
    """The kind's own procedures, by verb or by group. They come before those that all kinds share."""

    def __init__(self, operations: Operations) -> None:
        self._operations = operations

    def step(self) -> None:
        """Do the work of one turn of the supervisor's loop."""

    def counts(self, verb: Action) -> str:
        """Return what the proof of a fault counts."""
        return verb.counts

    def amend(self, fault: Running) -> None:
        """Add to a fault's proof before it is shown."""

    def rules_changed(self) -> Operation:
        """Wait until whatever stands between the nodes applies the rules, which are in the run directory."""
        yield from ()

    def losing_power(self, node: int, ending: Operation) -> Operation:
        """Run `ending`, which ends the processes of a node in a power cut, and return its result."""
        return (yield from ending)

    def tell_rules(self, node: int, rules: Sequence[Rule] = ()) -> Operation:
        """Wait until a running node applies the rules of links and clocks, which are in the run directory."""
        yield from self._operations.tell(node, "rules", {})

    def share_client_rules(self, rules: Sequence[ClientRule]) -> None:
        """Send the rules of all faults of clients to those who apply them."""
        self._operations.gateways.share(list(rules))

    def settle_client_rules(self) -> Operation:
        """Wait until the shared rules are applied. Return a note for each gateway that is late."""
        return (yield from self._operations.gateways.settle())


@dataclass(frozen=True, slots=True)
class Injection:
    """A verb with its chosen nodes and its checked options."""

    verb: Action
    nodes: tuple[int, ...]
    options: Options = field(default_factory=dict)
    seed: int | None = None
    step: str = ""
    """The step of a scenario that has asked for it."""


class Faults:
    """All faults of one supervisor. Main thread."""

    def __init__(self, operations: Operations, members: Members, run_dir: Path) -> None:
        self.operations = operations
        self.members = members
        self.run_dir = run_dir
        self._cutting: set[int] = set()
        """The nodes whose unsynced file changes a power cut is undoing just now."""
        self.lasting: set[tuple[int, str]] = set()
        """The declared faults that have taken effect and have no command to end them, as node and name."""
        self._running: dict[int, tuple[Running, Operation]] = {}
        """Each fault that has not ended, with its procedure, by number."""
        self._ended: deque[FaultTruth] = deque(maxlen=ENDED_MAX)
        self._number = 0
        """The number of the newest fault."""
        self._with_outside_data: set[int] = set()
        """The nodes for which an event has already said that they keep data outside their directory."""
        self._rules: list[Rule] = []
        """The rules of links and clocks that were last written to the run directory."""
        self._injector = operations.spec.kind.hooks.injector_class()(operations)

    @property
    def procedures_of_kind(self) -> Mapping[str, Procedure]:
        """The procedures that the kind of node adds or replaces, by the name of a verb or of its group."""
        return self._injector.procedures

    @contextlib.contextmanager
    def cutting_files(self, nodes: set[int]) -> Iterator[None]:
        """Keep other faults from starting these nodes while the block applies a power cut to their files."""
        self._cutting |= nodes
        try:
            with self.operations.damaging(nodes):
                yield
        finally:
            self._cutting -= nodes

    def standing(self) -> tuple[FaultTruth, ...]:
        """Return the status of each fault that is in effect and has not ended."""
        return tuple(self._status(fault) for fault, _ in self._running.values() if fault.stands)

    def known(self, since: int) -> list[FaultTruth]:
        """Return the standing faults, and those that ended at or after `since` (Unix ms)."""
        ended = [fault for fault in self._ended if (fault.ended_unix_ms or 0) >= since]
        found = (*ended, *self.standing())
        return sorted(found, key=lambda fault: fault.number)

    def begun(self, since: int) -> list[FaultTruth]:
        """Return the faults of `known`, and also those that are still being injected, which may affect some nodes."""
        starting = (self._status(fault) for fault, _ in self._running.values() if not fault.stands)
        return [*self.known(since), *starting]

    @property
    def next_ns(self) -> int:
        """When `step` is next needed (monotonic ns): at the earliest expiry of a fault, or 0 if a procedure is busy."""
        faults = (fault for fault, _ in self._running.values())
        return min((fault.until_ns if fault.rests else 0 for fault in faults), default=FOREVER)

    def inject(
        self, injection: Injection, procedure_of: ProcedureChoice
    ) -> Operation[tuple[list[str], int]]:
        """Begin a fault and wait until it is in effect. Return lines for the user, and its number."""
        if len(self._running) >= STANDING_MAX:
            raise OperationFailedError(
                f"{STANDING_MAX} faults are already active; end them: raftdeck node heal all",
            )
        fault = self.begin(injection, procedure_of)
        while not fault.stands and fault.ended_unix_ms is None:
            yield
        if fault.error is not None:
            raise fault.error
        # A client fault that has already ended answers with its proof, which includes the notes.
        if fault.verb.group == "client" and fault.ended_unix_ms is not None:
            return [self._status(fault).proof], fault.number
        return list(fault.notes), fault.number

    def begin(self, injection: Injection, procedure_of: ProcedureChoice) -> Running:
        """Begin a fault, and run the first step of its procedure."""
        self._number += 1
        seed = injection.seed
        if seed is None:
            seed = random.SystemRandom().randrange(1 << 32)
        fault = Running(
            self._number,
            replace(injection.verb, counts=self._injector.counts(injection.verb)),
            injection.nodes,
            injection.options,
            seed,
            time.monotonic_ns(),
            cluster_time.unix_ms(),
            names=self.operations.spec.names,
            step=injection.step,
            procedure_of=procedure_of,
        )
        procedure = procedure_of(fault.verb, self)
        self._running[fault.number] = fault, procedure(self, fault)
        self._step(fault.number)
        return fault

    def step(self) -> None:
        """Run one step of every procedure, and the periodic work of the injector. Called once per turn of the loop."""
        self._injector.step()
        self._tell_of_outside_data()
        for number in list(self._running):
            self._step(number)

    def _tell_of_outside_data(self) -> None:
        """Add an event, once per node, if it keeps data outside its directory, where power cuts do not reach."""
        for snapshot in self.operations.observer.snapshots():
            node = snapshot.node
            path = snapshot.disk and snapshot.disk.outside
            if path and node not in self._with_outside_data:
                self._with_outside_data.add(node)
                text = f"{self.operations.spec.names(node)} keeps data in {path}, outside its directory"
                self.operations.events.add(
                    DATA_OUTSIDE, text, cause="system", node=node, effect="power cuts miss it"
                )

    def close(self) -> None:
        """Give up all procedures, because the cluster goes down."""
        for _, procedure in self._running.values():
            procedure.close()
        self._running.clear()

    def give_up(self) -> None:
        """Begin the shutdown: drop all procedures except those of declared faults, which are told to end.

        Those must still run their end commands, because their effects outlast the nodes' processes.
        """
        for number, (fault, procedure) in list(self._running.items()):
            fault.healed = True
            fault.cut_off_s = time.monotonic() + _LAST_BEGIN_S
            if fault.verb.name != DECLARED:
                procedure.close()
                del self._running[number]

    def end_and_then(self, operation: Operation) -> Operation:
        """After `give_up`, wait up to `LAST_END_S` for the declared faults to end. Then run `operation`."""
        deadline = time.monotonic() + LAST_END_S
        while self._running and time.monotonic() < deadline:
            yield
        self.close()
        return (yield from operation)

    def _step(self, number: int) -> None:
        """Run one step of a fault's procedure. If it returns or fails, record the fault as ended."""
        fault, procedure = self._running[number]
        try:
            # Until the fault is healed, events of its nodes name the scenario step that asked for it.
            with self.operations.events.credited(fault.nodes, "" if fault.healed else fault.step):
                next(procedure)
            self.count(fault)
            return
        except CommandError as error:
            fault.error = error
        except StopIteration:
            self.count(fault)
        except Exception as error:  # one fault must not end the whole cluster
            traceback.print_exc()
            fault.error = UnfitEnvironmentError(f"{fault.verb.name}: {error}")
        del self._running[number]
        fault.ended_unix_ms = cluster_time.unix_ms()
        # Add the error to the notes, unless it only repeats one of them.
        already_noted = tuple(filter(None, (fault.doubt, *fault.notes)))
        if fault.error and not str(fault.error).endswith(already_noted):
            fault.notes.append(str(fault.error))
        # A fault that never took effect is not kept.
        if fault.stands or fault.strikes:
            self._ended.append(self._status(fault))

    def heal(self, verb: Action, nodes: tuple[int, ...]) -> Operation[list[str]]:
        """End the faults on these nodes that `verb` undoes, and return a line for each.

        `heal` ends all faults of its group, and `node heal` those of every group. Another verb ends only its opposite.
        """
        is_all = set(nodes) == set(self.operations.processes)
        ending = [
            fault
            for fault, _ in self._running.values()
            if verb.group in ("node", fault.verb.group)
            and (verb.word == "heal" or fault.verb.undone_by == verb.name)
            and (is_all or set(fault.nodes) & set(nodes))
        ]
        return (yield from self._end(ending)) or [f"nothing to {verb.word}"]

    def end(self, number: int) -> Generator[None, None, str]:
        """End one fault, and leave all others. Return a line with its proof."""
        if number not in self._running:
            raise OperationFailedError(f"fault {number} is not active; see: raftdeck faults --all")
        (proof,) = yield from self._end([self._running[number][0]])
        return str(proof)

    def _end(self, ending: list[Running]) -> Operation[list[str]]:
        """Heal these faults, wait until they have ended, and return a line for each. Fail after a timeout."""
        for fault in ending:
            fault.healed = True
        timeout_s = heal_timeout_s(self.operations.spec.start_timeout_ms)
        deadline = time.monotonic() + timeout_s
        while late := [fault for fault in ending if fault.ended_unix_ms is None]:
            if time.monotonic() > deadline:
                for fault in (other for other in late if other.verb.name == DECLARED):
                    fault.doubt = fault.doubt or f"its end has taken more than {timeout_s:.0f} s"
                raise OperationFailedError(
                    f"{late[0].verb.command} has not ended after {timeout_s:.0f} s, because it"
                    " waits for the nodes; see: raftdeck status"
                )
            yield
        return [str(self._status(fault)) for fault in ending]

    def _status(self, fault: Running) -> FaultTruth:
        """Return a fault's current status, with the gateways' newest counts and the injector's additions."""
        fault.read_tally()
        self._injector.amend(fault)
        return fault.status(tuple(self.operations.processes), time.monotonic_ns())

    # --- for the procedures ----------------------------------------------------------------

    def before(self, fault: Running) -> list[Running]:
        """Return the faults that were asked for earlier, and have not ended."""
        return [other for other, _ in self._running.values() if other.number < fault.number]

    def count(self, fault: Running) -> None:
        """Update a fault's strikes from the nodes' statuses. Each incarnation counts from 0, so it has its own entry."""
        for snapshot in self.operations.observer.snapshots():
            for number, strikes in snapshot.strikes:
                if number == fault.number:
                    fault.strikes[snapshot.node, snapshot.pid, snapshot.incarnation] = strikes

    def announced(self, fault: Running, procedure: Operation) -> Operation:
        """Run a procedure, with one event at the fault's start, and one at its end that reports its effect."""
        events = self.operations.events
        text = self._status(fault).text
        events.add("fault", text, cause="user", node=fault.nodes[0])
        try:
            yield from procedure
        finally:
            self.count(fault)
            proof = self._status(fault).proof
            events.add("healed", f"over: {text}", cause="system", effect=proof)

    def publish_rules(self, changed: Running) -> Operation:
        """Publish the link and clock rules of all faults that are not over, and wait until the nodes have read them.

        `changed` is the fault that calls this, because it begins, is over, or must cover other members.
        """
        members = tuple(self.operations.processes)
        faults = [fault for fault, _ in self._running.values() if not fault.is_over]
        rules = [rule for fault in faults for rule in fault.rules(members)]
        if changed.is_over:  # the catch-up of the affected nodes is timed from now
            link_ends = {node for link in self._status(changed).links for node in link}
            ended_ns = min(time.monotonic_ns(), changed.until_ns)
            self.operations.observer.returns.healed({*changed.nodes, *link_ends}, ended_ns)
        if rules != self._rules:
            write_rules(self.run_dir, rules)
            self._rules = rules
        yield from self._injector.rules_changed()
        # A node that is down or starting needs the rules too.
        for process in self.operations.processes.values():
            process.home.share_rules(rules)
        answering = {snapshot.node for snapshot in self.operations.observer.snapshots()}
        # Tell the answering nodes first, then the rest. The rest need not hear of an expiry: a rule has its end time.
        has_expired = changed.is_over and not changed.healed
        for nodes in (answering, () if has_expired else set(members) - answering):
            yield from together([self._tell_rules(node) for node in nodes])
            changed.stands = True  # the request does not wait for nodes that are still starting

    def _tell_rules(self, node: int) -> Operation:
        """Wait until a node's host has the rules, then make the node apply them. Other hosts are not awaited."""
        process = self.operations.processes.get(node)
        while process is not None and not process.home.share_rules(self._rules):
            yield
        yield from self._injector.tell_rules(node, self._rules)

    def losing_power(self, node: int, ending: Operation) -> Operation:
        """See `Injector.losing_power`."""
        return self._injector.losing_power(node, ending)

    def share_client_rules(self) -> None:
        """Send the gateways the rules of all faults of clients."""
        rules = [fault.client_rule for fault, _ in self._running.values() if fault.client_rule]
        self._injector.share_client_rules(rules)

    def publish_client_rules(self) -> Operation:
        """Send the client rules, and wait until the running gateways apply them. Return a note for each late one."""
        self.share_client_rules()
        return (yield from self._injector.settle_client_rules())

    def endpoints(self) -> Endpoints:
        """Return what a client of this cluster needs."""
        from cluster.client.connections import Endpoints

        spec = self.operations.spec
        run_dir = self.run_dir
        nodes = {
            NodeId(node): channel_endpoint(run_dir, node, "client") for node in self.members.wanted
        }
        return Endpoints(
            bytes.fromhex(spec.cluster_id), nodes, spec.groups, run_dir, slow=spec.slow
        )

    def incarnations(self, fault: Running) -> dict[int, int]:
        """Return the start count of each node of a fault. A later comparison shows whether the node was restarted."""
        processes = self.operations.processes
        return {node: processes[node].starts for node in fault.nodes if node in processes}

    def revive(self, fault: Running, incarnations: Mapping[int, int]) -> Operation:
        """Start the dead nodes among `incarnations`, which is an earlier result of the method `incarnations`.

        Skip a node that has been restarted since then, has left the cluster, or has files that a fault has damaged.
        """
        operations = self.operations
        # A node must not start while a power cut still changes its files.
        while any(node in self._cutting for node in incarnations):
            yield
        down = [
            node
            for node, _ in incarnations.items() & self.incarnations(fault).items()
            if not operations.processes[node].alive and node not in operations.damaged
        ]
        with contextlib.suppress(CommandError):  # the node's own event says why it does not start
            yield from together([operations.start(node) for node in sorted(down)])


def heal_timeout_s(start_timeout_ms: int) -> float:
    """Return how long a heal waits. The end of a fault may start a server, which has its own limit."""
    return max(HEAL_TIMEOUT_S, start_timeout_ms / 1000 + _BEFORE_START_S)
