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
    """Main thread."""

    tuning: Tuning
    load: OwnLoad
    sweeper: Sweeper
    write_times: WriteTimes
    machine: MachineMeter
    events: EventLog
    _stretch_reported_ms: int = field(default=0, init=False)

    def annotate(self, frame: ClusterFrame) -> ClusterFrame:
        """Return the frame with these additions."""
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
        """Add an event when a short timeout that the user has chosen is stretched, and again when that doubles."""
        knobs = self.tuning.knobs
        if self.tuning.is_changing_pace or not knobs.stretch:
            self._stretch_reported_ms = 0
        elif (
            (stretch := stretch_of(frame))
            and stretch.overrules_user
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
