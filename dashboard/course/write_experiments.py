"""The experiment that shows where a write's time goes."""

from collections.abc import Iterator
from typing import Final

from cluster.common.exits import UsageError
from cluster.emulator.status.frames import ClusterFrame
from dashboard.course.knob_experiments import disturbance, tune
from dashboard.course.lab import Lab
from dashboard.presenter.history import History
from dashboard.presenter.pages.lab.effects import SETTLE_MS, SPAN_MS, Reading, reading
from dashboard.presenter.view import Measured


def write_time(lab: Lab, command: str) -> Iterator[str]:
    """Run a command under the cluster's own load, and show the parts of a write's time after it."""
    yield f"$ raftdeck {command}"
    if command.startswith("tune "):
        # The experiment `tune` waits for the metrics to settle, and records them in `lab.measured` for the dashboard.
        list(tune(lab, command.removeprefix("tune ")))
        start_ms = 0
        measured = lab.measured.pop()
    else:
        lab.must(command)
        start_ms = lab.cluster.frame().unix_ms + SETTLE_MS + SPAN_MS
        measured = Measured(start_ms, start_ms, None, ())  # no metrics before or after
    knobs = lab.cluster.tune()
    if not knobs.load or knobs.writes_records:
        raise UsageError("write_time needs a load of keys; begin with: tune --load on")

    def is_measured(frame: ClusterFrame) -> bool:
        """Tell whether the metrics have settled, and the frame has a write's time as the load's client sees it."""
        return frame.unix_ms > start_ms and bool(frame.write_time and frame.write_time.at_client)

    frame = lab.wait_for(is_measured)
    breakdown = frame.write_time
    assert breakdown is not None
    # Replace the metrics of `tune` by this frame's, so that the dashboard agrees with the printed parts.
    after = figures_of(frame) if measured.after else ()
    lab.measured.append(measured._replace(after=after, write_time=breakdown))
    yield from (str(breakdown), f"bottleneck: {breakdown.verdict}", *disturbance(frame))


def figures_of(frame: ClusterFrame) -> Reading:
    """Return the metrics of one frame, with the latency of `frame.write_time` in place of the median latency.

    The parts of a write's time (queue, fsync, network, CPU) add up to that latency, so the two agree on the screen.
    """
    assert frame.write_time is not None
    history = History()
    latency = frame.write_time.latency_ms
    history.add(frame)
    writes, _, p99, *others = reading(history, frame.unix_ms)
    # The p99 is measured over a different period. If it is below this latency, it would look wrong, so omit it.
    if not p99 or p99 < latency:
        p99 = None
    return writes, latency, p99, *others


EXPERIMENTS: Final = (write_time,)
