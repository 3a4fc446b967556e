"""The lab, where the experiments of a lesson run: a directory, the real `raftdeck`, and perhaps a cluster.

A *shape* is the configuration of a lesson's cluster (`LessonCluster`). A cluster is *hurried* if its shape has slow
motion, but it starts at full speed, so that earlier steps can be replayed quickly. It is *disturbed* if somebody other
than the lesson has changed it. A *frame* is the status of the whole cluster at one moment.
"""

import contextlib
import glob
import os
import secrets
import shlex
import shutil
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Generator, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Final, override

from msgspec import Meta, Struct
from msgspec.structs import asdict, force_setattr

from cluster.client.api import Client, timeout_for
from cluster.client.future import ClientFuture
from cluster.common.closing import Closing
from cluster.common.exits import CommandError, Exit
from cluster.common.files.paths import list_runs
from cluster.common.text.suggestions import as_choice
from cluster.emulator.knobs.timers import fitting_timers, timers_of
from cluster.emulator.load.probe import KeyProbe
from cluster.emulator.local import STEP_VARIABLE, LocalCluster, end_cluster_of
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.children.environment import module_environment
from cluster.emulator.supervisor.control import Control
from cluster.testing.chaos.scenario.script import (
    ElectionMs,
    HistoryKib,
    ScenarioCluster,
    SegmentKib,
    Step,
    TimeoutMs,
)
from dashboard.course.scripted import CommandLine, LabStage
from dashboard.presenter.view import Measured
from node.config import APPEND_BATCHES_MAX, ENGINES, GROUPS_MAX, NODES_MAX, TIMER_MS_MAX, Timers
from wal.common.installation import PREFIX

USUAL_TIMERS: Final = Timers(50, 300, 600)
"""Without `election_ms`, a lesson keeps each of these that fits the timeouts which it gives."""
PATIENCE_S: Final = 30.0
"""How long the lab waits for something that must happen. It is no measure of speed."""
SOURCE: Final = "source"
"""If the lab has a directory of this name, commands run the copy of raftdeck that is in it."""
SOURCE_PATH: Final = ".path" if PREFIX else SOURCE
"""Where Python finds that copy. With a wheel, it has a link `raftdeck` to `SOURCE`, so lessons name the same files."""
CLUSTER: Final = "cluster"
STEP: Final = "lesson"
"""The cause of the events that a lesson makes. Only those of a person are "by you"."""
COLUMNS: Final = 78
"""The width of a command's tables. They must also fit on a slide."""
DISK_BYTES: Final = 1 << 30
"""Six nodes with two segments of 64 MiB each fit. A bench in a lesson checks its own need."""
LOOK_S: Final = 0.1


class DisturbedError(Exception):
    """Somebody has changed the cluster, so the running step cannot go on."""


class LessonCluster(Struct, frozen=True, forbid_unknown_fields=True):
    """The `[cluster]` of a lesson: the keys of a `ScenarioCluster` of raftdeck's own nodes, and `writer`.

    The timeouts are longer, so that a busy laptop causes no elections of its own.
    """

    nodes: Annotated[int, Meta(ge=1, le=NODES_MAX)] = 5
    engine: str = "memory"
    power_loss: bool = False
    election_ms_min: TimeoutMs = 0
    election_ms_max: TimeoutMs = 0
    """An end that is not given comes from `election_ms`, or else from `USUAL_TIMERS`."""
    slow: bool = False
    hold: bool = False
    pre_vote: bool = True
    append_batches: Annotated[int, Meta(ge=1, le=APPEND_BATCHES_MAX)] = APPEND_BATCHES_MAX
    writer: bool = True
    """False for a lesson that measures its own load."""
    nodes_min: Annotated[int, Meta(ge=1, le=NODES_MAX)] = 1
    groups: Annotated[int, Meta(ge=1, le=GROUPS_MAX)] = 1
    election_ms: ElectionMs | None = None
    segment_kib: SegmentKib | None = None
    """Without it, the log has the defaults of `raftdeck up`."""
    history_kib: HistoryKib = 0
    realistic: bool = True
    failover_ms: int = 0
    hardware: str = ""
    disk: str = ""
    nic: str = ""
    regions: str = ""
    round_trips: str = ""
    client_region: str = ""

    def __post_init__(self) -> None:
        """Fill in the bounds of the election timeout that the lesson does not give."""
        timeout_min_ms = self.election_ms_min or self.election_ms or USUAL_TIMERS.election_ms_min
        timeout_max_ms = USUAL_TIMERS.election_ms_max
        # The usual maximum does not apply to `election_ms`, and must not be below the minimum.
        if self.election_ms or timeout_min_ms > timeout_max_ms:
            timeout_max_ms = min(2 * timeout_min_ms, TIMER_MS_MAX)
        force_setattr(self, "election_ms_min", timeout_min_ms)
        force_setattr(self, "election_ms_max", self.election_ms_max or timeout_max_ms)

    def spec(self, name: str, data_dir: Path) -> ClusterSpec:
        """Return the spec from which to launch the cluster. Raises `CommandError` (usage) if keys conflict."""
        # A `ScenarioCluster` checks and converts the keys. It has no `writer`, and its own defaults in place of None.
        fields = {
            key: value
            for key, value in asdict(self).items()
            if key != "writer" and value is not None
        }
        fields["engine"] = as_choice(self.engine, ENGINES)
        shape = ScenarioCluster(**fields)
        shape.check("the lesson")
        settings = shape.settings()
        # Keep the usual heartbeat, provided that it is shorter than the election timeout.
        if self.election_ms is None and self.election_ms_min > USUAL_TIMERS.heartbeat_ms:
            settings["heartbeat_ms"] = USUAL_TIMERS.heartbeat_ms
        if self.segment_kib is None:
            del settings["wal"]  # use the log of `raftdeck up`, not a scenario's
        spec = ClusterSpec(name, data_dir, self.nodes, **settings)
        # Slow emulated hardware may lengthen the default timers, but not those that the lesson has chosen.
        if spec.hardware and timers_of(spec) == USUAL_TIMERS:
            return replace(spec, **max(USUAL_TIMERS, fitting_timers(spec.hardware))._asdict())
        return replace(spec, keeps_timers=True)

    @property
    def has_writer(self) -> bool:
        """Whether a client writes all the time. Its entries would hide single messages."""
        return self.writer and not (self.slow or self.hold)


class Lab(Closing):
    """Runs a lesson's commands in one directory, and owns the lesson's cluster, which ends with this process.

    For one thread; only `interrupt` and `disturb` may come from another one.
    """

    def __init__(
        self,
        directory: Path,
        shape: LessonCluster | None = None,
        *,
        hurried: bool = False,
        keep: Callable[[Path], None] = lambda _: None,
    ) -> None:
        """Open a lab in `directory`, and start a cluster if there is a `shape`. Raises `CommandError`.

        `keep` gets the data directory of each used cluster after its end, before it is removed.
        """
        self._keep = keep
        self.directory = directory
        self.name = f"lesson-{secrets.token_hex(2)}"
        self.shape = shape
        self.is_hurried = False
        """Whether the shape has slow motion, but the cluster began without it."""
        self.is_disturbed = False
        """Whether the cluster may differ from what the lesson has made of it."""
        self.is_used = False
        """Whether a lesson has begun to work with the cluster."""
        self.is_restoring = False
        """Whether the player is making the state that a slide needs on a new cluster."""
        self._places = 0  # how many paths `place` has returned
        self._child: subprocess.Popen[str] | None = None  # the command that runs now
        self._is_interrupted = False
        self._initial_files = set(directory.iterdir())  # `begin_with` removes all others
        self.measured: list[Measured] = []
        """The metrics that experiments with `raftdeck tune` have printed."""
        # `_running` closes the current cluster and its clients. `_open` also ends the clusters that commands started.
        with contextlib.ExitStack() as opening:
            opening.callback(self._end_clusters)
            self._running = opening.enter_context(contextlib.ExitStack())
            if shape is not None:
                self._start(shape, hurried=hurried)
            self._open = opening.pop_all()

    def _start(self, shape: LessonCluster, *, hurried: bool) -> None:
        """Launch the cluster, and connect the lab's client. A `hurried` cluster begins without slow motion."""
        self.shape = shape
        self.is_hurried = hurried and shape.slow
        spec = shape.spec(self.name, self.directory / CLUSTER)
        spec = replace(spec, slow=shape.slow and not hurried)
        # Callbacks run in reverse order, so this one runs after the cluster has ended.
        self._running.callback(self._keep_if_used, spec.data_dir)
        self.cluster: LocalCluster = self._running.enter_context(LocalCluster.launch(spec))
        self._running.enter_context(self.cluster.as_step(STEP))
        self.cluster.wait_ready(PATIENCE_S)
        # A hurried cluster becomes slow later, so its client needs the long timeouts from the start.
        endpoints = replace(self.cluster.endpoints(), slow=shape.slow)
        self.client: Client = self._running.enter_context(Client(endpoints, timeout_for(endpoints)))
        self.stage = LabStage(self)
        if shape.has_writer:
            self.writer: KeyProbe = self._running.enter_context(KeyProbe(self.client))
        elif not shape.hold:  # opens the session, so that a later write is one entry
            self.answer(self.client.put_nowait(b"lesson", b"on", PATIENCE_S))

    def _keep_if_used(self, data_dir: Path) -> None:
        """Pass an ended cluster's directory to the `keep` callback, unless no lesson has used the cluster."""
        if self.is_used:
            self._keep(data_dir)

    def begin_with(self, shape: LessonCluster | None, *, hurried: bool = False) -> None:
        """Reset the lab to an empty cluster of this shape, without files of earlier steps. Raises `CommandError`.

        The current cluster stays if it has this shape and is untouched. A `hurried` one begins without slow motion.
        """
        needs_hurry = hurried and shape is not None and shape.slow
        has_right_cluster = shape == self.shape and self.is_hurried == needs_hurry
        if self.is_used or self.is_disturbed or not has_right_cluster:
            lesson_files = set(self.directory.iterdir()) - self._initial_files
            self._replace(shape, lesson_files, hurried=hurried)
        self.is_used = True

    def start_again(self, shape: LessonCluster) -> None:
        """Replace the cluster by an empty one. It has the same name, so a dashboard follows it."""
        self._replace(shape, {self.directory / CLUSTER}, hurried=False)

    def _replace(self, shape: LessonCluster | None, paths: set[Path], *, hurried: bool) -> None:
        """Stop all clusters, remove these paths, and start a new cluster if there is a `shape`."""
        self._running.close()
        self._end_clusters()
        for path in paths:
            if path.is_dir() and not path.is_symlink():
                shutil.rmtree(path)
            else:
                path.unlink(missing_ok=True)
        self.is_disturbed = False
        self.is_used = True
        self.check_interrupt()
        if shape is not None:
            self._start(shape, hurried=hurried)

    @contextlib.contextmanager
    def restoring(self) -> Iterator[None]:
        """Set `is_restoring` during a `with` block, so that the dashboard does not show the restart as a failure."""
        self.is_restoring = True
        try:
            yield
        finally:
            self.is_restoring = False

    @contextlib.contextmanager
    def left_alone(self) -> Iterator[None]:
        """Set `is_disturbed` if a command or a signal from outside changes the cluster during the `with` block."""
        if self.shape is None:
            yield
            return
        before = self._marks()
        yield
        after = self._marks()
        if before is None or after is None:
            self.is_disturbed = True
            return
        supervisor_before, running_before = before
        supervisor_after, running_after = after
        has_lost_nodes = bool(running_before - running_after)
        if supervisor_after != supervisor_before or has_lost_nodes:
            self.is_disturbed = True

    def _marks(self) -> tuple[tuple[int, int], set[int]] | None:
        """Return what `left_alone` compares; None if the cluster is down.

        That is the supervisor's pid with its count of requests that changed the cluster, and the running nodes.
        """
        try:
            with Control(self.cluster.run_dir) as control:
                hello = control.greet()
            nodes = self.cluster.last_frame().nodes
        except CommandError:
            return None
        running = {node.node for node in nodes if node.process.state is ProcessState.RUNNING}
        return (hello.pid, hello.changes), running

    @override
    def close(self) -> None:
        """End the writer and all clusters."""
        self._open.close()

    def _end_clusters(self) -> None:
        """End every running cluster whose data is in the lab's directory, such as one from a learner's `up`."""
        for run in list_runs():
            if run.holder and Path(run.holder.data_dir).is_relative_to(self.directory):
                with contextlib.suppress(CommandError):  # it has just ended
                    end_cluster_of(Path(run.holder.data_dir))

    @property
    def source(self) -> Path | None:
        """The copy of raftdeck that commands run, if the lesson has made one."""
        return path if (path := self.directory / SOURCE).is_dir() else None

    def place(self) -> Path:
        """Return a new numbered path in the lab's directory, for the files of one experiment."""
        self._places += 1
        return self.directory / f"{self._places:03d}"

    def interrupt(self) -> None:
        """End the command that runs now, and refuse further ones."""
        self._is_interrupted = True
        if (child := self._child) is not None:
            child.terminate()

    def disturb(self) -> None:
        """Note that somebody changes the cluster, and end the command that runs now."""
        self.is_disturbed = True
        if (child := self._child) is not None:
            child.terminate()

    def check_interrupt(self) -> None:
        """Raise KeyboardInterrupt after `interrupt`, and `DisturbedError` after `disturb`."""
        if self._is_interrupted:
            raise KeyboardInterrupt
        if self.is_disturbed:
            raise DisturbedError

    def wait_for(
        self, condition: Callable[[ClusterFrame], bool], timeout_s: float | None = None
    ) -> ClusterFrame:
        """Wait as `LocalCluster.wait_for` does, but no longer than until `interrupt` or `disturb`."""

        def is_met(frame: ClusterFrame) -> bool:
            self.check_interrupt()
            return condition(frame)

        # A parsed condition has a function `missing`, with which the timeout error names the part that is false.
        is_met.missing = getattr(condition, "missing", None)  # type: ignore[attr-defined]  # for the error
        return self.cluster.wait_for(is_met, timeout_s or PATIENCE_S)

    def answer[Result](self, future: ClientFuture[Result]) -> Result:
        """Return the result of a client's request, but wait no longer than until `interrupt` or `disturb`."""
        is_done = threading.Event()
        future.add_done_callback(lambda _: is_done.set())
        while not is_done.wait(LOOK_S):
            self.check_interrupt()
        return future.result()

    def plays(self, line: CommandLine) -> bool:
        """Tell whether a command needs the scenario player (`stage`), instead of a `raftdeck` process."""
        return self.shape is not None and self.stage.plays(line)

    def run(self, line: str) -> Generator[str, None, int]:
        """Run a command of `raftdeck`, and yield the lines of its output and errors. Return its exit code."""
        with self._started(line, subprocess.PIPE) as child:
            assert child.stdout is not None
            for text in child.stdout:
                yield text.rstrip().replace(f"{self.directory}/", "")
            return child.wait()

    def must(self, line: str, *, also: int = 0) -> str:
        """Run a command, and return its output. Raises `CommandError` unless its exit code is 0 or `also`."""
        # Some faults need the scenario player instead of a `raftdeck` process; see `CommandLine.needs_player`.
        if self.plays(parsed := CommandLine.parse(line)):
            lines = list(self.stage.lines(Step(do=parsed.shared)))
            return "\n".join(lines[1:])  # the first line repeats the command
        with self._started(line, subprocess.PIPE, errors=subprocess.PIPE) as child:
            output, errors = child.communicate()
        if child.returncode not in (0, also):
            last_error_line = errors.strip().rpartition("\n")[2]
            raise failure(line, child.returncode, last_error_line)
        return output

    def hand_over(self, line: str, say: Callable[[str], object] = lambda _: None) -> int:
        """Run a command that the learner has typed, on the terminal and in the learner's directory.

        Return its exit code. An argument that names a file which only the lab has is replaced by that file's path,
        and `say` gets a note about it. Ctrl-C ends only this command.
        """
        words = _words(line, Path(), self.directory)
        lab_files = {word: path for word in words if (path := self._lab_file(word))}
        for word in lab_files:
            say(f"{word} is a file of the lesson, which removes it at its end")
        arguments = [str(lab_files.get(word, word)) for word in words]
        with self._process(arguments, Path(), output=None, errors=None) as child:
            while child.returncode is None:
                with contextlib.suppress(KeyboardInterrupt):  # the child got it too
                    child.wait()
        return child.returncode

    def _lab_file(self, word: str) -> Path | None:
        """Return the lab's file that a command's argument names; None unless only the lab has such a file."""
        # Without a slash or a dot, the word may be a subcommand. With "..", it could lead out of the lab.
        is_relative_path = (
            ("/" in word or "." in word) and not os.path.isabs(word) and ".." not in word
        )
        is_only_in_lab = (
            is_relative_path and not os.path.exists(word) and os.path.exists(self.directory / word)
        )
        return self.directory / word if is_only_in_lab else None

    def _started(
        self, line: str, output: int, errors: int = subprocess.STDOUT
    ) -> contextlib.AbstractContextManager[subprocess.Popen[str]]:
        """Start a lesson's command in the lab's directory, with its output captured."""
        return self._process(_words(line, self.directory), self.directory, output, errors)

    @contextlib.contextmanager
    def _process(
        self, words: list[str], directory: Path, output: int | None, errors: int | None
    ) -> Iterator[subprocess.Popen[str]]:
        """Run `raftdeck` during a `with` block, with an environment that selects the lab's cluster and directory.

        `output` and `errors` are its stdout and stderr. With None, it runs on the terminal, as the learner's command.
        """
        environment = module_environment([self.directory / SOURCE_PATH]) | {
            "RAFTDECK_CLUSTER": self.name,
            "RAFTDECK_NAME": self.name,
            "RAFTDECK_DATA": str(self.directory / CLUSTER),
            "XDG_STATE_HOME": str(self.directory),
        }
        # The lesson's own commands must fit a slide, and their events name the lesson as the cause.
        if output is not None:
            environment |= {"COLUMNS": str(COLUMNS), STEP_VARIABLE: STEP}
        with subprocess.Popen(
            [sys.executable, "-P", "-m", f"{PREFIX}dashboard.cli.main", *words],
            cwd=directory,
            env=environment,
            text=True,
            errors="replace",
            stdin=None if output is None else subprocess.DEVNULL,
            stdout=output,
            stderr=errors,
        ) as child:
            self._child = child
            try:
                self.check_interrupt()  # an interrupt just before `_child` was set could not end it
                yield child
            finally:
                self._child = None
                _end(child)


def _words(line: str, *directories: Path) -> list[str]:
    """Split a command into arguments as a shell does, and expand `*` in `directories`. Raises ValueError."""
    words: list[str] = []
    for word in shlex.split(line.removeprefix("raftdeck ")):
        words += _expand(word, directories) if "*" in word else [word]
    return words


def _expand(pattern: str, directories: tuple[Path, ...]) -> list[str]:
    """Return the matching files of the first directory that has any, or else the pattern itself."""
    for directory in directories:
        if files := sorted(glob.glob(pattern, root_dir=directory)):
            return files
    return [pattern]


def failure(line: str, code: int, last_output: str = "") -> CommandError:
    """Return the error for a command that had to succeed."""
    exit_code = Exit(code) if code in list(Exit) else Exit.FAILED
    why = f": {last_output.removeprefix('Error: ')}" if last_output else ""
    return CommandError(exit_code, f"`raftdeck {line}` ended with exit code {code}{why}")


def _end(child: subprocess.Popen[str]) -> None:
    """Wait a second for a command to end, then send SIGTERM, and at last SIGKILL.

    The first wait, with the null signal, lets a command finish the cleanup that Ctrl-C has begun.
    """
    for signal_number, wait_s in ((0, 1.0), (signal.SIGTERM, PATIENCE_S), (signal.SIGKILL, None)):
        child.send_signal(signal_number)
        with contextlib.suppress(subprocess.TimeoutExpired):  # try the next signal
            child.wait(wait_s)
            return
