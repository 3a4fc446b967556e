"""Experiments with the knobs of a running cluster: the settings that `raftdeck tune` changes.

An experiment yields the lines that a lesson shows. The `Lab` runs the lesson's cluster and commands. The load is the
cluster's built-in load generator. A frame is the cluster's status at one moment. A `Reading` has a value for each
metric in `ALL_FIGURES`: first those of writes, beginning with writes/s, then those of reads, at the indexes `OF_READS`.
"""

from collections.abc import Iterator
from typing import Final

from cluster.common.exits import UsageError
from cluster.emulator.status.catch_up import CAUGHT_UP
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.hardware import HOSTS_FIGURES
from cluster.emulator.status.reads import reading_load
from dashboard.course.lab import Lab
from dashboard.presenter.history import History
from dashboard.presenter.pages.lab.effects import (
    ALL_FIGURES,
    OF_READS,
    SETTLE_MS,
    SPACE,
    SPAN_MS,
    Reading,
    reading,
)
from dashboard.presenter.view import Measured

STALE_WAIT_MS: Final = 25_000
STRETCHED_MS_MAX: Final = 2_000
"""A busy node stretches its timeouts up to this."""


def tune(lab: Lab, knobs: str) -> Iterator[str]:
    """Run `raftdeck tune` with these options, and show the figures before and after it."""
    yield f"$ raftdeck tune {knobs}"
    before = _measure(lab, 0) if _has_load(lab.cluster.frame()) else None
    from_ms = lab.cluster.frame().unix_ms
    lab.must(f"tune {knobs}")
    after = _measure(lab, SETTLE_MS)
    frame = lab.cluster.frame()
    # The dashboard's laboratory page shows the same measurement.
    lab.measured.append(Measured(from_ms, frame.unix_ms, before, after))
    changes = list(_changes(frame, knobs, before, after))
    yield from (" · ".join(changes[:3]), " · ".join(changes[3:]))  # in two lines
    if reading_load(frame) and (load := _with_enough_reads(lab, frame.unix_ms).load):
        yield f"stale answers: {load.stale:,} of {load.reads:,}"
    if frame.emulation and (least_ms := frame.emulation.least_write_ms):
        yield f"on this hardware, a write needs at least {least_ms:.4g} ms"
    yield from disturbance(frame)


def _changes(
    frame: ClusterFrame, knobs: str, before: Reading | None, after: Reading
) -> Iterator[str]:
    """Yield "name before → after" for each metric that matters for this load and these knobs."""
    # If the load reads, show the read metrics, writes/s (0) and write latency (1). Otherwise show the write metrics.
    indexes = (*OF_READS, 0, 1) if reading_load(frame) else range(OF_READS[0])
    writes_records = frame.knobs and frame.knobs.writes_records
    for index in indexes:
        metric = ALL_FIGURES[index]
        # Of the latencies, show only the median. A load of log records has no value for entries per fsync.
        if metric.short == "p99" or (metric.short == "per fsync" and writes_records):
            continue
        # The engine's disk space is of interest only when the engine changes.
        if metric is SPACE and "--engine" not in knobs:
            continue
        old_value = f"{metric.show(before[index])} → " if before else ""
        yield f"{metric.short} {old_value}{metric.show(after[index])}"


def _with_enough_reads(lab: Lab, start_ms: int) -> ClusterFrame:
    """Return a current frame. In the read mode "stale", first wait for a stale answer, but at most `STALE_WAIT_MS`.

    On a slow machine, the measurement alone may have too few reads to include a stale answer.
    """

    def is_enough(frame: ClusterFrame) -> bool:
        if not (frame.load and frame.knobs and frame.knobs.read_mode == "stale"):
            return True
        return frame.load.stale > 0 or frame.unix_ms > start_ms + STALE_WAIT_MS

    return lab.wait_for(is_enough)


def disturbance(frame: ClusterFrame) -> Iterator[str]:
    """Yield a warning if this machine is too busy for reliable measurements."""
    if frame.emulation and frame.emulation.host_problem:
        yield HOSTS_FIGURES  # this computer cannot keep up with the emulated hardware
    elif frame.machine and frame.machine.is_disturbed:
        yield "other programs keep this machine busy, so these results may mislead"


def power_cut(lab: Lab) -> Iterator[str]:
    """Cut the power of all nodes under load, and show how many acknowledged writes are lost."""
    if not _has_load(lab.cluster.frame()):
        raise UsageError("power_cut needs a load; begin with: tune --load on")
    before = lab.wait_for(_is_steady).load
    assert before is not None
    line = "disk powercut all --for 1s"
    yield f"$ raftdeck {line}"
    lab.must(line)
    # Wait for the next audit, in which the load reads its keys back to count the lost writes.
    lab.wait_for(lambda frame: frame.load is not None and frame.load.audits > before.audits)
    after = lab.wait_for(_is_steady).load
    assert after is not None
    yield f"lost: {after.lost - before.lost:,} acknowledged writes"


def absence(lab: Lab, writes: int) -> Iterator[str]:
    """Kill a follower, start it again when it has missed so many writes of the load, and show how it catches up."""
    frame = lab.wait_for(lambda latest: latest.leader() is not None)
    if not (followers := {*frame.voters()} - {frame.leader()}):
        raise UsageError("absence needs a follower; give the lesson's cluster three nodes")
    node = max(followers)
    name = frame.names(node)
    yield f"$ raftdeck node kill {name}"
    lab.must(f"node kill {name}")
    frame = lab.cluster.frame()
    goal = writes + _acked(frame)
    # Keep the follower down until the leader considers it absent. That takes two quorum checks, each as long as
    # the longest election timeout; the factor 2.5 adds a margin.
    timeouts_ms = (
        peer.snapshot.election_timeout_max_ns // 10**6 for peer in frame.nodes if peer.snapshot
    )
    end_ms = frame.unix_ms + 2.5 * max([STRETCHED_MS_MAX, *timeouts_ms])
    lab.cluster.tune(load=True)
    yield f"the load makes {writes:,} writes without {name} …"
    # Each wait has its own timeout, so a slow machine passes as long as it makes progress.
    while _acked(frame) < goal or frame.unix_ms < end_ms:
        frame = _with_more_writes(lab, frame)
    lab.cluster.tune(load=False)
    yield f"$ raftdeck node start {name}"
    since_ms = lab.cluster.frame().unix_ms
    lab.must(f"node start {name}")

    def catch_up_lines(frame: ClusterFrame) -> list[str]:
        """Describe the events that say that the follower has caught up since its restart."""
        recent = (event for event in frame.events if event.unix_ms >= since_ms)
        return [
            f"{event.text}: {event.effect}"
            for event in recent
            if (event.kind, event.node) == (CAUGHT_UP, node)
        ]

    frame = lab.wait_for(lambda latest: bool(catch_up_lines(latest)))
    yield catch_up_lines(frame)[0]


def _acked(frame: ClusterFrame) -> int:
    """Return how many of the load's writes were acknowledged."""
    return frame.load.acked if frame.load else 0


def _with_more_writes(lab: Lab, earlier: ClusterFrame) -> ClusterFrame:
    """Wait for a frame with more acknowledged writes than the earlier one."""
    return lab.wait_for(lambda frame: _acked(frame) > _acked(earlier))


def _has_load(frame: ClusterFrame) -> bool:
    return frame.knobs is not None and frame.knobs.load


def _is_steady(frame: ClusterFrame) -> bool:
    """Tell whether the load gets answers, and is not busy checking for lost writes."""
    load = frame.load
    return load is not None and load.writes_per_s + load.reads_per_s > 0 and not load.is_auditing


def _measure(lab: Lab, settle_ms: int) -> Reading:
    """Wait `settle_ms`, and return the metrics of the next `SPAN_MS`. Under load, also wait until requests succeed."""
    history = History()
    start_ms = lab.wait_for(lambda frame: not _has_load(frame) or _is_steady(frame)).unix_ms

    def is_measured(frame: ClusterFrame) -> bool:
        """Record the frame. Tell whether the time is over and the load, if it is on, shows any throughput."""
        history.add(frame)
        if frame.unix_ms < start_ms + settle_ms + SPAN_MS:
            return False
        metrics = reading(history, frame.unix_ms)
        throughput = metrics[OF_READS[0] if reading_load(frame) else 0]  # reads/s or writes/s
        return not _has_load(frame) or bool(throughput)

    end_ms = lab.wait_for(is_measured).unix_ms
    return reading(history, end_ms, start_ms + settle_ms)


EXPERIMENTS: Final = (tune, power_cut, absence)
