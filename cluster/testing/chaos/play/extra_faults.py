"""Further faults after the planned ones, so that the luck of a seed does not decide what a nemesis tests.

Each kind that requests have not seen yet gets a few more tries, because a pass needs it (`coverage`). Then the
faults go where they have not been: a bug of the leader shows only if the leader is cut off, a stale follower only if
the others keep writing, and a missing fsync only if all copies are lost. A right server may give no occasion for
these, so each gets one try, and the verdict does not depend on them. The last faults wait for a moment (`triggered_faults`).
"""

import math
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from itertools import count
from typing import Final, NamedTuple

from cluster.common.scenario_terms import NEMESES
from cluster.emulator.faults.fault import BYPASSED
from cluster.emulator.faults.table import ACTIONS_BY_COMMAND
from cluster.emulator.status.faults import FaultTruth
from cluster.testing.chaos.evidence.attempts import Attempt
from cluster.testing.chaos.evidence.coverage import drawn, unseen_kinds, unseen_mix
from cluster.testing.chaos.evidence.exposure import ENDING, Exposure
from cluster.testing.chaos.evidence.record import SAMPLE_S, SIMULATED, Evidence
from cluster.testing.chaos.play.player import STEP_TIMEOUT_S, Player
from cluster.testing.chaos.play.triggered_faults import TriggeredFaults
from cluster.testing.chaos.scenario.commands import Fault
from cluster.testing.chaos.scenario.nemesis import draw_faults
from cluster.testing.chaos.scenario.script import Step
from cluster.testing.check.finding import Verdict

TRIES: Final = 3
"""Further faults for a kind that has tested nothing."""
SHARE_MAX: Final = 0.5
"""A fault that only goes to a new place must begin within this share of the planned time."""
AIMING_S_MIN: Final = 15
"""A shorter run gets no faults that wait for a moment, because they would double its time."""
_ENDING: Final = {"kill": "node kill", "powercut": "disk powercut"}
_SHORTEST_S: Final = 1.0
_TIMEOUT_S: Final = 5.0
"""How long a client waits by default."""
_STALE_S: Final = 1.0
"""A fault lasts this much longer once its nodes are out of date, so that they are read several times."""
_SEPARATING: Final = {"partition": "net partition", "one-way": "net deaf", "pause": "node pause"}
_FIRST_NUMBER: Final = 1_000_000
"""The number of a step seeds its choices. No planned step has these."""


class _Target(NamedTuple):
    kind: str
    selector: str
    why: str


@dataclass
class ExtraFaults:
    """Plays the further faults. `calm` ends all faults, and tells whether the nodes have recovered."""

    player: Player
    attempts: Callable[[], Sequence[Attempt]]
    faults: Callable[[], Sequence[FaultTruth]]
    calm: Callable[[], bool]
    hold: Callable[[], AbstractContextManager[None]] | None = field(default=None, kw_only=True)
    """Keeps all clients but the readers from sending. None if there are no readers."""

    def __post_init__(self) -> None:
        """Number the steps."""
        self._numbers = count(_FIRST_NUMBER)

    @property
    def _evidence(self) -> Evidence:
        return self.player.evidence

    def play(self) -> Iterator[None]:
        """Yield while it waits, as `Player.play` does."""
        evidence, now = self._evidence, self.player.now
        kinds = evidence.scenario.nemesis.faults
        if not (kinds or evidence.scenario.mix) or any(
            one.verdict is not Verdict.PASS for one in evidence.found
        ):
            return
        if any(one.proof.startswith(BYPASSED) for one in self.faults()):
            return  # further faults would prove as little
        if evidence.model and not self._exposure().writes:
            yield from self._await_write()
            if not self._exposure().writes:
                return  # no fault could test anything
        for tries in range(TRIES):
            for kind in (x for x in dict.fromkeys(kinds) if x in self._unseen()):
                if not self.calm():
                    return
                self._say(f"The run continues, because no {kind} has overlapped with requests yet.")
                yield from self._strike(kind, "", tries)
            for fault in unseen_mix(evidence, self._exposure()):
                if not self.calm():
                    return
                self._say(
                    f"The run continues, because `{fault}` has not overlapped with requests yet."
                )
                yield from self._repeat(fault, tries)
        end_s, tried = now() + SHARE_MAX * evidence.scenario.seconds, set[_Target]()
        while target := next((x for x in self._targets() if x not in tried), None):
            if now() + _SHORTEST_S + _STALE_S > end_s:
                break
            if not self.calm():
                return
            tried.add(target)
            self._say(f"The run continues, because {target.why}.")
            yield from self._strike(target.kind, target.selector, 0)
        yield from self._aim()

    def _exposure(self) -> Exposure:
        self._evidence.take(self.faults())
        return Exposure(self._evidence, self.attempts())

    def _unseen(self) -> list[str]:
        return unseen_kinds(self._evidence, self._exposure())

    def _say(self, text: str) -> None:
        for _ in self.player.play_step(Step(say=text), 0):
            pass

    @property
    def _is_free(self) -> bool:
        """Whether the nemesis may choose further faults. The limits are meant for the planned amount."""
        nemesis, limits = self._evidence.scenario.nemesis, self._evidence.scenario.invariants
        is_limited = 0 < (limits.availability_min or 0) < 1 or limits.elections_max is not None
        return bool(self._evidence.model) and not (nemesis.on or nemesis.peer or is_limited)

    def _aim(self) -> Iterator[None]:
        """Strike nodes that recover, and a new leader."""
        evidence, scenario = self._evidence, self._evidence.scenario
        commands = {
            x: y for x, y in (_SEPARATING | _ENDING).items() if x in scenario.nemesis.faults
        }
        is_short = scenario.seconds < AIMING_S_MIN or scenario.invariants.gap_s_max is not None
        if is_short or not (commands and self._is_free):
            return
        if evidence.system == SIMULATED:
            evidence.notes.append(
                "in the simulator, the nemesis does not time faults to a recovery or an election"
            )
            return
        leaders = {node for one in evidence.samples for _, node in (*one.leaders, *one.inferred)}
        ending = [kind for kind in commands if kind in ENDING]
        for kind in ending:
            if not (yield from self._resumes()):
                return
            self._say(f"The run continues, to inject a {kind} while nodes recover.")
            triggered_faults = TriggeredFaults(self.player, commands[kind], self._numbers)
            yield from triggered_faults.strike_recoveries(scenario.seconds / 6 / len(ending))
        if "partition" in commands and scenario.cluster.server and evidence.model == "cas":
            yield from self._outdate_follower("follower" if leaders else "random")
        if len(leaders) > 1 and (yield from self._resumes()):
            kind = next(iter(commands))
            self._say(f"The run continues, to inject a {kind} into a newly elected leader.")
            triggered_faults = TriggeredFaults(self.player, commands[kind], self._numbers)
            yield from triggered_faults.strike_successor(self._longest_s)
            yield from self._wait(_SHORTEST_S)
            if kind in ("partition", "one-way") and scenario.cluster.server:
                yield from self._outdate_leader(triggered_faults)
                yield from self._deafen_leader()

    def _outdate_follower(self, selector: str) -> Iterator[None]:
        """Outlast the requests that wait at a follower, so that its clients can send it a cas."""
        scenario = self._evidence.scenario
        if scenario.cluster.nodes < 2 or not (yield from self._resumes()):
            return
        self._say("The run continues, to send a cas to a node that is out of date.")
        seconds = min(self._longest_s, (scenario.workload.timeout_s or _TIMEOUT_S) + 3 * _STALE_S)
        step = Step(
            do=Fault(
                ACTIONS_BY_COMMAND["net partition"], selector, {"for_ms": round(1000 * seconds)}
            ),
            optional=True,
        )
        yield from self.player.play_step(step, next(self._numbers))
        yield from self._wait(seconds)

    def _outdate_leader(self, triggered_faults: TriggeredFaults) -> Iterator[None]:
        """Write at a successor at once. Clients that had kept sending would still wait for the old leader."""
        if self.hold is None or not (yield from self._resumes()):
            return
        self._say(
            "The run continues, to write to a new leader while clients read from the old one."
        )
        with self.hold():
            yield from triggered_faults.depose(self._longest_s)
        yield from self._wait(_STALE_S)

    def _deafen_leader(self) -> Iterator[None]:
        """Let requests time out that commit later: the followers get the entries, but the leader gets no answer."""
        scenario, now = self._evidence.scenario, self.player.now
        seconds = min(self._longest_s, (scenario.workload.timeout_s or _TIMEOUT_S) + _STALE_S)
        step = Step(
            do=Fault(ACTIONS_BY_COMMAND["net deaf"], "leader", {"for_ms": round(1000 * seconds)}),
            optional=True,
        )
        end_s = now() + scenario.seconds / 4
        for tries in range(TRIES):
            if now() >= end_s or not (yield from self._resumes()):
                return
            if not tries:
                self._say("The run continues, to let requests time out that may still commit.")
            yield from self.player.play_step(step, next(self._numbers))
            yield from self._wait(seconds)

    def _resumes(self) -> Generator[None, None, bool]:
        """End all faults, and tell whether the nodes take writes. If not, a restart could hide why."""
        if not self.calm():
            return False
        began_s = self.player.now()
        yield from self._await_write()
        return self.player.newest_write() > began_s

    # ---- where no fault has been ---------------------------------------------------------

    def _targets(self) -> Iterator[_Target]:
        evidence, exposure = self._evidence, self._exposure()
        nemesis, nodes = evidence.scenario.nemesis, evidence.scenario.cluster.nodes
        if nodes < 2 or not self._is_free:
            return
        for kind in dict.fromkeys(nemesis.faults):
            faults = [one for one in drawn(evidence, kind) if exposure.is_seen(one)]
            if faults and kind in ENDING and all(len(one.nodes) < nodes for one in faults):
                yield _Target(kind, "all", f"no {kind} has affected all nodes at once")
            if faults and kind in _SEPARATING:
                yield from self._spared(kind, exposure, faults)

    def _spared(
        self, kind: str, exposure: Exposure, faults: Sequence[FaultTruth]
    ) -> Iterator[_Target]:
        """Yield the roles that never fell behind the other nodes. Without roles, any node may be the leader."""
        evidence = self._evidence
        tested = [
            fault
            for fault in faults
            if fault.action != "net-ring"
            and (exposure.outdated_s(fault) < math.inf or self._has_lasted(exposure, fault))
        ]
        text = f"no {kind} has left {{}} behind while the others wrote"
        if any(sample.leaders for sample in evidence.samples):
            leaders = [self._leader_at(exposure.span(fault)[0]) for fault in tested]
            hit = [node in x.nodes for node, x in zip(leaders, tested, strict=True) if node]
            if all(hit):
                yield _Target(kind, "follower", text.format("a follower"))
            if not any(hit):
                yield _Target(kind, "leader", text.format("the leader"))
            return
        for node in sorted(exposure.served.difference(*(fault.nodes for fault in tested))):
            yield _Target(kind, exposure.names(node), text.format(exposure.names(node)))

    def _has_lasted(self, exposure: Exposure, fault: FaultTruth) -> bool:
        """Tell whether a further fault would give the other nodes no more time to take a write."""
        begin_s, end_s = exposure.span(fault)
        return min(end_s, self.player.now()) - begin_s >= self._longest_s

    def _leader_at(self, at_s: float) -> int | None:
        before = [sample for sample in self._evidence.samples if sample.at_s <= at_s]
        return max(before[-1].leaders)[1] if before and before[-1].leaders else None

    # ---- one fault -----------------------------------------------------------------------

    @property
    def _longest_s(self) -> float:
        """As long as a drawn fault can be, but no more than a quarter of the planned time."""
        scenario = self._evidence.scenario
        return max(_SHORTEST_S, min(2 * scenario.nemesis.interval_s, scenario.seconds / 4))

    def _strike(self, kind: str, selector: str, tries: int) -> Iterator[None]:
        """Play a fault until it has done its work. Each further try may last twice as long."""
        evidence, now, number = self._evidence, self.player.now, next(self._numbers)
        yield from self._await_write()
        seconds = _SHORTEST_S if kind in ENDING else self._longest_s * 2**tries
        command = self._command(kind, selector, number).with_options(for_ms=round(1000 * seconds))
        known = len(evidence.optional)
        yield from self.player.play_step(evidence.scenario.nemesis.step(Step, 0, command), number)
        end_s = now() + seconds
        while len(evidence.optional) > known and now() < end_s:
            yield from self._wait(SAMPLE_S)
            exposure, fault = self._exposure(), evidence.faults.get(evidence.optional[-1])
            if kind in ENDING or fault is None or not exposure.is_seen(fault):
                continue
            if kind not in _SEPARATING:
                end_s = min(end_s, now() + _STALE_S)
            elif (outdated_s := exposure.outdated_s(fault)) < math.inf:
                end_s = min(end_s, outdated_s + _STALE_S)

    def _repeat(self, fault: Fault, tries: int) -> Iterator[None]:
        """Play a command of the mix. Each further try lasts longer, unless it has a time of its own."""
        for_ms = fault.for_ms or int(1000 * _SHORTEST_S * 2**tries)
        if "for_ms" in fault.verb.options:
            fault = fault.with_options(for_ms=for_ms)
        step = Step(do=fault, optional=True)
        yield from self._await_write()
        yield from self.player.play_step(step, next(self._numbers))
        yield from self._wait(min(for_ms / 1000, self._longest_s * 2**tries))

    def _command(self, kind: str, selector: str, number: int) -> Fault:
        evidence = self._evidence
        scenario = evidence.scenario
        if selector and kind in _SEPARATING:
            return Fault(ACTIONS_BY_COMMAND[_SEPARATING[kind]], selector)
        _, fault = next(
            draw_faults(
                kind,
                scenario.cluster.nodes,
                evidence.seed + number,
                interval_s=1,
                seconds=3,
                names=evidence.names,
                target=scenario.kind,
            )
        )
        if kind in NEMESES and kind not in (*_SEPARATING, *ENDING):
            selector = "all"  # the drawn nodes may have no traffic
        return fault.at(selector or fault.selector)

    def _await_write(self) -> Iterator[None]:
        """Wait until the nodes take writes, which a fault could then lose."""
        player, began_s = self.player, self.player.now()
        while self._evidence.model and player.now() < began_s + STEP_TIMEOUT_S:
            if player.newest_write() > began_s:
                break
            yield from self._wait(SAMPLE_S)

    def _wait(self, seconds: float) -> Iterator[None]:
        end_s = self.player.now() + seconds
        while self.player.now() < end_s:
            yield
