"""The disk faults that a node can simulate. A new fault needs a line in `FIELDS` and a rule in `wal/faults`.

A fault arrives as a map: the arguments of the admin verb `fault` (and of `act` on the supervisor's
control socket). `kind` names the fault, and `FIELDS` lists its options. The supervisor and the node
both check the map with `decode_fault`, which refuses anything unknown.

    slow stall fail full short lie at  stay active for some time (`wal.faults.faults`)
    heal show                        end these faults; show how often they took effect
    flip                             flips one bit of a segment on the disk
    powercut torn                    end the process (`wal.faults.power_loss`)

Everything here runs on the main thread. The faults themselves take effect on the threads of the log.
"""

import contextlib
import os
import reprlib
import signal
import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, get_args

import msgspec

from node.config import NodeConfig
from node.console import say
from node.faults import crash_points
from node.faults.fields import (
    DELAY_MS,
    FIELDS,
    FOR_MS,
    FROM_START,
    NEEDS_POWER_LOSS,
    NUMBERS,
    WORDS,
)
from wal import Log
from wal.errors import position_text
from wal.faults.draws import Stream
from wal.faults.faults import DiskFault, FaultBoard, FaultReport
from wal.faults.filesystem import FaultFilesystem, flip_bit
from wal.faults.power_loss import Moment, WriteBackFilesystem
from wal.filesystem import TunableFilesystem
from wal.segment import segment_name

POWER_CUT_DELAY_S_MAX: Final = 0.5
"""How long a power cut waits for a write or sync to interrupt. A node under load starts one every few
ms.
"""
POWER_CUT: Final = "power cut: "
"""Precedes what a node says about its power cut, in the last line of its output."""
RELEASE_SIGNAL: Final = signal.SIGURG
"""Lets a stalled disk operation go on, so that a main thread which waits in it can read a request to heal.
Processes without a handler ignore this signal."""


class FaultError(ValueError):
    """A fault that is invalid, or that this node cannot simulate. The text says why."""


@dataclass(frozen=True, slots=True)
class FaultRequest:
    """One decoded request. `values` contains only the options that were given."""

    kind: str
    values: Mapping[str, int | str]

    def number(self, name: str, default: int) -> int:
        """Return a number that was given, or the default."""
        return int(self.values.get(name, default))

    def standing(self) -> DiskFault:
        """Return the fault that this request activates, with defaults for the options that were not given.

        `fail`, `short` and `at` take effect only once by default, unless the request gives a duration or odds.
        """
        kind: Any = self.kind
        once = kind in ("fail", "short", "at") and not self.values.keys() & {"for_ms", "odds"}
        words: dict[str, Any] = {n: self.values[n] for n in WORDS if n in self.values}
        # For `times`, 0 means no limit.
        return DiskFault(
            kind,
            self.number("for_ms", FOR_MS),
            times=self.number("times", int(once)),
            delay_ms=self.number("delay_ms", DELAY_MS),
            quota=self.number("quota", 0),
            odds=self.number("odds", 100),
            seed=self.number("seed", 0),
            number=self.number("number", 0),
            files=str(self.values.get("files", "")),
            **words,
        )


def decode_fault(args: Mapping[str, Any]) -> FaultRequest:
    """Decode and check a request. Raises `FaultError`."""
    kind = args.get("kind")
    if not isinstance(kind, str) or kind not in FIELDS:
        raise FaultError(
            f"there is no disk fault {reprlib.repr(kind)}; choose from: {', '.join(FIELDS)}"
        )
    allowed = FIELDS[kind]
    values: dict[str, int | str] = {}
    for name, value in args.items():
        if name == "kind":
            continue
        if name not in allowed:
            known = ", ".join(allowed) or "nothing"
            raise FaultError(f"disk {kind} has no option {reprlib.repr(name)}; it has: {known}")
        values[name] = _checked(name, value)
    if kind == "at" and not {"point", "effect"} <= values.keys():
        raise FaultError("disk at needs a point and an action: kill, error or stall")
    return FaultRequest(kind, values)


def _checked(name: str, value: object) -> int | str:
    """Return the value of the option `name` if it is valid: a file pattern, a known word, or an integer in range."""
    if name == "files":
        if not isinstance(value, str):
            raise FaultError(f"files: expected a pattern, got {reprlib.repr(value)}")
        return value
    if name in WORDS:
        if not isinstance(value, str) or value not in WORDS[name]:
            raise FaultError(
                f"{name}: {reprlib.repr(value)} is not valid; choose from: {', '.join(WORDS[name])}"
            )
        return value
    low, high = NUMBERS[name]
    if type(value) is not int or not low <= value <= high:
        raise FaultError(
            f"{name}: expected an integer from {low} to {high}, got {reprlib.repr(value)}"
        )
    return value


class DiskState(msgspec.Struct, frozen=True):
    """What a node's status says about its disk faults."""

    standing: int = 0
    hits: int = 0
    hit_ns: int = -1
    """When a fault last took effect (monotonic); -1: never."""
    unsynced: int = 0
    """Bytes that a power cut would lose; 0 without power-loss mode."""
    sync_delay_us: int = 0


class DiskFaults:
    """The disk of one node, with its faults. Everything durable uses `filesystem`."""

    def __init__(self, config: NodeConfig, disk: TunableFilesystem) -> None:
        """Wrap `disk` in a filesystem that injects faults. If a fault was ordered before this start, activate it.

        In power-loss mode, unsynced data stays in a cache in memory, so that a simulated power cut can lose it.
        """
        self._config = config
        self._disk = disk
        self.cut_power: Callable[[Moment], None] | None = None
        """While a power cut waits for its moment: ends the process if this is the one. Any thread."""
        self._cache = WriteBackFilesystem(disk) if config.power_loss else None
        self._board = FaultBoard(time.monotonic_ns, _end, lambda text: say(f"disk fault: {text}"))
        """The active faults. It gets a clock, a function that kills the process, and one that prints a line."""
        self._board.delay_syncs(config.sync_delay_us)
        self._board.emulate(config.hardware.disk(config.node))
        self.emulated = self._board.emulated
        self.filesystem = FaultFilesystem(self._cache or disk, self._board)
        # A test that searches for crash points names a file, in which the node lists its disk operations.
        if path := config.entry_options.get(crash_points.OPTION):
            self._board.observe(crash_points.PointLog(str(path), config.node).see)
        # The supervisor leaves this file if a fault must be active from the node's first disk operation on.
        with contextlib.suppress(FileNotFoundError):
            waiting = config.run_dir / FROM_START.format(config.node)
            self._set(decode_fault(msgspec.json.decode(waiting.read_bytes())).standing())

    def state(self) -> DiskState:
        """Return the state for the node's status."""
        return DiskState(
            self._board.standing,
            self._board.hits,
            self._board.hit_ns,
            0 if self._cache is None else self._cache.unsynced_bytes,
            self._board.sync_delay_us,
        )

    def write_back(self) -> None:
        """Store what a lying disk has only cached. A clean stop calls this, because it cuts no power."""
        if self._cache is not None and self._board.has_lied:
            self._cache.write_back()

    def hits(self) -> dict[int, int]:
        """Return how often each recent fault took effect, by its number."""
        return {report.fault.number: report.bites for report in self._board.reports()}

    def name_hits(self) -> None:
        """Print each numbered fault that has taken effect.

        The first effect was printed when it happened, but the output of a failing program may have buried that line.
        """
        for report in self._board.reports():
            if report.bites and report.fault.number:
                say(f"disk fault: {_report_line(report)} (fault {report.fault.number})")

    def apply(self, args: Mapping[str, Any], log: Log | None) -> dict[str, Any]:
        """Execute a request. Return lines for people, and the state of every fault.

        Raises FaultError. A power cut returns first and ends the process soon after.
        """
        request = decode_fault(args)
        if request.kind in NEEDS_POWER_LOSS and self._cache is None:
            raise FaultError(
                f"disk {request.kind} needs power-loss mode, in which a node keeps in memory what"
                " it has not synced; start the cluster with: raftdeck up --power-loss"
            )
        match request.kind:
            case "heal":
                healed = self._board.heal(request.number("number", 0))
                lines = [_report_line(report) for report in healed] or ["nothing to heal"]
            case "show":
                lines = [_report_line(report) for report in self._board.reports()] or ["no faults"]
            case "flip":
                lines = [self._flip(request, log)]
            case "torn" | "powercut":
                lines = [self._cut(request, log)]
            case _:
                lines = [self._set(request.standing())]
        return {"lines": lines, "faults": [_encoded(report) for report in self._board.reports()]}

    def _set(self, fault: DiskFault) -> str:
        """Activate a fault, print it, and return its description. Raises FaultError."""
        try:
            self._board.set(fault)
        except ValueError as error:
            raise FaultError(str(error)) from None
        say(f"disk fault: {fault.kind}: {fault}")
        return str(fault)

    def _cut(self, request: FaultRequest, log: Log | None) -> str:
        """Schedule a simulated power cut, which kills this process and loses its unsynced data. Return a description.

        The cut happens during the next write or the next sync, as the seed decides. If no such operation comes, it
        happens after `POWER_CUT_DELAY_S_MAX`.

        A log with syncs off is always cut during a write. If the cut waited for a sync, this node would outlive the
        other nodes that lose power with it. It could then vote in a new election, and that vote would sync the writes
        that it should have lost.
        """
        cache = self._cache
        assert cache is not None, "checked"
        # A `Stream` yields reproducible random numbers. Nodes that get the same request each derive their own seed.
        seed = Stream(request.number("seed", 0), "node", self._config.node).bits()
        is_buffered = log is not None and log.policy.commit == "buffered"
        moments: tuple[Moment, ...] = ("mid-write",) if is_buffered else get_args(Moment)
        wanted = Stream(seed, "moment").pick(moments)

        def cut_power(moment: Moment | None) -> None:
            """Kill the process if `moment` is the chosen one, or None, which means that the timer has expired."""
            if moment not in (wanted, None):
                return
            with cache.power_off():
                lost = cache.unsynced
                # In a torn cut, a random part of the unsynced data still reaches the disk.
                torn = request.kind == "torn" or moment == "mid-sync"
                kept = cache.tear(seed) if torn else "none of it reached the disk"
                when = f"in {moment}" if moment else "cut while idle"
                if log is None and not lost.writes:  # a host without the service `wal`
                    _end(f"{POWER_CUT}{when}")
                _end(
                    f"{POWER_CUT}{when}: {lost.size:,} unsynced bytes and {lost.names} changes of"
                    f" names were in memory; {kept}"
                )

        # The cache calls `cut_power` during each write and sync. The timer calls it if the disk stays idle.
        cache.on_moment = self.cut_power = cut_power
        idle = threading.Timer(POWER_CUT_DELAY_S_MAX, cut_power, [None])
        idle.daemon = True
        idle.start()
        return f"the power fails {wanted}, or at the latest in {POWER_CUT_DELAY_S_MAX:g} s"

    def _flip(self, request: FaultRequest, log: Log | None) -> str:
        """Flip one bit in a segment file of the log, and return a description. Raises FaultError.

        The request may give the segment, the offset and the bit. By default, the seed picks a bit in the durable part
        of the newest durable segment.
        """
        if log is None:
            raise FaultError("disk flip: the program has not used the service wal yet")
        stats, seed = log.stats(), request.number("seed", 0)
        # A position in the log has the segment number in its upper 32 bits, and the byte offset in the lower 32.
        segment = request.number("segment", stats.durable >> 32)
        # In the newest durable segment, choose among the durable bytes. In any other, among all bytes.
        end = stats.durable & 0xFFFF_FFFF if segment == stats.durable >> 32 else log.segment_bytes
        if not segment or not end:
            raise FaultError("disk flip: the log has no durable data yet")
        offset = request.number("offset", Stream(seed, "offset").below(end))
        bit = request.number("bit", Stream(seed, "bit").below(8))
        path = str(self._config.wal_dir / segment_name(segment))
        try:
            if Path(path).stat().st_nlink > 1:
                raise ValueError(
                    "the file has another hard link, which would be damaged too;"
                    " remove that link, or use: raftdeck file flip"
                )
            flip = flip_bit(self._disk, path, offset, bit)
        except (OSError, ValueError) as error:
            raise FaultError(f"disk flip: {path}, byte {offset}: {error}") from None
        text = (
            f"bit {bit} of {position_text(segment << 32 | offset)} flipped:"
            f" {flip.before:02x} is now {flip.after:02x}"
        )
        say(f"disk fault: flip: {text}")
        return text


def _end(text: str) -> None:
    """Write a last line and kill this process."""
    say(f"disk fault: {text}")
    os.kill(os.getpid(), signal.SIGKILL)
    signal.pause()  # another thread may receive the signal first


def _report_line(report: FaultReport) -> str:
    """Describe a fault in one line: how often it took effect, and how long it still lasts."""
    times = "1 time" if report.bites == 1 else f"{report.bites:,} times"
    outcome = (
        f"took effect {times}, last at the {report.where}" if report.bites else "had no effect"
    )
    stands = f"{report.left_ms / 1000:.1f} s left" if report.left_ms else "over"
    return f"{report.fault.kind}: {report.fault}: {outcome} ({stands})"


def _encoded(report: FaultReport) -> dict[str, Any]:
    return {
        "kind": report.fault.kind,
        "text": str(report.fault),
        "bites": report.bites,
        "bit_ago_ms": report.bit_ago_ms,
        "left_ms": report.left_ms,
        "where": report.where,
    }
