"""Runs a sweep: turns one knob through some values, measures the cluster's own load at each, and turns it back.

Theory of operation. The values take turns (3 5 7 3 5 7 …), so a machine that slows down affects them all. In a turn
the load settles, and then runs for exactly the window that its own figures cover. The turn of a timer also
freezes the leader (`cluster.emulator.supervisor.failover`). On emulated hardware, answers come in bursts, so a turn
averages several windows until its rate is steady.

The sweep lives in the supervisor. So the settings return whatever becomes of the program that asked for it, and
every screen and recording has the same curve.
"""

import shutil
import time
from collections import deque
from dataclasses import replace
from statistics import fmean
from typing import Any, Final, Protocol

from cluster.common.exits import CommandError, OperationFailedError, UnavailableError, UsageError
from cluster.emulator.knobs.nodes import changes_to
from cluster.emulator.knobs.sweeps import read_plan
from cluster.emulator.knobs.table import KNOBS, Changes, Value, describe_change
from cluster.emulator.knobs.timers import following, timers_of
from cluster.emulator.status.device_watch import reaches_rate
from cluster.emulator.status.figures import amplification, entries_per_fsync, figures_of
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.knobs import LOAD_WINDOW_S, Knobs, LoadFigures
from cluster.emulator.status.reads import reading_load
from cluster.emulator.status.significance import mean_load
from cluster.emulator.status.states import ProcessState
from cluster.emulator.status.sweeps import SWEEP_STEP, Sweep, SweepTurn
from cluster.emulator.supervisor.failover import elections_per_min, leaderless_ms
from cluster.emulator.supervisor.operations import Operation, Operations, sleep
from cluster.emulator.supervisor.protocol import StartSweep, Tune

SETTLE_S: Final = 1.0
SETTLE_S_MAX: Final = 10.0
"""A turn also waits for one latency, so that writes from before the change are not counted."""
WRITES_TIMEOUT_S: Final = 60.0
TIMERS_TIMEOUT_S: Final = 60.0
RESTORE_TIMEOUT_S: Final = 60.0
"""For this long, a setting that cannot return is tried again each second."""
STEADY: Final = 1.05
"""A turn is steady if the rates of its two halves differ by less than this factor."""
HALVES_MAX: Final = 5
POLL_S: Final = 0.25
KEPT: Final = 4
"""Ended sweeps, for a program that asks for its own after the next one has begun."""
STOPPED: Final = "it was stopped"


class Tuner(Protocol):
    """What a sweep needs of `cluster.emulator.supervisor.tuning.Tuning`."""

    @property
    def knobs(self) -> Knobs:
        """The values in force."""

    @property
    def revision(self) -> int:
        """Rises whenever a knob is turned."""

    def check(self, request: Tune) -> None:
        """Raise `CommandError` if a change would be refused."""

    def apply(self, request: Tune) -> Operation:
        """Make a change."""

    def without_limits(self, operation: Operation) -> Operation:
        """Run an operation while emulated disks and NICs have no limits."""


class Sweeper:
    """The sweeps of one cluster, one at a time. Main thread."""

    def __init__(self, operations: Operations, tuner: Tuner) -> None:
        self._operations = operations
        self._tuner = tuner
        self._sweeps: deque[Sweep] = deque(maxlen=KEPT)
        self._running: Operation | None = None
        self._shall_stop = False
        self._keeps_load_off = False
        self._final_revision: int | None = None
        """The revision of the knobs when the newest sweep ended."""
        self._troubles: set[str] = set()
        """The faults that stood when the sweep began."""
        self._added: set[int] = set()
        """The nodes that this sweep has added, and whose files it deletes when they have left."""

    @property
    def shown(self) -> Sweep | None:
        """The sweep for a frame. An ended sweep is shown only while its settings are those in force."""
        if self._running is not None or self._final_revision == self._tuner.revision:
            return self._sweeps[-1]
        return None

    def step(self) -> None:
        """Go on with the sweep. Called once per turn of the supervisor."""
        if self._running is not None and next(self._running, True):
            self._running = None
            self._final_revision = self._tuner.revision

    def close(self) -> None:
        """Give up the sweep, because the cluster goes down."""
        if self._running is not None:
            self._running.close()
            self._running = None
            self._final_revision = self._tuner.revision
            self._update(state="ended", problem="the cluster went down")

    def give_way(self, changes: Changes) -> None:
        """Prepare for a user's change. Switching the load off stops a sweep, and other changes are refused."""
        if self._running is not None and changes == {"load": False}:
            self._shall_stop = self._keeps_load_off = True
        elif changes:
            self._refuse_if_running()

    def find(self, number: int) -> Sweep | None:
        """Return one of the last `KEPT` sweeps."""
        return next((sweep for sweep in self._sweeps if sweep.number == number), None)

    def stop(self) -> Sweep | None:
        """Let a running sweep restore the settings and end. Return the newest sweep."""
        self._shall_stop = True
        return self._sweeps[-1] if self._sweeps else None

    def _refuse_if_running(self) -> None:
        if self._running is not None:
            raise OperationFailedError(
                "a sweep is running; wait for it, or stop it with: raftdeck tune --sweep stop"
            )

    def start(self, request: StartSweep) -> Sweep:
        """Begin a sweep, and return it. Raises `CommandError` if one of its values would be refused."""
        self._refuse_if_running()
        first = self._tuner.knobs
        kind = self._operations.spec.kind
        knob, values, rounds = read_plan(request.knob, request.values, request.rounds, kind)
        for value in values:
            changes = {"load": True, knob.name: value}
            self._tuner.check(Tune(changes, unsafe=request.unsafe, restart=request.restart))
        if why := knob.lacks_effect(first):
            raise UsageError(f"{knob.label}: {why}")
        number = self._sweeps[-1].number + 1 if self._sweeps else 1
        self._sweeps.append(
            Sweep(number=number, knob=knob.name, values=values, rounds=rounds, knobs=first)
        )
        self._shall_stop = False
        self._keeps_load_off = False
        self._added.clear()
        self._running = self._run(self._sweeps[-1])
        return self._sweeps[-1]

    def _update(self, **fields: Any) -> None:
        self._sweeps[-1] = replace(self._sweeps[-1], **fields)

    def _run(self, sweep: Sweep) -> Operation[None]:
        problems = []
        try:
            self._troubles = _troubles((yield from self._operations.fresh_frame()))
            for value in sweep.values * sweep.rounds:
                turn = yield from self._take_turn(sweep, value)
                self._update(turns=(*self._sweeps[-1].turns, turn))
        except CommandError as error:
            problems.append(str(error))
        self._update(state="restoring", problem="; ".join(problems))
        if why := (yield from self._restore(sweep)):
            problems.append(why)
        self._update(state="ended", problem="; ".join(problems))

    def _tune(self, changes: Changes) -> Operation[None]:
        """New members need the writes of all earlier turns, which would take minutes through a slow NIC."""
        knobs = self._tuner.knobs if "nodes" in changes else None
        if knobs and (knobs.disk or knobs.nic) and int(changes["nodes"]) > knobs.nodes:
            yield from self._apply({"load": False})
            yield from self._tuner.without_limits(self._apply({"nodes": changes["nodes"]}))
            changes = {"load": knobs.load and not self._keeps_load_off, **changes}
        yield from self._apply(changes)

    def _apply(self, changes: Changes) -> Operation[None]:
        """The user has confirmed every value, and the earlier ones were in force."""
        if not changes:
            return
        processes = self._operations.processes
        before = set(processes)
        request = Tune(changes, unsafe=True, restart=True, step=SWEEP_STEP)
        # Nodes that a very short timeout keeps busy with elections answer late.
        has_timers = any(KNOBS[name].part == "timers" for name in changes)
        deadline = time.monotonic() + TIMERS_TIMEOUT_S
        while True:
            try:
                yield from self._tuner.apply(request)
                break
            except UnavailableError:
                if not has_timers or self._shall_stop or time.monotonic() > deadline:
                    raise
            yield
        if "nodes" in changes:
            self._added |= processes.keys() - before
        # Otherwise each sweep of the nodes would leave a gigabyte that belongs to nobody.
        for node in self._added - processes.keys():
            self._added.remove(node)
            shutil.rmtree(self._operations.spec.node_dir(node), ignore_errors=True)
            yield

    def _changed(self, sweep: Sweep) -> dict[str, Value]:
        """Return the earlier values of the knobs that differ now. A `node add` meanwhile is not undone."""
        first = replace(sweep.knobs, load=False) if self._keeps_load_off else sweep.knobs
        if KNOBS[sweep.knob].part != "hardware":  # the text names the places of new members
            first = replace(first, regions=self._tuner.knobs.regions)
        changes = changes_to(first, self._tuner.knobs).items()
        return {
            name: value
            for name, value in changes
            if KNOBS[name].part != "members" or name == sweep.knob
        }

    def _take_timer_turn(self, sweep: Sweep, value: Value) -> Operation:
        """With a very short timeout no write may succeed. That is a result, so only the first turn waits for one."""
        if not self._sweeps[-1].turns:
            yield from self._tune({"load": True})
            yield from self._until_writing(self._tuner.knobs)
        timers = following(timers_of(sweep.knobs), {sweep.knob: value})
        # Stretching would replace the values that the sweep compares.
        yield from self._tune({**timers._asdict(), "stretch": False, sweep.knob: value})
        knobs = replace(self._tuner.knobs, load=True)
        frames = yield from self._watch(knobs, SETTLE_S + LOAD_WINDOW_S)
        gap_ms = yield from leaderless_ms(self._operations, lambda node: self._poll(knobs, node))
        yield from self._poll(knobs)
        turn = _turn_of(value, frames)
        return replace(turn, leaderless_ms=gap_ms, elections_per_min=elections_per_min(frames))

    def _take_turn(self, sweep: Sweep, value: Value) -> Operation:
        yield from self._poll(self._tuner.knobs)
        if KNOBS[sweep.knob].part == "timers":
            return (yield from self._take_timer_turn(sweep, value))
        if self._tuner.knobs.is_poisson:
            yield from self._drain()
        # A preset of the log also turns other knobs, which must not stay for the next value.
        # Hardware returns as a whole, because timers and round trips depend on the swept value.
        others = self._changed(sweep).items()
        staying = ("load",) if KNOBS[sweep.knob].part == "hardware" else ("load", sweep.knob)
        yield from self._tune(
            {
                name: earlier
                for name, earlier in others
                if name not in staying and not KNOBS[name].needs_restart
            }
        )
        yield from self._tune({"load": True, sweep.knob: value})
        knobs = replace(self._tuner.knobs, load=True)
        yield from self._until_writing(knobs)
        yield from self._watch(knobs, SETTLE_S)
        frame = yield from self._poll(knobs)
        if frame.load and (longer_s := (frame.load.p50_ms or 0) / 1000) > POLL_S:
            yield from self._watch(knobs, min(longer_s, SETTLE_S_MAX))
        if frame.emulation is not None:
            return (yield from self._measure_steadily(value, knobs))
        return _turn_of(value, (yield from self._watch(knobs, LOAD_WINDOW_S)))

    def _drain(self) -> Operation[None]:
        """Switch the load off, so that a turn does not inherit the queue of an overload."""
        yield from self._tune({"load": False})
        deadline = time.monotonic() + WRITES_TIMEOUT_S
        while time.monotonic() < deadline:
            load = (yield from self._poll(self._tuner.knobs)).load
            if not (load and (load.writers or load.is_finishing)):
                return
            yield from sleep(POLL_S / 2)

    def _measure_steadily(self, value: Value, knobs: Knobs) -> Operation:
        """Measure two halves of at least three latencies each, and go on while their rates differ."""
        last = (yield from self._watch(knobs, LOAD_WINDOW_S))[-1]
        assert last.load is not None, "the sweep has switched the load on"
        latency_s = (
            (last.load.p50_ms or 1000 * SETTLE_S_MAX) / 1000 if knobs.read_percent < 100 else 0
        )
        half_s = min(SETTLE_S_MAX, max(LOAD_WINDOW_S, 3 * latency_s))
        older = newer = yield from self._watch(knobs, half_s)
        is_steady = False
        for _ in range(HALVES_MAX - 1):
            older = newer
            newer = yield from self._watch(knobs, half_s)
            low, high = sorted(_averaged(half).writes_per_s for half in (older, newer))
            # Poisson arrivals vary by more than that by themselves.
            keeps_up = knobs.is_poisson and reaches_rate(newer[-1])
            is_steady = (keeps_up or high <= STEADY * low) and not any(
                part.returning for part in older[0].nodes
            )
            if is_steady:
                break
        frames = older + newer
        turn = _turn_of(value, [*frames[:-1], replace(frames[-1], load=_averaged(frames))])
        emulation = frames[-1].emulation
        allowed = emulation.allowed_bytes_per_s if emulation else None
        return replace(turn, allowed_mb_per_s=allowed and allowed / 1e6, is_steady=is_steady)

    def _until_writing(self, knobs: Knobs) -> Operation[None]:
        """Wait until new writes are acknowledged, or new reads are answered."""
        deadline = time.monotonic() + WRITES_TIMEOUT_S
        acked = None
        while True:
            frame = yield from self._poll(knobs)
            if (load := frame.load) and not (load.is_auditing or load.is_finishing):
                if acked is not None and load.acked + load.reads > acked:
                    return
                acked = load.acked + load.reads
            if time.monotonic() > deadline:
                why = load.problem if load and load.problem else "see: raftdeck status"
                raise UnavailableError(f"no write succeeded for {WRITES_TIMEOUT_S:.0f} s; {why}")
            yield from sleep(POLL_S / 2)

    def _watch(self, knobs: Knobs, seconds: float) -> Operation[list[ClusterFrame]]:
        """Return the frames of some time."""
        end = time.monotonic() + seconds
        frames = []
        while (left_s := end - time.monotonic()) > 0:
            yield from sleep(min(POLL_S, left_s))
            frames.append((yield from self._poll(knobs)))
        return frames

    def _poll(self, knobs: Knobs, frozen: int | None = None) -> Operation[ClusterFrame]:
        """Return a frame. Raises `CommandError` if something else than the sweep has changed the cluster."""
        frame = yield from self._operations.fresh_frame()
        if self._shall_stop:
            raise OperationFailedError(STOPPED)
        if knobs.load and not self._tuner.knobs.load and frame.load and frame.load.problem:
            raise OperationFailedError(f"the load has stopped: {frame.load.problem}")
        if change := describe_change(knobs, self._tuner.knobs):
            raise OperationFailedError(f"the cluster was changed meanwhile ({change})")
        own = {f"{frame.names(frozen)} {ProcessState.FROZEN.value}"} if frozen else set()
        if changed := _troubles(frame) ^ (self._troubles | own):
            raise OperationFailedError(f"a fault began or ended ({min(changed)})")
        return frame

    def _restore(self, sweep: Sweep) -> Operation:
        """Turn the knobs back. Return why some have not returned; empty if all have."""
        deadline = time.monotonic() + RESTORE_TIMEOUT_S
        late = ""
        while changes := self._changed(sweep):
            # The quick ones go first, so that a sick node cannot leave the cluster without syncs.
            part = quick = {
                name: value for name, value in changes.items() if not KNOBS[name].takes_long
            }
            try:
                for part in quick, {name: changes[name] for name in changes.keys() - quick.keys()}:
                    yield from self._tune(part)
            except CommandError as error:
                if self._changed(sweep).keys().isdisjoint(part):  # accepted, but not in force
                    late = f"settings are still returning ({error})"
                if time.monotonic() > deadline and (left := self._changed(sweep)):
                    options = (
                        f"{KNOBS[name].flag} {KNOBS[name].show(left[name]).replace(' ', '')}"
                        for name in left
                    )
                    return f"settings have not returned ({error}); later, run: raftdeck tune {' '.join(options)}"
                yield from sleep(1)
            else:
                break
        return late


def _troubles(frame: ClusterFrame) -> set[str]:
    """Name the faults that stand, and the voters that do not run."""
    halted = (
        f"{frame.names(part.node)} {part.process.state.value}"
        for part in frame.nodes
        if part.node in frame.voters() and part.process.state is not ProcessState.RUNNING
    )
    return {*halted, *(fault.text for fault in frame.faults)}


def _averaged(frames: list[ClusterFrame]) -> LoadFigures:
    """Average overlapping windows. Then a burst of answers at the edge of one hardly counts."""
    loads = [frame.load for frame in frames if frame.load]
    means: dict[str, Any] = {}
    for name in ("writes_per_s", "bytes_per_s", "reads_per_s", "stale_per_s", "p50_ms", "p99_ms"):
        if known := [x for load in loads if (x := getattr(load, name)) is not None]:
            means[name] = round(fmean(known), 2)
    return replace(loads[-1], **means)


def _turn_of(value: Value, frames: list[ClusterFrame]) -> SweepTurn:
    load = frames[-1].load
    assert load is not None
    batches = [batch for batch in map(entries_per_fsync, frames) if batch is not None]
    amplified = amplification(map(figures_of, frames))
    reads = reading_load(frames[-1])
    prepared = sum(figures_of(frame).prepared_bytes_per_s for frame in frames) / len(frames)
    return SweepTurn(
        value=value,
        writes_per_s=load.writes_per_s,
        p50_ms=load.p50_ms,
        p99_ms=load.p99_ms,
        entries_per_fsync=sorted(batches)[len(batches) // 2] if batches else None,
        user_mb_per_s=load.bytes_per_s and load.bytes_per_s / 1e6,
        amplification=amplified and round(amplified, 2),
        engine_mb=figures_of(frames[-1]).engine_mb,
        machine=mean_load(frame.machine for frame in frames),
        reads_per_s=reads.reads_per_s if reads else None,
        read_p50_ms=reads.read_p50_ms if reads else None,
        stale_per_s=reads.stale_per_s if reads else None,
        prepared_mb_per_s=round(prepared / 1e6, 2),
        is_overloaded=all(frame.load and frame.load.is_overloaded for frame in frames[-2:]),
    )
