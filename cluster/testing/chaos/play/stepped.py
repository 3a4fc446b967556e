"""The faults of a system that has no supervisor, such as the simulator.

As in the supervisor, a fault has a procedure: a generator that strikes, yields until the fault is over, and
repairs. The owner of the system calls `step` often.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from typing import Any

from cluster.common.exits import OperationFailedError, UsageError
from cluster.emulator.faults.fault import ActiveFault, with_peers
from cluster.emulator.faults.result import ActionResult
from cluster.emulator.faults.table import ACTIONS_BY_NAME
from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.selectors import select
from node.faults.rules import Rule
from wal.common.quantities import MS


class SteppedSystem(ABC):
    """A `cluster.testing.chaos.play.player.System`. For one thread."""

    def __init__(self) -> None:
        self._faults: list[ActiveFault] = []
        self._procedures: dict[int, Iterator[None]] = {}

    @abstractmethod
    def now_ns(self) -> int:
        """Return the time since the run began."""

    @abstractmethod
    def frame(self) -> ClusterFrame:
        """Return the state of all nodes, with the `standing` faults."""

    @abstractmethod
    def _procedure(self, fault: ActiveFault) -> Iterator[None]:
        """Return the procedure of a fault. Raises `UsageError` if the system has no such fault."""

    def tune(self, *, unsafe: bool = False, restart: bool = False, **changes: Any) -> None:
        """See `LocalCluster.tune`. A system with knobs overrides this."""
        raise UsageError(f"this system has no knob {', '.join(changes)}")

    def add_nodes(
        self, count: int = 1, *, learner: bool = False, region: str = ""
    ) -> tuple[int, ...]:
        """See `LocalCluster.add_nodes`. A system whose members can change overrides this."""
        raise UsageError("this system cannot add nodes")

    def act(
        self, verb: str, selector: str, *, seed: int | None = None, **options: int | str
    ) -> ActionResult:
        """See `LocalCluster.act`. `start` and `resume` end the faults that keep a node down."""
        action, frame, now = ACTIONS_BY_NAME[verb], self.frame(), self.now_ns()
        able = tuple(part.node for part in frame.nodes if part.process.state in action.applies_to)
        selected = select(selector, frame, candidates=able, seed=seed).nodes
        nodes = tuple(node for node in selected if node in able)
        if not nodes:
            raise OperationFailedError(f"{verb} does not apply to {selector} now")
        if action.counts:
            given = with_peers(options, frame, seed)
            fault = ActiveFault(
                len(self._faults) + 1,
                action,
                nodes,
                given,
                seed or 0,
                now,
                now // MS,
                now_ns=self.now_ns,
            )
            self._procedures[fault.number] = self._procedure(fault)
            self._faults.append(fault)
        else:
            for fault in self._standing():
                is_named = selector == "all" or set(fault.nodes) & set(nodes)
                if is_named and verb in ("heal", f"{fault.verb.group}-heal", fault.verb.undone_by):
                    fault.until_ns = now
        self.step()
        return ActionResult(
            verb, selector, nodes, {}, fault=len(self._faults) if action.counts else 0
        )

    def step(self) -> None:
        """Run one step of every procedure."""
        for fault in self._standing():
            try:
                next(self._procedures[fault.number])
            except StopIteration:
                del self._procedures[fault.number]
                fault.ended_unix_ms = self.now_ns() // MS

    def faults(self) -> list[FaultTruth]:
        """See `LocalCluster.faults`."""
        return [fault.status((), self.now_ns()) for fault in self._faults]

    def standing(self) -> tuple[FaultTruth, ...]:
        """Return the faults that have not ended."""
        return tuple(fault.status((), self.now_ns()) for fault in self._standing())

    def _standing(self) -> list[ActiveFault]:
        return [self._faults[number - 1] for number in self._procedures]

    def _rules(self, members: Sequence[int]) -> list[Rule]:
        faults = [fault for fault in self._standing() if not fault.is_over]
        return [rule for fault in faults for rule in fault.rules(members)]

    def _hold(self, fault: ActiveFault) -> Iterator[None]:
        """Wait until a fault is over."""
        while not fault.is_over:
            yield
