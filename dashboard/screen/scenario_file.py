"""The palette's `export scenario`."""

import os
import time

from cluster.common.exits import CommandError, InconclusiveError
from cluster.common.files.output_files import write_output
from cluster.common.files.output_kinds import EXPORT
from cluster.emulator.recording.reader import Recording
from cluster.testing.chaos.scenario.files import as_short_toml
from cluster.testing.chaos.scenario.recorded import recorded_scenario
from cluster.testing.chaos.scenario.script import Scenario
from dashboard.screen.look import Look
from dashboard.sources.replay import ReplaySource
from dashboard.sources.source import FrameSource


def write_scenario(source: FrameSource, look: Look) -> str:
    """Save the faults and setting changes of the shown run as a scenario file, in the directory of screenshots.

    Return a notice for the user, with the path or the error.
    """
    path = look.shots_dir / f"raftdeck-scenario-{time.strftime('%H%M%S')}.toml"
    try:
        write_output(path, EXPORT, as_short_toml(_scenario(source, look)))
    except CommandError as error:
        return f"no scenario: {error}"
    except OSError as error:
        return f"no scenario: {path}: {error.strerror}"
    return f"scenario: {os.path.abspath(path)}"


def _scenario(source: FrameSource, look: Look) -> Scenario:
    """Make a scenario from the recording of the shown run. Raises `InconclusiveError` without a recording."""
    if isinstance(source, ReplaySource):
        return recorded_scenario(source.recording)
    frame = source.latest()
    if look.data_dir is None or frame is None or frame.recording is False:
        raise InconclusiveError("this cluster is not recorded")
    with Recording.open(look.data_dir) as recording:
        return recorded_scenario(recording)
