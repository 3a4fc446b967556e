"""Adds to a frame what the nodes do not know: the knobs, the cluster's own load, the sweep and the machine's load."""

from dataclasses import dataclass, field, replace

from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.knobs import STRETCHED
from cluster.emulator.status.stretching import stretch_of
from cluster.emulator.supervisor.events import EventLog
from cluster.emulator.supervisor.observe.machine import MachineMeter
from cluster.emulator.supervisor.own_load import OwnLoad
from cluster.emulator.supervisor.sweeper import Sweeper
from cluster.emulator.supervisor.tuning import Tuning
from cluster.emulator.supervisor.write_times import WriteTimes


@dataclass(slots=True, kw_only=True)
class FrameAnnotator:
    """Completes each frame with the supervisor's own state. Used only on the main thread."""

    tuning: Tuning
    load: OwnLoad
    sweeper: Sweeper
    write_times: WriteTimes
    machine: MachineMeter
    events: EventLog
    _stretch_reported_ms: int = field(default=0, init=False)
    """The stretched election timeout that the last event named; 0 if none was reported."""

    def annotate(self, frame: ClusterFrame) -> ClusterFrame:
        """Return the frame with the knobs, the load's metrics, the sweep, the write times and the machine's load.

        The machine's load is measured only while the cluster takes writes. This call also reports a stretched
        election timeout.
        """
        self._report_stretch(frame)
        knobs = self.tuning.shown_knobs
        has_writes = knobs.load or any(
            node.rates and node.rates.writes_per_s for node in frame.nodes
        )
        return replace(
            frame,
            knobs=knobs,
            load=self.load.figures(knobs),
            sweep=self.sweeper.shown,
            write_time=self.write_times.of(frame),
            machine=self.machine.load() if has_writes else None,
        )

    def _report_stretch(self, frame: ClusterFrame) -> None:
        """Add an event when a busy node raises ("stretches") a short election timeout that the user has set.

        The event is repeated only when the raised timeout has doubled.
        """
        knobs = self.tuning.knobs
        # The timers are being changed, or stretching is off. Report the next stretch as a new one.
        if self.tuning.is_changing_pace or not knobs.stretch:
            self._stretch_reported_ms = 0
        elif (
            (stretch := stretch_of(frame))
            and stretch.overrules_user
            # The node's status may still be from before the last change of the timeout.
            and stretch.set_ms == knobs.election_ms_min
            and stretch.used_ms >= 2 * self._stretch_reported_ms
        ):
            self._stretch_reported_ms = stretch.used_ms
            self.events.add(
                STRETCHED,
                f"{frame.names(stretch.node)} raised its {stretch}",
                cause="system",
                node=stretch.node,
                effect="tune --stretch off prevents this",
            )
