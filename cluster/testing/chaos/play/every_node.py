"""After the last fault, the workload goes on until as many nodes serve as before (`evidence.service`).

A correct design may keep a node out of service until an operator acts. So fewer nodes fail only if the scenario says so.
But a set or a counter promises the same data on every node, so without their final reads its verdict is unknown.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

from cluster.emulator.kind.declared import DECLARED
from cluster.testing.chaos.evidence.attempts import Attempt
from cluster.testing.chaos.evidence.exposure import Exposure
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.evidence.service import is_served, usual_servers
from cluster.testing.chaos.play.last_writes import RESUME_ADVICE, RESUME_S
from cluster.testing.chaos.play.scheduler import Scheduler
from cluster.testing.chaos.scenario.expectations import Sent
from cluster.testing.chaos.workloads.base import POLL_S, Client, Exchange, Pause
from cluster.testing.chaos.workloads.last_reads import LAST_READS
from cluster.testing.chaos.workloads.messages import MessageWorkload, without_code
from cluster.testing.chaos.workloads.simple import Converging
from cluster.testing.check.finding import Finding, Topic, Verdict

EVERY_NODE: Final = "every node serves"
_TO_DEMAND: Final = "to make this a failure, set invariants.every_node_serves = true in a scenario"
_TRIES_MIN: Final = 3
_PAUSE_S_MAX: Final = 0.4
_ANY: Final = "request"
_LASTING: Final = (
    DECLARED, "remove", "replace", "file-", "disk-flip", "disk-lie", "disk-fail", "disk-full", "disk-short", "disk-at",
)  # fmt: skip
"""Verbs that begin so may take a right node out of service, or make it read-only, until an operator acts."""


class EveryNode:
    """One phase of a run. It sends nothing if the nodes have served already. `attempts` grows while it goes on."""

    def __init__(
        self,
        evidence: Evidence,
        scheduler: Scheduler,
        workload: MessageWorkload,
        attempts: Sequence[Attempt],
    ) -> None:
        assert evidence.scope is not None
        assert evidence.scope.healed_s is not None
        self._scope, self._healed_s = evidence.scope, evidence.scope.healed_s
        self._scheduler, self._workload, self._attempts = scheduler, workload, attempts
        self._is_promised = evidence.scenario.invariants.every_node_serves
        self._first = sum(one.began_s < self._healed_s for one in attempts)
        self._began_s = workload.now()
        self._patience_s = max(RESUME_S, 3 * workload.settle_s, _TRIES_MIN * workload.timeout_s)
        exposure, faults = Exposure(evidence, ()), [*evidence.faults.values()]
        spans, before = list(map(exposure.span, faults)), attempts[: self._first]
        # The writes of a user's workload may be rare, or come to an end.
        sorts = (_ANY,) if workload.is_own else (_ANY, "write")
        self._owed = {sort: usual_servers(self._of(sort, before), spans) for sort in sorts}
        """By sort of request, the nodes that served it side by side."""
        lasting = (one for one in faults if one.action.startswith(_LASTING))
        self._spared = {exposure.names(node) for one in lasting for node in one.nodes}
        self._spared |= set(workload.options.nodes) - {one.node for one in workload.last_writers}
        self._has_removals = any(
            step.send and step.send.kind is Sent.REMOVE for step in evidence.scenario.step
        )
        if self._has_removals:
            self._spared.update(workload.options.nodes)
        if self._scope.are_writes_over or any(x.verdict is Verdict.FAIL for x in evidence.found):
            self._patience_s = 0

    def work(self, client: Client) -> Exchange:
        """Perform operations while nodes are missing. The other nodes show that these can succeed."""
        workload = self._workload
        while client in workload.last_writers and self._is_needed:
            yield from self._scheduler.set_up(client)
            yield from workload.operate(client)
            if self._is_needed:
                yield Pause(min(_PAUSE_S_MAX, max(POLL_S, self._waited_s / 20)))

    def judge(self) -> Iterator[Finding]:
        """Fail the nodes that were asked in vain while others served, if the scenario demands that they serve."""
        if self._is_promised and self._has_removals:
            reason = "the steps remove members, so raftdeck cannot tell which nodes must serve"
            advice = "test every_node_serves in a scenario without `remove`"
            yield Finding(EVERY_NODE, Verdict.UNKNOWN, reason, advice=advice)
        elif self._is_promised:
            yield from self._problems()
            silent = {node for sort in self._owed for node in self._silent(sort)} - self._spared
            if silent and self._scope.are_writes_over:
                reason = (
                    f"the writes had ended, and {','.join(sorted(silent))} had not served again"
                )
                yield Finding(EVERY_NODE, Verdict.UNKNOWN, reason, advice=RESUME_ADVICE)

    def judge_final_reads(self) -> Iterator[Finding]:
        """After the final reads of a set or a counter, doubt the data of nodes that have stopped answering reads."""
        workload = self._workload
        if not isinstance(workload, Converging) or self._scheduler.has_given_up:
            return
        unserved = workload.unserved
        served = {one.node for one in workload.clients if one not in unserved}
        owed = self._owed[_ANY]
        if len(served) < len(owed) and (silent := owed - served - self._spared):
            reason = (
                f"{','.join(sorted(silent))} served before the faults, but answered no read at the end,"
                " so their data was not checked"
            )
            yield Finding(LAST_READS, Verdict.UNKNOWN, reason, advice=RESUME_ADVICE)

    def _problems(self) -> Iterator[Finding]:
        for sort in self._owed:
            if self._has_ended or not (silent := self._silent(sort) - self._spared):
                continue
            last = self._of(sort, self._attempts[self._first :])
            tries = [one for one in last if one.node in silent]
            half_s = self._began_s + self._patience_s / 2
            is_proved = max(
                Counter(x.node for x in tries).values(), default=0
            ) >= _TRIES_MIN and any(is_served(one) and one.began_s > half_s for one in last)
            errors = {one.node: without_code(one.refusal) for one in tries if one.refusal}
            yield Finding(
                EVERY_NODE,
                Verdict.FAIL if is_proved else Verdict.UNKNOWN,
                f"{len(self._owed[sort])} nodes had served side by side, but after the last fault"
                f" {','.join(sorted(silent))} served no {sort}: {len(tries):,} were tried in"
                f" {self._workload.now() - self._healed_s:.0f} s",
                [f"the last error of {node}: {text}" for node, text in sorted(errors.items())],
                topic=Topic.RECOVERY,
                advice=RESUME_ADVICE,
            )
            return

    def notes(self) -> list[str]:
        """Name the nodes that have not served again, and were not judged."""
        silent = {node for sort in self._owed for node in self._silent(sort)}
        names = ",".join(sorted(silent if self._scope.are_writes_over else silent & self._spared))
        notes = [f"not checked: whether {names} can serve again after the faults"] if names else []
        if not self._is_promised:
            notes += (f"warning: {one.reason}; {_TO_DEMAND}" for one in self._problems())
        return notes

    @property
    def _waited_s(self) -> float:
        return self._workload.now() - self._began_s

    @property
    def _has_ended(self) -> bool:
        return self._workload.has_crashed or self._scheduler.has_given_up or not self._patience_s

    @property
    def _is_needed(self) -> bool:
        is_missing = any(self._silent(sort) - self._spared for sort in self._owed)
        return is_missing and not self._has_ended and self._waited_s < self._patience_s

    def _of(self, sort: str, attempts: Sequence[Attempt]) -> list[Attempt]:
        return [one for one in attempts if sort == _ANY or self._scope.is_write(one)]

    def _silent(self, sort: str) -> set[str]:
        """Return the nodes that have not served again, unless others have taken their place."""
        served = {x.node for x in self._of(sort, self._attempts[self._first :]) if is_served(x)}
        return self._owed[sort] - served if len(served) < len(self._owed[sort]) else set()
