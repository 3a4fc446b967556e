"""The owner's side of a watched directory: starts programs, answers the tracer's questions, and cuts the power."""

import contextlib
import errno
import os
import queue
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from pathlib import Path
from typing import Any, Final

from cluster.external.tracer import channel, journal, pending
from cluster.external.tracer.calls import Mode, numbers, seccomp_filter, static_refusal
from cluster.external.tracer.control_block import ASK_FAULTS, ASK_TIME, ControlBlock, Figures, Word
from cluster.external.tracer.faults import apply_faults, await_disk
from cluster.external.tracer.full import FullDisk
from cluster.external.tracer.outcomes import Lost, Model
from cluster.external.tracer.records import Answer, Forget, Operation, Question, Seize
from wal.common.installation import IMPORT_ROOT
from wal.faults.faults import FaultBoard

_LAUNCHER: Final = Path(__file__).with_name("launch.py")

Hook = Callable[[Operation], None]
Decider = Callable[[Question], Answer]


class UnsupportedError(OSError):
    """This system does not let raftdeck watch a program. The text says why."""


class Disk:
    """All below one directory. Like a page cache, it outlives the program, and its owner too. Any thread."""

    def __init__(
        self, root: Path, side: Path, board: FaultBoard | None = None, mode: Mode = "all"
    ) -> None:
        """Watch `root`. The journal is kept in `side`, and one that is there already goes on.

        Raises ValueError unless `side` is outside of `root` and on its file system, and OSError.
        """
        self.root, self.side = root.resolve(), side.resolve()
        if self.side.is_relative_to(self.root) or self.root.is_relative_to(self.side):
            raise ValueError(f"neither of {root} and {side} may contain the other")
        device = self.root.stat().st_dev
        self.side.mkdir(mode=0o700, exist_ok=True)
        if self.side.stat().st_dev != device:
            raise ValueError(f"{side} must be on the file system of {root}")
        with contextlib.suppress(FileExistsError):
            (self.side / "root").symlink_to(self.root)
        (self.side / "removed").mkdir(exist_ok=True)
        self.board = board or FaultBoard()
        """The live faults. A write that fits only in part returns the count of that part, as on a real disk."""
        self.space = FullDisk(self.board, self.root)
        self._mode = mode
        self._control_block = ControlBlock(self.side)
        self._control_block.reset()
        self._hook: Hook | None = None
        self._decider: Decider | None = None
        self._failure: BaseException | None = None
        self._lock = threading.RLock()
        self._watcher: _Watcher | None = None
        self.board.on_armed = self._set_armed
        self._set_armed(self.board.armed)

    def _set_armed(self, _armed: bool) -> None:
        faults = ASK_FAULTS if self.board.has_faults else 0
        self._control_block.words[Word.ASKS] = faults | (
            ASK_TIME if self.board.emulated.is_on else 0
        )

    @property
    def hook(self) -> Hook | None:
        """Is called on a thread before each operation, while no other one runs. It may call any method.

        If it raises, the program is killed, and the next `kill`, `close` or `cut` raises the same.
        """
        return self._hook

    @hook.setter
    def hook(self, hook: Hook | None) -> None:
        self._hook = hook
        self._control_block.words[Word.HAS_HOOK] = hook is not None or self._decider is not None

    def let_decide(self, decider: Decider) -> None:
        """Call a function after the hook and like it. Its answer can fail the operation, or shorten a write."""
        self._decider = decider
        self._control_block.words[Word.HAS_HOOK] = True

    @property
    def is_running(self) -> bool:
        """Whether any watched process is alive, be it an orphan or in another session."""
        return self.watcher_pid is not None and bool(self._control_block.words[Word.IS_RUNNING])

    @property
    def watcher_pid(self) -> int | None:
        """The tracer's process, a child of this one in the same group. It lives from a `start` until `kill`."""
        watcher = self._watcher
        return watcher.pid if watcher is not None and watcher.is_alive else None

    def figures(self) -> Figures:
        """Return the figures now. This never waits."""
        return self._control_block.figures()

    def start(self, command: Sequence[str | Path], **options: Any) -> subprocess.Popen[Any]:
        """Start a watched child, with the options of `subprocess.Popen`. Raises as it does, or `UnsupportedError`."""
        if not command:
            raise ValueError("the command is empty")
        if reason := static_refusal():
            raise UnsupportedError(f"a program's disk cannot be watched: {reason}")
        with self._lock:
            if self._watcher is None or not self._watcher.is_alive:
                self._watcher = _Watcher(
                    [self.root, self.side, self._mode], self.side, self._answer
                )
            return _launch(self._watcher, command, options)

    def kill(self) -> None:
        """Kill all watched processes, also frozen ones, and wait for their end. The caller reaps its children."""
        self._end_watcher()
        failure, self._failure = self._failure, None
        if failure is not None:
            raise failure

    def _end_watcher(self) -> None:
        with self._lock:
            if self._watcher is not None:
                self._watcher.end()
                self._watcher = None
                self._control_block.words[Word.IS_RUNNING] = self._control_block.words[
                    Word.OLDEST_NS
                ] = 0
                self.board.release()

    def close(self) -> None:
        """Kill all watched processes. The journal stays until `pending.forget`."""
        self.kill()

    def pending(self) -> pending.Pending:
        """Return what is unsynced. Call it in the hook, or when nothing runs. Raises `DoubtError`."""
        return pending.read_pending(self.root, self.side)

    def cut(self, seed: int | None = None, model: Model = "ext4") -> Lost:
        """Kill all watched processes, and lose what they have not synced: all, or what a seed draws.

        Raises `DoubtError`, and then loses nothing, or OSError.
        """
        with self._lock:
            self.kill()
            return pending.cut(self.root, self.side, seed, model)

    def forget(self) -> None:
        """Let the directory count as synced as it is now, and end any doubt. No operation may run meanwhile.

        After `pending().apply`, this completes a cut that keeps the tracer and the idle processes.
        """
        with self._lock:
            if self._watcher is not None and self._watcher.is_alive:
                self._watcher.forget()
            else:
                journal.Journal(self.side, journal.Notes()).close()
            self._control_block.clear()
            self._control_block.clear_untested()

    def _answer(self, question: Question) -> Answer:
        try:
            if question.asks == "time":
                return await_disk(self.board.emulated, question)
            if question.asks == "space":
                return self.space.measure(question)
            if question.asks != "hook":
                return apply_faults(self.board, question, self.root, self.space)
            if (hook := self._hook) is not None:
                hook(question.operation)
            if (decider := self._decider) is not None:
                return decider(question)
        except BaseException as error:  # pytest's outcomes are no `Exception`
            self._failure = error
            self._end_watcher()
        return Answer(question.ticket)


class _Watcher:
    """One life of the tracer's process, and the threads that serve it."""

    def __init__(
        self, arguments: list[str | Path], side: Path, answer: Callable[[Question], Answer]
    ) -> None:
        self._answer = answer
        self._seized: queue.SimpleQueue[Seize | None] = queue.SimpleQueue()
        self._forgotten = threading.Semaphore(0)
        self._questions: queue.SimpleQueue[Question | None] = queue.SimpleQueue()
        self._idle = threading.Semaphore(0)
        self._sending = threading.Lock()
        started: Future[subprocess.Popen[bytes]] = Future()
        self.is_alive = True
        self._thread = threading.Thread(
            target=self._live, args=(arguments, side, started), name="disk", daemon=True
        )
        self._thread.start()
        self._process = started.result()
        self.pid = self._process.pid

    def _live(
        self, arguments: list[str | Path], side: Path, started: Future[subprocess.Popen[bytes]]
    ) -> None:
        """Start the process and read its messages. Linux kills it when the thread that started it ends."""
        self._socket, theirs = socket.socketpair()
        with self._socket:
            try:
                with theirs:
                    process = _spawn_watcher(arguments, side, theirs.fileno())
            except Exception as error:
                started.set_exception(error)
                return
            started.set_result(process)
            self._listen()
            self.is_alive = False
            self._seized.put(None)
            self._forgotten.release()
            self._questions.put(None)
            process.wait()

    def _listen(self) -> None:
        received = bytearray()
        with contextlib.suppress(ConnectionError):
            while chunk := self._socket.recv(1 << 16):
                received += chunk
                for message in channel.take_records(received):
                    if isinstance(message, Seize):
                        self._seized.put(message)
                    elif isinstance(message, Forget):
                        self._forgotten.release()
                    elif isinstance(message, Question):
                        self._questions.put(message)
                        if not self._idle.acquire(blocking=False):  # one thread per held call
                            threading.Thread(target=self._work, name="disk", daemon=True).start()

    def _work(self) -> None:
        while (question := self._questions.get()) is not None:
            if self.is_alive:
                self._send(self._answer(question))
            self._idle.release()
        self._questions.put(None)

    def _send(self, message: Seize | Answer | Forget) -> None:
        with self._sending, contextlib.suppress(OSError):  # the tracer has ended
            self._socket.sendall(channel.encode(message))

    def seize(self, pid: int) -> None:
        self._send(Seize(pid))
        if (reply := self._seized.get()) is None:
            raise OSError("the watcher of the disk has ended; its error output says why")
        if reply.error == errno.ESRCH:
            raise ProcessLookupError(pid)
        if reply.error:
            raise UnsupportedError(f"ptrace is not allowed here ({os.strerror(reply.error)})")

    def forget(self) -> None:
        self._send(Forget())
        self._forgotten.acquire()

    def end(self) -> None:
        with contextlib.suppress(OSError):  # it has ended already
            self._socket.shutdown(socket.SHUT_WR)
        while self._thread.is_alive():
            self._process.send_signal(signal.SIGCONT)  # a pause or a throttle may stop it
            self._thread.join(0.05)


def _spawn_watcher(arguments: list[str | Path], side: Path, end: int) -> subprocess.Popen[bytes]:
    held = journal.lock(side)  # the tracer inherits it
    try:
        return subprocess.Popen(
            [sys.executable, "-Pm", __package__, *arguments, str(end), str(os.getpid())],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            cwd="/",
            env={**os.environ, "PYTHONPATH": str(IMPORT_ROOT)},
            pass_fds=[end, held],
        )
    finally:
        os.close(held)


def _launch(
    watcher: _Watcher, command: Sequence[str | Path], options: dict[str, Any]
) -> subprocess.Popen[Any]:
    ours, theirs = socket.socketpair()
    with ours:
        with theirs:
            numeric = map(str, (theirs.fileno(), watcher.pid, numbers()["seccomp"]))
            options["pass_fds"] = [*options.get("pass_fds", ()), theirs.fileno()]
            child = subprocess.Popen(
                [sys.executable, "-ISB", _LAUNCHER, *numeric, *command], **options
            )
        child.args = list(command)
        try:
            with contextlib.suppress(ConnectionError, ProcessLookupError):  # a signal has ended it
                if not ours.recv(1):
                    return child
                watcher.seize(child.pid)
                ours.sendall(seccomp_filter())
                ours.shutdown(socket.SHUT_WR)
                if failure := ours.recv(64):
                    _raise_failure(failure, command[0])
        except BaseException:
            with child:
                child.kill()
            raise
    return child


def _raise_failure(failure: bytes, program: str | Path) -> None:
    step, number = failure.split()
    reason = os.strerror(int(number))
    if step == b"exec":
        raise OSError(int(number), reason, program)
    raise UnsupportedError(f"seccomp filters are not allowed here ({reason})")
