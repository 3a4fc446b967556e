"""The tracer: a process with one thread that traces all processes of a program.

It is a process of its own, because any `waitpid` of its owner would take away the stops of ptrace. A call that is an
operation passes three stations. While the disk has faults, the owner is asked about them. Then the call waits for its
*turn*: changes run one at a time, so that their order and their old data are exact. With the turn, the owner's hook is
asked, and the call runs. A sync gives the turn back when it starts, unless there is a hook. On an emulated disk,
a sync then waits, without the turn, until the owner says that its time is over. So does a write from time to time.

When the owner closes the socket, the tracer kills the program and ends. When the tracer dies, the kernel does so.

A program can notice the tracer. A signal never makes a disk call fail with EINTR, but an ignored signal can interrupt
`epoll_wait`, as under strace. A removed file that is not empty keeps one link until its removal is durable.
"""

import contextlib
import errno
import fcntl
import os
import signal
import socket
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from cluster.external.tracer import channel, ptrace, short, statfs
from cluster.external.tracer.all_files import MappingList
from cluster.external.tracer.calls import ASYNCHRONOUS, FOREIGN, Mode, numbers
from cluster.external.tracer.control_block import (
    ASK_FAULTS,
    ASK_TIME,
    ControlBlock,
    DoubtError,
    Word,
)
from cluster.external.tracer.journal import HOOK_SLACK_BYTES, Journal, Notes, read_notes
from cluster.external.tracer.mappings import FILES_MAX, Mappings
from cluster.external.tracer.operations import Arguments, Call, Reader
from cluster.external.tracer.outside import Outside
from cluster.external.tracer.recorder import Recorder
from cluster.external.tracer.records import (
    PAGE,
    SYNC_KINDS,
    Answer,
    Forget,
    Inode,
    Operation,
    Question,
    Seize,
    Topic,
)
from cluster.external.tracer.untested import Untested

STOPS_AT_ONCE: Final = 64
"""After so many stops, the tracer looks for messages of its owner."""
UNTOLD_BYTES_MAX: Final = 256 << 10
"""An emulated disk hears of buffered writes together, because a question for each would slow the program down."""
_MAIL: Final = signal.SIGUSR1
"""The socket and inotify send this. Its number is below SIGCHLD's, so a busy program cannot keep it waiting."""
_WAKERS: Final = {signal.SIGCHLD, _MAIL}
_F_SETSIG: Final = 10
_STOP_SIGNALS: Final = (signal.SIGSTOP, signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU)


@dataclass(slots=True)
class _Held:
    """A thread in an operation."""

    thread: int
    name: str
    arguments: Arguments
    call: Call
    began_ns: int
    faults: Answer | None = None
    """What the owner has said about the faults."""
    freed_ns: int = 0
    """When the faults let it go on."""
    is_asked: bool = False
    result: int = 0
    restore: Callable[[], None] | None = None
    """Gives a shortened write its arguments back."""


def _signal_mail(descriptor: int) -> None:
    fcntl.fcntl(descriptor, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(descriptor, _F_SETSIG, _MAIL)
    fcntl.fcntl(descriptor, fcntl.F_SETFL, os.O_ASYNC | os.O_NONBLOCK)


class Tracer:
    """The state of the tracer's process."""

    def __init__(self, root: Path, side: Path, mode: Mode, owner: socket.socket) -> None:
        self._root, self._side, self._mode, self._owner = root, side, mode, owner
        self._control_block = ControlBlock(side)
        self._words = self._control_block.words
        try:
            notes = read_notes(root, side)
        except DoubtError as error:  # the program can still run
            self._control_block.cast_doubt(str(error))
            notes = Notes()
        self._outside = Outside(side, self._control_block.note_outside, _signal_mail)
        self._unwatched = MappingList(side)
        self._mappings = Mappings(
            str(root),
            FILES_MAX if mode == "mapped" else 0,
            partial(self._control_block.note_untested, Untested.MAPPED),
            self._unwatched.add,
        )
        self._begin_journal(notes)
        self._number = max((note.operation.number for note in notes.all()), default=0)
        self._names = {number: name for name, number in numbers().items()}
        self._threads: set[int] = set()
        self._held: dict[int, _Held] = {}
        """By thread, oldest first."""
        self._asked: dict[int, tuple[_Held, Callable[[_Held, Answer], None]]] = {}
        """By ticket, with what follows the answer."""
        self._tickets = 0
        self._untold: list[tuple[Inode, int, int]] = []
        self._queue: deque[_Held] = deque()
        self._turn: _Held | None = None
        self._received, self._unsent = bytearray(), bytearray()

    def _begin_journal(self, notes: Notes) -> None:
        self._journal = Journal(self._side, notes)
        self._mappings.clear()
        self._unwatched.clear()
        self._recorder = Recorder(self._root, self._journal, self._control_block, self._mappings)
        self._reader = Reader(
            str(self._root), notes, self._follow, outside=self._outside, mappings=self._mappings
        )

    def run(self) -> None:
        """Serve until the owner hangs up, and then end the program."""
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_BLOCK, _WAKERS)
        _signal_mail(self._owner.fileno())
        has_mail = True
        while not has_mail or self._serve_owner():
            has_mail = self._serve_threads() or signal.sigwait(_WAKERS) == _MAIL
        self._kill_all()

    def _kill_all(self) -> None:
        for thread in self._threads:
            with contextlib.suppress(ProcessLookupError):
                os.kill(thread, signal.SIGKILL)
        with contextlib.suppress(ChildProcessError):  # nobody is left
            while True:
                thread, status = os.waitpid(-1, ptrace.ALL_THREADS)
                if os.WIFSTOPPED(status):  # it was being born
                    os.kill(thread, signal.SIGKILL)
        if self._turn is not None:
            self._recorder.abandon(self._turn.thread, self._turn.call)
        self._note_last_stores()

    def _note_last_stores(self) -> None:
        try:
            self._number = self._recorder.note_stores(self._number)
        except OSError as error:
            self._control_block.cast_doubt(f"the watcher could not compare a mapped file: {error}")
        self._mappings.clear()

    # ---- the owner ---------------------------------------------------------------------------

    def _serve_owner(self) -> bool:
        """Exchange messages. Return False once the owner has hung up."""
        self._outside.poll()
        try:
            with contextlib.suppress(ConnectionError):  # the owner has died
                while chunk := self._owner.recv(1 << 16):
                    self._received += chunk
        except BlockingIOError:
            for message in channel.take_records(self._received):
                if isinstance(message, Seize):
                    self._seize(message.pid)
                elif isinstance(message, Answer):
                    self._answered(message)
                elif isinstance(message, Forget):
                    self._journal.close()
                    self._begin_journal(Notes())
                    self._begin_life()
                    self._send(channel.encode(message))
            self._send(b"")
            return True
        return False

    def _send(self, frame: bytes) -> None:
        self._unsent += frame
        if self._unsent:
            with contextlib.suppress(BlockingIOError, ConnectionError):  # a signal follows
                del self._unsent[: self._owner.send(self._unsent)]

    def _seize(self, pid: int) -> None:
        try:
            ptrace.seize(pid)
        except OSError as error:
            self._send(channel.encode(Seize(pid, error.errno or 0)))
            return
        self._outside.ignore_output(pid)
        if not self._threads:
            self._begin_life()
        self._threads.add(pid)
        self._words[Word.IS_RUNNING] = 1
        self._send(channel.encode(Seize(pid)))

    def _begin_life(self) -> None:
        try:
            self._outside.begin_life()
        except OSError as error:
            self._control_block.cast_doubt(
                f"the program has written files outside its directory, which cannot be followed ({error});"
                " raise the limits in /proc/sys/fs/inotify"
            )

    def _ask(self, held: _Held, asks: Topic, then: Callable[[_Held, Answer], None]) -> None:
        self._tickets += 1
        self._asked[self._tickets] = held, then
        held.is_asked = True
        question = Question(self._tickets, held.call.operation, asks, held.call.handle)
        if asks == "time":
            question.asked_ns = held.freed_ns or held.began_ns
            question.writes, self._untold = tuple(self._untold), []
        elif held.name in ("fsync", "fdatasync"):
            question.handle = f"/proc/{held.thread}/fd/{held.arguments[0] & 0xFFFF_FFFF}"
        elif held.name == "fallocate":
            question.allocation = tuple(held.arguments[1:4])
        self._send(channel.encode(question))

    def _answered(self, answer: Answer) -> None:
        held, then = self._asked.pop(answer.ticket)
        held.is_asked = False
        if self._held.get(held.thread) is held:
            try:
                then(held, answer)
            except Exception as error:
                self._failed(held.thread, error)
        else:  # it was killed
            self._end_turn(held)
        self._pass_turn()

    # ---- the program -------------------------------------------------------------------------

    def _serve_threads(self) -> bool:
        """Handle the threads that have stopped or ended. Return whether more may be waiting."""
        for _ in range(STOPS_AT_ONCE):
            try:
                thread, status = os.waitpid(-1, ptrace.ALL_THREADS | os.WNOHANG)
            except ChildProcessError:
                self._note_last_stores()
                self._words[Word.IS_RUNNING] = 0
                return False
            if not thread:
                return False
            try:
                self._handle(thread, status)
            except Exception as error:
                self._failed(thread, error)
            if self._queue:
                self._pass_turn()
        return True

    def _handle(self, thread: int, status: int) -> None:
        event, number = status >> 16, status >> 8 & 0xFF
        if event == ptrace.EVENT_SECCOMP:
            self._enter(thread)
        elif not os.WIFSTOPPED(status):
            self._bury(thread)
        elif number == ptrace.CALL_ENDED:
            self._leave(self._held[thread], ptrace.result(thread))
        else:
            if event == ptrace.EVENT_EXEC:  # the thread takes the id of its process
                self._bury(thread)
                self._bury(ptrace.former_id(thread))
            self._threads.add(thread)
            if event == ptrace.EVENT_STOP and number in _STOP_SIGNALS:
                ptrace.leave_stopped(thread)
            else:
                ptrace.resume(thread, 0 if event else number)

    def _failed(self, thread: int, error: Exception) -> None:
        """Let a thread go on whose call could not be handled. Unless it was killed, that is a reason for doubt."""
        try:
            ptrace.result(thread)
        except ProcessLookupError:
            return  # `_bury` follows
        if isinstance(error, DoubtError):
            self._control_block.cast_doubt(str(error))
        elif isinstance(error, PermissionError) and str(error.filename).startswith("/proc/"):
            self._control_block.cast_doubt(
                "a process of the program cannot be inspected; it may have called"
                " prctl(PR_SET_DUMPABLE), or its file may not be readable"
            )
        else:
            self._control_block.cast_doubt(f"the watcher could not follow a call: {error!r}")
        if thread in self._held:
            self._release(self._held[thread])
        with contextlib.suppress(ProcessLookupError):
            ptrace.resume(thread)

    def _bury(self, thread: int) -> None:
        self._threads.discard(thread)
        if held := self._held.get(thread):
            self._release(held)
            try:
                self._recorder.abandon(thread, held.call)
            except OSError as error:
                self._control_block.cast_doubt(f"the watcher could not write its journal: {error}")

    def _follow(self, handle: str, path: str) -> None:
        self._words[Word.MAPPED_FILES] += 1
        self._mappings.follow(handle, path)

    # ---- an operation ------------------------------------------------------------------------

    def _enter(self, thread: int) -> None:
        arguments = ptrace.entry(thread)
        self._outside.poll()  # a read comes before what the program does next
        if (name := self._names.get(arguments[6])) is None:
            raise DoubtError(
                "the program makes system calls of another architecture, such as 32-bit x86"
                if arguments[6] == FOREIGN
                else "the program's own seccomp filter expects a tracer"
            )
        if name in ASYNCHRONOUS:
            self._control_block.note_refused(name)
            ptrace.skip_call(thread, -errno.ENOSYS)
            return
        if name in statfs.CALLS:
            self._enter_statfs(thread, name, arguments)
            return
        if (call := self._reader.read(thread, name, arguments)) is None:
            ptrace.resume(thread)
            return
        held = self._held[thread] = _Held(thread, name, arguments, call, time.monotonic_ns())
        self._words[Word.OPERATIONS] += 1
        if len(self._held) == 1:
            self._words[Word.OLDEST_NS] = held.began_ns
        if self._words[Word.ASKS] & ASK_FAULTS:
            self._ask(held, "faults", self._apply_faults)
        elif self._turn is None:
            self._take_turn(held)
        else:
            self._queue.append(held)

    def _enter_statfs(self, thread: int, name: str, arguments: Arguments) -> None:
        """It needs no turn, and is not counted. Like a sync, it has nothing to undo if its thread dies."""
        may_be_full = self._words[Word.ASKS] & ASK_FAULTS or self._words[Word.HAS_HOOK]
        if may_be_full and self._reader.measures_ours(thread, name, arguments[0]):
            call = Call(Operation("sync", "."))
            self._held[thread] = _Held(thread, name, arguments, call, time.monotonic_ns())
            ptrace.run_call(thread)
        else:
            ptrace.resume(thread)

    def _leave_statfs(self, held: _Held, answer: Answer) -> None:
        if held.result == 0:
            statfs.lower(held.thread, held.arguments[1], answer)
        self._return(held)

    def _apply_faults(self, held: _Held, answer: Answer) -> None:
        if not self._refuses(held, answer):
            held.faults, held.freed_ns = answer, time.monotonic_ns()
            self._queue.append(held)

    def _refuses(self, held: _Held, answer: Answer) -> bool:
        """Fail a call if the answer says so, and return whether it did."""
        if not answer.error and (not answer.room or held.name in short.COUNTS):
            return False
        self._release(held)
        ptrace.skip_call(held.thread, -(answer.error or errno.ENOSPC))
        return True

    def _pass_turn(self) -> None:
        while self._turn is None and self._queue:
            held = self._queue.popleft()
            if self._held.get(held.thread) is not held:
                continue
            try:  # other operations have run since the call was read
                if call := self._reader.read(held.thread, held.name, held.arguments):
                    held.call = call
                    self._take_turn(held)
                else:
                    self._return(held)
            except Exception as error:
                self._failed(held.thread, error)

    def _take_turn(self, held: _Held) -> None:
        self._turn = held
        self._number = self._recorder.note_stores(self._number, held.call.operation) + 1
        self._mappings.sweep(self._threads)
        held.call.operation.number = self._number
        if self._words[Word.HAS_HOOK]:
            self._journal.slack_bytes = HOOK_SLACK_BYTES
            self._ask(held, "hook", self._run)
        else:
            self._run(held)

    def _run(self, held: _Held, answer: Answer | None = None) -> None:
        call = held.call
        if answer and self._refuses(held, answer):
            return
        if self._mode != "all" and call.is_skippable:
            self._count_sync(held)
            self._release(held)
            ptrace.skip_call(held.thread, 0)
            return
        if room := (answer and answer.room) or (held.faults and held.faults.room):
            held.restore = short.shorten(held.thread, held.name, held.arguments, room)
        self._recorder.before(held.thread, call)
        ptrace.run_call(held.thread)
        is_sync = call.operation.kind in SYNC_KINDS
        if held.name == "splice" or (is_sync and not self._words[Word.HAS_HOOK]):
            self._end_turn(held)  # a splice may wait for another thread of the program

    def _leave(self, held: _Held, result: int) -> None:
        held.result, operation = result, held.call.operation
        if held.name in statfs.CALLS:
            self._ask(held, "space", self._leave_statfs)
            return
        if held.restore:
            held.restore()
        if operation.kind not in SYNC_KINDS:
            self._recorder.after(held.thread, held.call, result)
        if operation.is_synchronous and result > 0:  # the power can fail in its second half too
            sync = replace(operation, kind="sync")
            held.call = Call(sync)
            if self._words[Word.HAS_HOOK] and held is self._turn:
                sync.number = self._number = self._number + 1
                self._ask(held, "hook", self._finish)
                return
        if self._words[Word.ASKS] & ASK_TIME and self._must_wait(held):
            self._end_turn(held)
            self._ask(held, "time", self._finish)
        else:
            self._finish(held)

    def _must_wait(self, held: _Held) -> bool:
        """Note a call that has ended for the emulated disk, and tell whether to ask the owner now."""
        operation = held.call.operation
        if held.result > 0 and (operation.kind == "write" or operation.is_synchronous):
            self._untold.append((operation.inode, operation.offset, held.result))
        if operation.kind in SYNC_KINDS:
            return held.result >= 0 and not (held.faults and held.faults.lies)
        untold = sum(max(PAGE, size) for _, _, size in self._untold)
        return operation.kind == "write" and untold >= UNTOLD_BYTES_MAX

    def _finish(self, held: _Held, _: Answer | None = None) -> None:
        # An msync that meets unmapped addresses fails, but has synced the others.
        if held.call.operation.kind in SYNC_KINDS and (held.result >= 0 or held.name == "msync"):
            self._count_sync(held)
        self._end_turn(held)
        if held.faults and held.faults.asks_after and held.result >= 0:
            self._ask(held, "faults after", self._return)
        else:
            self._return(held)

    def _count_sync(self, held: _Held) -> None:
        size = 0 if held.faults and held.faults.lies else self._recorder.synced(held.call)
        self._control_block.count_sync(time.monotonic_ns() - held.began_ns, size)

    def _return(self, held: _Held, answer: Answer | None = None) -> None:
        self._release(held)
        if answer and answer.error:
            ptrace.set_result(held.thread, -answer.error)
        ptrace.resume(held.thread)

    def _end_turn(self, held: _Held) -> None:
        if self._turn is held and not held.is_asked:  # a hook stays alone, even if its thread dies
            self._turn = None

    def _release(self, held: _Held) -> None:
        del self._held[held.thread]
        self._end_turn(held)
        oldest = next(iter(self._held.values()), None)
        self._words[Word.OLDEST_NS] = oldest.began_ns if oldest else 0
