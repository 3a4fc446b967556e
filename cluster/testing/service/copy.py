"""One copy of a service. A thread starts it again whenever it exits, as systemd or Kubernetes would."""

import contextlib
import math
import os
import signal
import subprocess
import threading
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, override

from cluster.common.closing import Closing
from cluster.common.files.copies import TERM_GRACE_S
from cluster.common.text.masking import masked
from cluster.testing.chaos.command import judges
from cluster.testing.chaos.command.orders import Ending, Start
from cluster.testing.chaos.command.process import CommandProcess
from cluster.testing.chaos.command.streams import Streams
from cluster.testing.chaos.command.transcript import Transcript
from cluster.testing.chaos.evidence.copies import CopyRecord, IncarnationRecord
from cluster.testing.chaos.play.run import Run
from cluster.testing.service.copy_table import CopyTableWriter

COPY_VARIABLE: Final = "RAFTDECK_COPY"
_TICK_S: Final = 0.02
_RESTART_S: Final = 0.1
_RESTART_S_MAX: Final = 1.0
"""The pause before a restart doubles with each crash in a row."""
_DAEMONIZING_S: Final = 3.0
"""A copy that exits so soon and leaves a process behind has tried to run in the background."""
_STEADY_S: Final = 10.0
"""An incarnation that has lasted so long ends a row of crashes."""


@dataclass(frozen=True, slots=True)
class Program:
    """What all copies of a service run."""

    words: Sequence[str]
    environment: Mapping[str, str]
    stdout: Path = Path(os.devnull)
    """It collects the standard output of all copies."""


class Copy(Closing):
    """`close` waits until none of its processes is left, so call `terminate` or `kill` first."""

    def __init__(
        self, number: int, program: Program, run: Run, run_dir: Path, table: CopyTableWriter
    ) -> None:
        """Start the copy."""
        assert run.directory is not None
        self.record = CopyRecord(number, masked(program.words))
        self.crashes: list[IncarnationRecord] = []
        """The latest incarnations, as far as each has failed soon after its start."""
        self.error: Exception | None = None
        """Why raftdeck could not start it again."""
        self._run = run
        self._table = table
        self._is_terminated = threading.Event()
        self._is_killed = threading.Event()
        environment = {**program.environment, COPY_VARIABLE: str(number)}
        self._order = Start(
            list(program.words), environment, group=0, limit_s=math.inf, grace_s=TERM_GRACE_S
        )
        with contextlib.ExitStack() as opened:
            name = f"copy-{number}.log"
            log = opened.enter_context((run.directory / name).open("ab", 0))
            stdout = opened.enter_context(program.stdout.open("ab", 0))
            stderr = opened.enter_context(Path(os.devnull).open("wb", 0))
            self._streams = Streams(Transcript(log, name=name), stdout.fileno(), stderr.fileno())
            opened.enter_context(self._streams)
            self._process = CommandProcess(
                run.directory, run_dir, self._streams, stdin=subprocess.DEVNULL
            )
            opened.enter_context(self._process)
            self._begin_incarnation()
            self._thread = threading.Thread(target=self._keep_running, daemon=True)
            self._thread.start()
            self._open = opened.pop_all()

    def terminate(self) -> None:
        """Send SIGTERM, and SIGKILL after the grace period. The copy does not start again."""
        self._is_terminated.set()

    def kill(self) -> None:
        """Kill the copy now."""
        self._is_killed.set()
        self.terminate()

    def wait(self, timeout_s: float) -> None:
        """Wait until the copy has ended for good, or for this time."""
        self._thread.join(timeout_s)

    def output(self) -> list[tuple[float, str]]:
        """Return the lines so far, each with its time in the run."""
        at = self._run.evidence.at
        return [
            (at(round(1000 * unix_s)), text) for unix_s, text in self._streams.transcript.lines()
        ]

    @override
    def close(self) -> None:
        """Complete `record`."""
        self._thread.join()
        self._open.close()
        self.record.output = self.output()

    def _keep_running(self) -> None:
        try:
            self._end_incarnation(self._await_ending())
            while not self._is_terminated.wait(self._pause_s()):
                self._begin_incarnation()
                self._end_incarnation(self._await_ending())
        except Exception as error:  # the service must not get the blame
            self.error = error

    def _pause_s(self) -> float:
        doublings = min(len(self.crashes[1:]), 8)
        return min(_RESTART_S_MAX, _RESTART_S * (1 << doublings))

    def _begin_incarnation(self) -> None:
        incarnation = self._table.begin_incarnation(self.record.number, self._process.keeper_pid)
        self.record.incarnations.append(
            IncarnationRecord(incarnation.serial, round(self._run.now(), 3))
        )
        self._process.start(self._order)

    def _await_ending(self) -> Ending:
        orders = [(self._is_terminated, signal.SIGTERM), (self._is_killed, signal.SIGKILL)]
        while (ending := self._process.wait(_TICK_S)) is None:
            if orders and orders[0][0].is_set():
                _, number = orders.pop(0)
                self._process.stop(number)
        self._process.finish()
        return ending

    def _end_incarnation(self, ending: Ending) -> None:
        self._table.end_incarnation(self.record.number)
        incarnation = self.record.incarnations[-1]
        incarnation.ending = judges.describe(ending)
        if self._is_terminated.is_set():
            incarnation.ending += " at the end of the run"
        incarnation.has_failed = ending.code != 0
        ended_s = round(self._run.now(), 3)
        is_prompt = ended_s - incarnation.began_s < _DAEMONIZING_S
        if ending.code == 0 and is_prompt and (names := self._process.killed):
            incarnation.ending += (
                f", and left {names[0]} running; keep the service in the foreground"
            )
            incarnation.has_failed = True
        incarnation.ended_s = ended_s
        if not incarnation.has_failed or incarnation.ended_s - incarnation.began_s > _STEADY_S:
            self.crashes = []
        elif not self._is_terminated.is_set():
            self._streams.flush()
            self.crashes = [*self.crashes, incarnation]
