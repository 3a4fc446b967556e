"""Reads the recording of a running cluster, for the live dashboard.

A frame is the cluster's status at one time, and a moment is the time of a frame. A sample is what the charts
keep of a frame. A knob is a setting of the running cluster.
"""

import threading
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

from cluster.common.exits import CommandError, Exit
from cluster.common.files.paths import FileLock
from cluster.emulator.recording.reader import Recording
from cluster.emulator.status.events import Event
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.knobs import TUNED
from cluster.emulator.status.symbols import FAULTS
from dashboard.presenter.history import Sample, sample_of

FINE_MS: Final = 70_000
"""The charts show a minute. For this time there are four samples a second, before it one."""
FINE_STEP_MS: Final = 250
COARSE_STEP_MS: Final = 1_000
PAUSE_S: Final = 0.002
"""Pause after each sample, so that the screen's thread can run."""


def open_recording(run_dir: Path, frame: ClusterFrame) -> Recording | None:
    """Open the recording of the cluster's run that `frame` is from; None if there is none yet.

    Raises `CommandError` if the file cannot be read.
    """
    holder = FileLock.read_holder(run_dir)
    if holder is None:
        return None
    try:
        recording = Recording.open(Path(holder.data_dir))
    except CommandError as error:
        if error.exit_code is Exit.UNKNOWN:  # no run is recorded yet
            return None
        raise
    if recording.header.supervisor_pid == frame.supervisor_pid:
        return recording
    recording.close()
    return None


def last_before_changes(moments: Sequence[int], events: Iterable[Event]) -> set[int]:
    """Return the last moment before each fault and each change of knobs.

    A history that skips frames must keep these moments: if two changes come close together, such a frame may be the
    only one that shows the effect of the first.
    """
    changes = (event for event in events if event.kind == TUNED or event.kind in FAULTS)
    places = (bisect_left(moments, event.unix_ms) for event in changes)
    return {moments[index - 1] for index in places if index}


def samples_of(
    recording: Recording, start_ms: int, end_ms: int, stopping: threading.Event
) -> Iterator[Sample]:
    """Yield the samples for the charts from `start_ms` to before `end_ms`, until `stopping` is set.

    There are four samples a second in the last `FINE_MS` and one before that, plus one before each change.
    """
    last_ms = 0
    # `moments` excludes its start and includes its end, and we need the opposite.
    moments = recording.moments(start_ms - 1, end_ms - 1)
    must_keep = last_before_changes(moments, recording.events())
    for moment in moments:
        step = FINE_STEP_MS if moment > end_ms - FINE_MS else COARSE_STEP_MS
        if moment < last_ms + step and moment not in must_keep:
            continue
        frame = recording.frame_at(moment)
        if frame is not None:
            last_ms = moment
            yield sample_of(frame)
        if stopping.wait(PAUSE_S):
            return
