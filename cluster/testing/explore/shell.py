"""Runs the commands of `raftdeck run --explore` one after the other. Their output goes only to the report."""

import contextlib
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from cluster.emulator.local import LocalCluster
from cluster.testing.chaos.command.orders import Ending
from cluster.testing.chaos.command.process import CommandProcess
from cluster.testing.chaos.command.run import environment_of, keep_output
from cluster.testing.chaos.command.streams import Streams
from cluster.testing.chaos.command.transcript import OUTPUT, Transcript
from cluster.testing.chaos.play.inspector import TICK_S
from cluster.testing.chaos.play.run import Run

_STDIN: Final = "stdin"


@dataclass(frozen=True, slots=True)
class Shell:
    """For the main thread."""

    process: CommandProcess
    streams: Streams
    environment: Mapping[str, str]
    owner: Run
    printed: Path
    """It collects the standard output."""

    def run(
        self,
        words: Sequence[str],
        limit_s: float,
        stdin: Path = Path(os.devnull),
        variables: Mapping[str, str] | None = None,
        meanwhile: Callable[[], None] = lambda: None,
    ) -> Ending:
        """Run a command to its end, and call `meanwhile` again and again. Raises KeyboardInterrupt after a signal."""
        command = ["sh", "-c", 'exec "$@" <"$0"', os.fspath(stdin), *words]
        with self.process.running(command, {**self.environment, **(variables or {})}, limit_s):
            while (ending := self.process.wait(TICK_S)) is None:
                meanwhile()
        if self.process.is_interrupted:
            raise KeyboardInterrupt
        self.streams.flush()
        keep_output(self.owner.evidence, self.streams.transcript)
        return ending

    def printed_so_far(self) -> Path:
        """Return a copy of `printed`, to which the next command's own output is not appended."""
        return self.printed.copy(self.printed.with_name(_STDIN))


@contextlib.contextmanager
def open_shell(cluster: LocalCluster, run: Run, directory: Path) -> Iterator[Shell]:
    """Yield the shell of one run."""
    printed = directory.absolute() / "stdout"
    with contextlib.ExitStack() as opened:
        for path in (printed, printed.with_name(_STDIN)):
            opened.callback(path.unlink, missing_ok=True)
        log = opened.enter_context((directory / OUTPUT).open("wb", 0))
        stdout = opened.enter_context(printed.open("ab", 0))
        stderr = opened.enter_context(Path(os.devnull).open("wb", 0))
        streams = opened.enter_context(Streams(Transcript(log), stdout.fileno(), stderr.fileno()))
        process = opened.enter_context(CommandProcess(directory, cluster.run_dir, streams))
        yield Shell(process, streams, environment_of(cluster, run.evidence.seed), run, printed)
