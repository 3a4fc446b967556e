"""Runs a sweep: turns one knob through some values, measures the cluster's own load at each, and turns it back.

A *knob* is a setting that can change while the cluster runs; its `part` is its category. A *turn* is one measurement
at one value. A *frame* is the status of the cluster; its metrics of the load cover the last *window* (`LOAD_WINDOW_S`).

Theory of operation. The values alternate (3 5 7 3 5 7 …), so a machine that slows down affects them all. In a turn
the load settles, and then runs for exactly one window. The turn of a timer also freezes the leader
(`cluster.emulator.supervisor.failover`). On emulated hardware, answers come in bursts, so a turn averages several
windows until its rate is steady.

The sweep lives in the supervisor. So the settings are restored even if the program that asked for it dies, and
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
        """Whether the user has switched the load off during the sweep, so that restoring must not switch it on."""
        self._final_revision: int | None = None
        """The revision of the knobs when the newest sweep ended."""
        self._troubles: set[str] = set()
        """The active faults and the halted voters when the sweep began."""
        self._added: set[int] = set()
        """The nodes that this sweep has added, and whose files it deletes when they have left."""

    @property
    def shown(self) -> Sweep | None:
        """The sweep for a frame. An ended sweep is shown only while its settings are those in force."""
        if self._running is not None or self._final_revision == self._tuner.revision:
            return self._sweeps[-1]
        return None

    def step(self) -> None:
        """Advance the running sweep, if any. Called in each iteration of the supervisor's loop."""
        if self._running is not None and next(self._running, True):  # True: it has ended
            self._running = None
            self._final_revision = self._tuner.revision

    def close(self) -> None:
        """Give up the sweep, because the cluster goes down."""
        if self._running is not None:
            self._running.close()
            self._running = None
            self._final_revision = self._tuner.revision
            self._update(state="ended", problem="the cluster went down")

    def before_user_change(self, changes: Changes) -> None:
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
        """Take all turns, then restore the knobs, also after an error. The sweep's `problem` gets the errors."""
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
        """Change knobs. If that adds nodes on an emulated disk or NIC, add them first, without load or hardware limits.

        New members need the writes of all earlier turns, which would take minutes through a slow NIC.
        """
        knobs = self._tuner.knobs if "nodes" in changes else None
        if knobs and (knobs.disk or knobs.nic) and int(changes["nodes"]) > knobs.nodes:
            yield from self._apply({"load": False})
            yield from self._tuner.without_limits(self._apply({"nodes": changes["nodes"]}))
            changes = {"load": knobs.load and not self._keeps_load_off, **changes}
        yield from self._apply(changes)

    def _apply(self, changes: Changes) -> Operation[None]:
        """Change knobs, and delete the files of nodes that this sweep has added and has now removed.

        Unsafe values and restarts count as confirmed: `start` has checked the sweep's values, and all others were in
        force before.
        """
        if not changes:
            return
        processes = self._operations.processes
        before = set(processes)
        request = Tune(changes, unsafe=True, restart=True, step=SWEEP_STEP)
        # Nodes that a very short timeout keeps busy with elections answer late, so a change of timers is retried.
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
        """Return the changes that would restore the knobs to their values from before the sweep.

        The number of nodes is restored only if it is the swept knob, so that a `node add` by the user stays.
        """
        first = replace(sweep.knobs, load=False) if self._keeps_load_off else sweep.knobs
        # Keep the current `regions`, because that text also places the members that have joined.
        if KNOBS[sweep.knob].part != "hardware":
            first = replace(first, regions=self._tuner.knobs.regions)
        changes = changes_to(first, self._tuner.knobs).items()
        return {
            name: value
            for name, value in changes
            if KNOBS[name].part != "members" or name == sweep.knob
        }

    def _take_timer_turn(self, sweep: Sweep, value: Value) -> Operation:
        """Measure one value of a Raft timer: the load, the elections, and the time to replace a frozen leader.

        With a very short timeout, every write may fail. That is a valid result, so only the first turn waits for a
        write.
        """
        if not self._sweeps[-1].turns:
            yield from self._tune({"load": True})
            yield from self._until_writing(self._tuner.knobs)
        # Fit the other timers to this value, starting from those before the sweep.
        timers = following(timers_of(sweep.knobs), {sweep.knob: value})
        # With `stretch`, busy nodes would lengthen the timeouts that the sweep compares.
        yield from self._tune({**timers._asdict(), "stretch": False, sweep.knob: value})
        knobs = replace(self._tuner.knobs, load=True)
        frames = yield from self._watch(knobs, SETTLE_S + LOAD_WINDOW_S)
        gap_ms = yield from leaderless_ms(self._operations, lambda node: self._poll(knobs, node))
        yield from self._poll(knobs)  # raises if something has disturbed the measurement
        turn = _turn_of(value, frames)
        return replace(turn, leaderless_ms=gap_ms, elections_per_min=elections_per_min(frames))

    def _take_turn(self, sweep: Sweep, value: Value) -> Operation:
        """Set the swept knob to `value`, let the load settle, and return the measurement as a `SweepTurn`."""
        yield from self._poll(self._tuner.knobs)  # raises if the sweep must end
        if KNOBS[sweep.knob].part == "timers":
            return (yield from self._take_timer_turn(sweep, value))
        if self._tuner.knobs.is_poisson:
            yield from self._drain()
        # First undo the side effects of the last value: a preset of the log, for example, also turns other knobs.
        # A hardware knob is itself restored too, because timers and round trips depend on its value.
        earlier_values = self._changed(sweep).items()
        not_restored = ("load",) if KNOBS[sweep.knob].part == "hardware" else ("load", sweep.knob)
        yield from self._tune(
            {
                name: earlier
                for name, earlier in earlier_values
                if name not in not_restored and not KNOBS[name].needs_restart
            }
        )
        yield from self._tune({"load": True, sweep.knob: value})
        knobs = replace(self._tuner.knobs, load=True)
        yield from self._until_writing(knobs)
        yield from self._watch(knobs, SETTLE_S)
        frame = yield from self._poll(knobs)
        # Wait for one more write latency, so that writes from before the change are not counted.
        if frame.load and (latency_s := (frame.load.p50_ms or 0) / 1000) > POLL_S:
            yield from self._watch(knobs, min(latency_s, SETTLE_S_MAX))
        if frame.emulation is not None:
            return (yield from self._measure_steadily(value, knobs))
        return _turn_of(value, (yield from self._watch(knobs, LOAD_WINDOW_S)))

    def _drain(self) -> Operation[None]:
        """Switch the load off and wait for its pending requests, so that a turn does not inherit a backlog."""
        yield from self._tune({"load": False})
        deadline = time.monotonic() + WRITES_TIMEOUT_S
        while time.monotonic() < deadline:
            load = (yield from self._poll(self._tuner.knobs)).load
            if not (load and (load.writers or load.is_finishing)):
                return
            yield from sleep(POLL_S / 2)

    def _measure_steadily(self, value: Value, knobs: Knobs) -> Operation:
        """Measure a turn on emulated hardware, where answers come in bursts.

        Measure one period (a *half*) after another, until the last two have nearly the same write rate or `HALVES_MAX`
        are done. Return the average of those two.
        """
        last = (yield from self._watch(knobs, LOAD_WINDOW_S))[-1]
        assert last.load is not None, "the sweep has switched the load on"
        # A half should cover three write latencies. If writes are sent but none has finished, assume the longest.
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
            # Poisson arrivals vary by more than `STEADY` by themselves, so there it is enough to reach the set rate.
            keeps_up = knobs.is_poisson and reaches_rate(newer[-1])
            # The rate is not steady if a node was still catching up when the older half began.
            is_steady = (keeps_up or high <= STEADY * low) and not any(
                part.returning for part in older[0].nodes
            )
            if is_steady:
                break
        frames = older + newer
        # `_turn_of` reads the metrics of the load from the last frame, so put the average there.
        turn = _turn_of(value, [*frames[:-1], replace(frames[-1], load=_averaged(frames))])
        emulation = frames[-1].emulation
        allowed = emulation.allowed_bytes_per_s if emulation else None
        return replace(turn, allowed_mb_per_s=allowed and allowed / 1e6, is_steady=is_steady)

    def _until_writing(self, knobs: Knobs) -> Operation[None]:
        """Wait until new writes are acknowledged, or new reads are answered."""
        deadline = time.monotonic() + WRITES_TIMEOUT_S
        answered_before = None
        while True:
            frame = yield from self._poll(knobs)
            # Skip frames in which the load still checks its keys, or finishes requests of the earlier settings.
            if (load := frame.load) and not (load.is_auditing or load.is_finishing):
                if answered_before is not None and load.acked + load.reads > answered_before:
                    return
                answered_before = load.acked + load.reads
            if time.monotonic() > deadline:
                why = load.problem if load and load.problem else "see: raftdeck status"
                raise UnavailableError(f"no write succeeded for {WRITES_TIMEOUT_S:.0f} s; {why}")
            yield from sleep(POLL_S / 2)

    def _watch(self, knobs: Knobs, seconds: float) -> Operation[list[ClusterFrame]]:
        """Poll the cluster for `seconds`, and return the frames. Raises `CommandError` as `_poll` does."""
        end = time.monotonic() + seconds
        frames = []
        while (left_s := end - time.monotonic()) > 0:
            yield from sleep(min(POLL_S, left_s))
            frames.append((yield from self._poll(knobs)))
        return frames

    def _poll(self, knobs: Knobs, frozen: int | None = None) -> Operation[ClusterFrame]:
        """Return a fresh frame. Raises `CommandError` if the sweep was stopped, or something else changed the cluster.

        `knobs` are the values that the sweep expects, and `frozen` is a node that the sweep itself has frozen.
        """
        frame = yield from self._operations.fresh_frame()
        if self._shall_stop:
            raise OperationFailedError(STOPPED)
        if knobs.load and not self._tuner.knobs.load and frame.load and frame.load.problem:
            raise OperationFailedError(f"the load has stopped: {frame.load.problem}")
        if change := describe_change(knobs, self._tuner.knobs):
            raise OperationFailedError(f"the cluster was changed meanwhile ({change})")
        own_freeze = {f"{frame.names(frozen)} {ProcessState.FROZEN.value}"} if frozen else set()
        if changed := _troubles(frame) ^ (self._troubles | own_freeze):
            raise OperationFailedError(f"a fault began or ended ({min(changed)})")
        return frame

    def _restore(self, sweep: Sweep) -> Operation:
        """Restore the knobs, with retries for `RESTORE_TIMEOUT_S`. Return what went wrong; "" if nothing did."""
        deadline = time.monotonic() + RESTORE_TIMEOUT_S
        pending_problem = ""
        while changes := self._changed(sweep):
            # Slow changes need healthy nodes. The quick ones go first, so that an unhealthy node cannot keep syncs off.
            batch = quick = {
                name: value for name, value in changes.items() if not KNOBS[name].takes_long
            }
            try:
                for batch in quick, {name: changes[name] for name in changes.keys() - quick.keys()}:
                    yield from self._tune(batch)
            except CommandError as error:
                if self._changed(sweep).keys().isdisjoint(batch):  # accepted, but not in force
                    pending_problem = f"settings are still returning ({error})"
                if time.monotonic() > deadline and (unrestored := self._changed(sweep)):
                    options = (
                        f"{KNOBS[name].flag} {KNOBS[name].show(unrestored[name]).replace(' ', '')}"
                        for name in unrestored
                    )
                    return f"settings have not returned ({error}); later, run: raftdeck tune {' '.join(options)}"
                yield from sleep(1)
            else:
                break
        return pending_problem


def _troubles(frame: ClusterFrame) -> set[str]:
    """Name the active faults, and the voters that do not run."""
    halted = (
        f"{frame.names(part.node)} {part.process.state.value}"
        for part in frame.nodes
        if part.node in frame.voters() and part.process.state is not ProcessState.RUNNING
    )
    return {*halted, *(fault.text for fault in frame.faults)}


def _averaged(frames: list[ClusterFrame]) -> LoadFigures:
    """Return the load's metrics of the last frame, with the rates and latencies averaged over all frames.

    The frames' windows overlap, so a burst of answers at the edge of one hardly counts.
    """
    loads = [frame.load for frame in frames if frame.load]
    means: dict[str, Any] = {}
    for name in ("writes_per_s", "bytes_per_s", "reads_per_s", "stale_per_s", "p50_ms", "p99_ms"):
        if known := [x for load in loads if (x := getattr(load, name)) is not None]:
            means[name] = round(fmean(known), 2)
    return replace(loads[-1], **means)


def _turn_of(value: Value, frames: list[ClusterFrame]) -> SweepTurn:
    """Sum up the frames of one turn. The load's rates and latencies come from the last frame."""
    load = frames[-1].load
    assert load is not None
    batch_sizes = [batch for batch in map(entries_per_fsync, frames) if batch is not None]
    amplified = amplification(map(figures_of, frames))
    reads = reading_load(frames[-1])
    prepared_bytes_per_s = sum(figures_of(frame).prepared_bytes_per_s for frame in frames) / len(
        frames
    )
    return SweepTurn(
        value=value,
        writes_per_s=load.writes_per_s,
        p50_ms=load.p50_ms,
        p99_ms=load.p99_ms,
        # The median.
        entries_per_fsync=sorted(batch_sizes)[len(batch_sizes) // 2] if batch_sizes else None,
        user_mb_per_s=load.bytes_per_s and load.bytes_per_s / 1e6,
        amplification=amplified and round(amplified, 2),
        engine_mb=figures_of(frames[-1]).engine_mb,
        machine=mean_load(frame.machine for frame in frames),
        reads_per_s=reads.reads_per_s if reads else None,
        read_p50_ms=reads.read_p50_ms if reads else None,
        stale_per_s=reads.stale_per_s if reads else None,
        prepared_mb_per_s=round(prepared_bytes_per_s / 1e6, 2),
        is_overloaded=all(frame.load and frame.load.is_overloaded for frame in frames[-2:]),
    )
