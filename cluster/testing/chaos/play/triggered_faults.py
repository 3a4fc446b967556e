"""The faults that a nemesis aims at a moment. One at a random time almost never meets a recovery or a new leader.

A second crash does harm only if the recovery has changed a file, so the first change is where the search begins. The
next try waits until a file shrinks, because the node may then hold its data only in memory. Further tries come ever
later after the first change, until one is too late. Each try strikes every node in its own recovery, because a
replica that is spared would repair the others.

The further tries come 20 to 60 ms after the first change, and then three times as late each, for at most a sixth of
`--seconds`. If no file changes, they count from the start.
"""

from collections.abc import Generator, Iterator
from dataclasses import dataclass
from typing import Final

from cluster.common.exits import UsageError
from cluster.emulator.faults.table import ACTIONS_BY_COMMAND
from cluster.emulator.status.nodes import NodeFrame
from cluster.emulator.status.states import ProcessState
from cluster.testing.chaos.evidence.record import Aim
from cluster.testing.chaos.play.player import STEP_TIMEOUT_S, Player
from cluster.testing.chaos.play.watch import Watch, claims_in
from cluster.testing.chaos.scenario.commands import Fault
from cluster.testing.chaos.scenario.moments import ANY, EACH, IT, Moment, Trigger
from cluster.testing.chaos.scenario.script import Step, TimedStep
from wal.faults.draws import Stream

RECOVERY: Final = "a recovery"
NEW_LEADER: Final = "a new leader"
DOWN_MS: Final = 300
"""Long enough to list the files of the dead nodes."""
RECOVERY_S_MAX: Final = 60.0
"""On a busy machine, a JVM may need more than 20 s to reach its files."""
_FIRST_DELAY_MS: Final = (20, 60)
_DELAY_FACTOR: Final = 3


@dataclass
class TriggeredFaults:
    """Aims one command, such as "node kill". `numbers` has the numbers of its steps."""

    player: Player
    command: str
    numbers: Iterator[int]

    def strike_recoveries(self, seconds: float) -> Iterator[None]:
        """End all nodes, and again while they recover. After the second try, none begins later than `seconds`."""
        evidence, end_s = self.player.evidence, self.player.now() + seconds
        trigger = Trigger.STARTS
        try:
            if (yield from self._try(Moment(Trigger.CHANGES))):
                yield from self._try(Moment(Trigger.SHRINKS))
                trigger = Trigger.CHANGES
            elif not (yield from self._try(Moment(trigger))):
                return
            yield from self._try_later(trigger, end_s)
        except UsageError as error:
            evidence.notes.append(f"faults during a recovery were timed only by the clock: {error}")
            yield from self._try_later(Trigger.STARTS, end_s)

    def strike_successor(self, seconds: float) -> Iterator[None]:
        """Strike the leader for `seconds`, and the next one as soon as it leads."""
        if (nodes := (yield from self.depose(seconds))) is not None:
            moment = Moment(Trigger.LEADS)
            is_hit = bool(nodes) and (yield from self._strike_at(moment, nodes[:1], 1_000))
            self.player.evidence.aims.append(Aim(NEW_LEADER, is_hit))

    def depose(self, seconds: float) -> Generator[None, None, list[int] | None]:
        """Strike the leader for `seconds`, and return its successors as soon as one leads. None if nothing was struck."""
        player, end_s = self.player, self.player.now() + seconds
        moment, claims = Moment(Trigger.LEADS), claims_in(player.system.frame())
        if not (claims and (yield from self._strike("leader", round(1000 * seconds)))):
            return None
        watch = Watch(player.system, moment, player.now, claims=claims)
        while not (nodes := watch.take()) and player.now() < end_s:
            yield from watch.pause()
        return nodes

    def _try_later(self, trigger: Trigger, end_s: float) -> Iterator[None]:
        draws = Stream(self.player.evidence.seed, "ambush", self.command)
        delay_s = draws.between(*_FIRST_DELAY_MS) / 1000
        while self.player.now() + delay_s < end_s:
            if not (yield from self._try(Moment(trigger, delay_s=delay_s))):
                return
            delay_s *= _DELAY_FACTOR

    def _try(self, moment: Moment) -> Generator[None, None, bool]:
        """Tell whether the moment came in the recovery of any node."""
        player = self.player
        if not ((yield from self._await_processes()) and (yield from self._strike("all", DOWN_MS))):
            return False
        watch, began_s = Watch(player.system, moment, player.now), player.now()
        waiting = {part.node for part in watch.frame.nodes}
        hits = dict.fromkeys(waiting, False)

        def recovered() -> set[int]:
            has_write = player.newest_write() > began_s
            is_alone = len(hits) == 1  # then the write is its own, and newer than its status
            return {x.node for x in watch.frame.nodes if has_write and (is_alone or _is_back(x))}

        while waiting and player.now() < began_s + RECOVERY_S_MAX:
            due = watch.take()
            waiting -= recovered()
            if nodes := sorted(waiting.intersection(due)):
                is_done = yield from self._strike_at(moment, nodes, DOWN_MS)
                hits |= {node: is_done and node not in recovered() for node in nodes}
                waiting.difference_update(nodes)
            if any(part.process.state is ProcessState.CRASHED for part in watch.frame.nodes):
                break
            yield from watch.pause()
        player.evidence.aims += [Aim(RECOVERY, is_hit) for is_hit in hits.values()]
        return any(hits.values())

    def _await_processes(self) -> Generator[None, None, bool]:
        """Wait until the last try has restarted its nodes. One that ends by itself is left to the judges."""
        end_s = self.player.now() + STEP_TIMEOUT_S
        while True:
            states = {part.process.state for part in self.player.system.frame().nodes}
            if ProcessState.CRASHED in states or self.player.now() > end_s:
                return False
            if states == {ProcessState.RUNNING}:
                return True
            yield

    def _strike_at(
        self, moment: Moment, nodes: list[int], for_ms: int
    ) -> Generator[None, None, bool]:
        """Strike now, and record the step that waits for this moment in another run."""
        names = self.player.evidence.names.join(nodes)
        when = moment._replace(selector=ANY if moment.trigger is Trigger.LEADS else EACH)
        step = TimedStep(
            say=f"  when: {moment._replace(selector=names)}",
            do=self._fault(names, for_ms),
            optional=True,
            waiting=Step(when=when, do=self._fault(IT, for_ms), optional=True),
        )
        return self._play(step)

    def _strike(self, selector: str, for_ms: int) -> Generator[None, None, bool]:
        return self._play(Step(do=self._fault(selector, for_ms), optional=True))

    def _fault(self, selector: str, for_ms: int) -> Fault:
        return Fault(ACTIONS_BY_COMMAND[self.command], selector, {"for_ms": for_ms})

    def _play(self, step: Step) -> Generator[None, None, bool]:
        known = len(self.player.evidence.optional)
        yield from self.player.play_step(step, next(self.numbers))
        return len(self.player.evidence.optional) > known


def _is_back(part: NodeFrame) -> bool:
    return part.fresh and part.returning is None and (part.server is None or part.server.ready)
