"""A running service: whether its copies keep crashing, and when they have had their chance to act."""

import contextlib
import math
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from cluster.common.exits import CommandError, OperationFailedError, UnfitEnvironmentError
from cluster.emulator.faults.table import ACTIONS_BY_COMMAND, HOLDING_CLIENTS
from cluster.emulator.local import LocalCluster
from cluster.emulator.status.faults import FaultTruth
from cluster.testing.chaos.play.run import Run
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.service.copy import Copy
from cluster.testing.service.copy_table import CopyTableWriter
from cluster.testing.service.dead_leases import DeadLeases
from cluster.testing.service.rest import REACTION_S_MAX, ServiceState, rest_time

SERVICE: Final = "the service"
"""The name of its finding."""
_TICK_S: Final = 0.05
_REST_S_MAX: Final = 80.0
"""A client may wait 65 s for a lost reply."""
_DUE_S: Final = REACTION_S_MAX + 2.0
"""So long is the request of a fault awaited. The runs without a fault may have seen it at their very end."""
_CRASHES_MAX: Final = 5
_CRASHING_S: Final = 5.0
_CRASHING_AFTER_FAULT_S: Final = 60.0
"""A copy may crash again and again for so long. After a fault, it may be waiting for an old lease to expire."""
_LAST_LINES: Final = 5
_PAUSE: Final = ACTIONS_BY_COMMAND["client pause"].name
_APPLY_LATE: Final = ACTIONS_BY_COMMAND["client apply-late"].name


class ServiceError(OperationFailedError):
    """A service does not work. The message ends with its last output."""


@dataclass(frozen=True, slots=True)
class Pace:
    """How long a service may work, and how long it runs on when the test is done with it."""

    calm_s: float = 1.0
    """See `ServiceState.calm_s`."""
    linger_s: float = 0.0
    """It runs on at least for so long, in order to see what it does when it is idle."""
    hastens_leases: bool = False
    """Whether the leases of dead copies expire early."""
    startups_s: Mapping[int, float] = field(default_factory=dict)
    """How long each copy takes for its first request. Quick ones start later, so that no client times out in a race."""
    limit_s: float = math.inf
    """For the block of a test that waits for it."""


class Service:
    """The running copies of one program."""

    def __init__(
        self,
        cluster: LocalCluster,
        run: Run,
        table: CopyTableWriter,
        pace: Pace,
        leases: DeadLeases | None,
    ) -> None:
        self.copies: list[Copy] = []
        self.reached_s: float | None = None
        """When `await_rest` was last called."""
        self._cluster = cluster
        self._run = run
        self._table = table
        self._pace = pace
        self._leases = leases
        self._began_s = run.now()
        self._struck_at_rest: set[int] = set()

    def check(self) -> None:
        """Raise `ServiceError` if a copy keeps crashing."""
        __tracebackhide__ = True
        if error := self._problem():
            raise error

    def problem_in_test(self) -> CommandError | None:
        """Return why a test need not wait for the service any longer, if so. For any thread."""
        if self._run.now() > self._began_s + self._pace.limit_s:
            text = f"the block of the service did not end within {self._pace.limit_s:g} s, a share of time_limit_s"
            return ServiceError("\n".join([text, *self.last_output()]))
        return self._problem()

    def last_output(self) -> list[str]:
        """Return the last lines of each copy."""
        return [line for copy in self.copies for line in _last_output(copy)]

    def await_rest(self) -> None:
        """Wait until no copy is held or paused, and each has had the chance to act. Raises `ServiceError`."""
        __tracebackhide__ = True
        self.reached_s = reached_s = self._run.now()
        while True:
            self.check()
            faults = self._faults()
            self._struck_at_rest = _struck(faults)
            if self._run.now() >= self._rest_s(faults, reached_s):
                return
            if self._run.now() > reached_s + _REST_S_MAX:
                reason = f"a copy was still held, restarting or waiting for its group after {_REST_S_MAX:g} s"
                self._run.evidence.found.append(Finding(SERVICE, Verdict.UNKNOWN, reason))
                return
            time.sleep(_TICK_S)

    def leave(self) -> bool:
        """Keep all further faults from the copies. Return False instead if one has struck since `await_rest`."""
        numbers = [copy.record.number for copy in self.copies]
        self._table.spare(numbers)
        if _struck(self._faults()) == self._struck_at_rest:
            return True
        self._table.spare(numbers, is_spared=False)
        return False

    def _faults(self) -> tuple[FaultTruth, ...]:
        return self._cluster.faults(self._run.evidence.began_unix_ms)

    def _problem(self) -> CommandError | None:
        for copy in self.copies:
            number = copy.record.number
            if copy.error is not None:
                return UnfitEnvironmentError(f"raftdeck cannot run copy {number}: {copy.error}")
            crashes = copy.crashes
            if len(crashes) >= _CRASHES_MAX and (crashes[-1].ended_s or 0) > self._tolerated_s(
                crashes[0].began_s
            ):
                text = f"copy {number} keeps crashing: it {crashes[-1].ending}"
                return ServiceError("\n".join([text, *_last_output(copy)]))
        return None

    def _tolerated_s(self, since_s: float) -> float:
        """Return until when a copy may crash that has begun to do so at a time."""
        evidence, until_s = self._run.evidence, since_s + _CRASHING_S
        for fault in evidence.faults.copy().values():  # another thread updates them
            if fault.strikes:
                ended_s = (
                    math.inf if fault.ended_unix_ms is None else evidence.at(fault.ended_unix_ms)
                )
                until_s = max(until_s, max(since_s, ended_s) + _CRASHING_AFTER_FAULT_S)
        return until_s

    def _rest_s(self, faults: tuple[FaultTruth, ...], reached_s: float) -> float:
        """Return when the service will be at rest, if nothing more happens."""
        record = self._run.record
        if record is None:  # a real server shows no requests
            return reached_s + self._pace.calm_s
        numbers = {copy.record.number for copy in self.copies}
        state = ServiceState(
            copies=[copy.record for copy in self.copies],
            requests=[x for x in record.read() if x.copy in numbers and x.began_s >= self._began_s],
            faults_over_s=max(map(self._over_s, faults), default=0.0),
            pauses=frozenset(fault.number for fault in faults if fault.action == _PAUSE),
            leases_gone_s=self._leases.gone_s() if self._leases else {},
            reached_s=reached_s,
            calm_s=self._pace.calm_s,
        )
        is_fault_due = any(_awaits_request(fault) for fault in faults)
        linger_s = _DUE_S if is_fault_due else self._pace.linger_s
        return max(rest_time(state), reached_s + linger_s)

    def _over_s(self, fault: FaultTruth) -> float:
        """Return when a fault stopped keeping the service from its work. End a late write, so that it is applied."""
        if not fault.strikes:
            return 0.0
        if fault.ended_unix_ms is not None:
            return self._run.evidence.at(fault.ended_unix_ms)
        if fault.action == _APPLY_LATE:
            with contextlib.suppress(OperationFailedError):  # it has just ended
                self._cluster.end_fault(fault.number)
            return math.inf
        return math.inf if fault.action in HOLDING_CLIENTS else 0.0


def _struck(faults: tuple[FaultTruth, ...]) -> set[int]:
    return {fault.number for fault in faults if fault.strikes}


def _awaits_request(fault: FaultTruth) -> bool:
    return fault.action.startswith("client-") and fault.ended_unix_ms is None and not fault.strikes


def _last_output(copy: Copy) -> list[str]:
    return [f"copy {copy.record.number}: {text}" for _, text in copy.output()[-_LAST_LINES:]]
