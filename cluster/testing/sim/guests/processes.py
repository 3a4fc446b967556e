"""The processes of a user's program, in lockstep: one line in, and all lines out until `done`.

    → {"src": "n2", "dest": "n1", "body": {…}, "id": 7, "now": 412}
    ← any messages
    ← {"src": "n1", "dest": "raftdeck", "body": {"type": "done", "wake": 450, "reset": true}}

Only one process works at a time, so the load of the machine cannot change a run. A `Stopwatch` limits a step
that never ends. A start costs as much as hundreds of steps, so a process that offers `reset` serves many lives.

While the files of a node are watched, a step also stops before each of their syncs, so that a crash can come there.
"""

import contextlib
import math
import os
import re
import shlex
import signal
import subprocess
import tempfile
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Annotated, Final, override

import msgspec
import psutil

from cluster.common.closing import Closing
from cluster.common.exits import UsageError
from cluster.common.text.plain import printable
from cluster.emulator.supervisor.children.processes import INIT_TIMEOUT_S
from cluster.external.maelstrom.flood import SENT_MAX
from cluster.external.maelstrom.program import (
    ADAPTER_ERROR,
    Command,
    ended,
    environment_of,
    overrun,
    spawn,
    why_silent,
)
from cluster.external.maelstrom.wire import (
    RAFTDECK,
    Envelope,
    Head,
    LineReader,
    MistakeError,
    decode_line,
    quoted,
)
from cluster.external.workdir.mirror import Mirror
from cluster.kinds.program.find import guest_command
from cluster.testing.sim.guests.adapters.runtimes import (
    ADAPTERS,
    REFUSAL,
    UNSENT,
    AdaptedCommand,
)
from cluster.testing.sim.guests.own_files import OwnFiles, Watcher
from cluster.testing.sim.guests.plan import GuestPlan
from cluster.testing.sim.guests.stopwatch import Stopwatch
from node.system.guarded import guarded_process
from node.system.processes import waits_for_stdin
from node.system.waiting import READABLE, WRITABLE, poller

HOW_TO_OPT_IN: Final = """\
raftdeck has adapters for Python, Node.js, Rust, C, C++ and WASI, but not for other runtimes or a wrapper script.
Give --bin the program that the script starts, or compile to WASI. For Go:
  GOOS=wasip1 GOARCH=wasm go build -o node.wasm .
Any other program can opt in by itself.
In the simulator, every message has the field "now" beside "body": the time in ms. If it is there:
  1. Take all time from "now", and all randomness from the "seed" in init. Use no timer or thread.
  2. After each message, also init, write this line and flush stdout:
     {"src": NODE, "dest": "raftdeck", "body": {"type": "done", "wake": MS or null}}
  3. At the time "wake", the node gets a message of the type tick.
For an example, run: raftdeck lesson --copy skeleton. `raftdeck test` needs none of this."""
_READ_BYTES: Final = 64 << 10
_STDERR_BYTES: Final = 16 << 10
_OUTPUT_BYTES_MAX: Final = 256 << 20
"""Of one step: the longest line to each of 25 nodes."""
_LOOK_MS: Final = 50
_BUSY_SHARE: Final = 0.3
"""Of the timeout. A step under an adapter that uses so much CPU time counts as an endless loop."""
_BUSY_MESSAGES: Final = 100
"""A step that runs out of time after so many messages is busy with sending them."""
_SENDS: Final = (
    "it sent {:,} messages in it; look for a loop that sends in each iteration, because virtual time does"
    " not pass while it does"
)
_WATCHED: Final = {"RAFTDECK_WATCHED": "1", "UV_USE_IO_URING": "0"}
"""An adapter then holds no message back until the step ends. A refused io_uring would excuse each crash of Node.js."""
_AT_BREAKPOINT: Final = "; to stop at a breakpoint, use sim replay --debugger"
_ADAPTED_HANG: Final = (
    "look for an endless loop, a busy loop or a blocking call into native code;"
    " virtual time passes only while the program sleeps, or polls stdin or the clock"
    " (in Go, sleep in the default branch of a select)"
)
_ADAPTER_FAILED: Final = (
    "was stopped by an error in raftdeck's adapter, which says nothing about the program;"
    " please report it, and use `raftdeck test` meanwhile"
)
_UNPREEMPTED: Final = b"\nraftdeck: other threads cannot run. "
"""The adapter for Python writes it during a long step of a program with several threads."""
_BUSY: Final = b"It is busy here:"  # see refusals.py
_ANSWER_LOOKS: Final = 40
_WAITED: Final = re.compile(
    rb"\nraftdeck: waited on real time:(\n.*?)raftdeck: other threads could not run", re.DOTALL
)  # see real_waits.py
_WAIT_NAPS: Final = 3
"""So many samples of the `Stopwatch` without output show a wait on real time. They fit into one second."""
_READING_S: Final = 2
"""A process that reads stdin so long after its first message owes no `done`. Another thread may send it until then."""
_NO_PREEMPTION: Final = (
    "has a thread that computed for seconds without waiting, or blocked in native code. On real time the other threads would go on,"
    " but the adapter cannot interrupt it; if it waits for them, sleep for 1 ms in its loop"
)


class NotOptedInError(UsageError):
    """A program speaks the protocol, but not its extension for the simulator."""


class RefusedError(NotOptedInError):
    """A program does something that its adapter cannot put on virtual time."""


class AdapterError(MistakeError):
    """The adapter has failed, and not the program. A run that ends so is unknown."""

    def __init__(self, text: str, details: bytes) -> None:
        """`details` are lines from the adapter."""
        super().__init__("crash", text)
        lines = details.decode(errors="replace").strip().splitlines()
        self.text = "\n".join([f"{text}:", *(f"  {printable(line)}" for line in lines)])


class Done(msgspec.Struct, forbid_unknown_fields=True):
    """The end of a step. Unknown fields are refused, because a misspelt `wake` would stop all timers."""

    type: str
    wake: Annotated[float, msgspec.Meta(ge=-1e300, le=1e300)] | None = None
    reset: bool = False
    msg_id: int | None = None


_DONES: Final = msgspec.json.Decoder(Done)
_FIELDS: Final = msgspec.json.Decoder(dict[str, msgspec.Raw])
AT_SYNC: Final = Done("sync")
"""The step has not ended: the program is about to sync a file, and waits for `Process.resume`."""


def command_for(
    words: Sequence[str | os.PathLike[str]], timeout_s: float = INIT_TIMEOUT_S
) -> Command:
    """Return the command of a program whose steps may take `timeout_s` each. Raises `UsageError`."""
    return guest_command(words, timeout_s)


class Process:
    """One process of the program."""

    def __init__(
        self,
        command: Command,
        files: Path,
        opt_in_s: float = math.inf,
        *,
        variables: Mapping[str, str] | None = None,
        watcher: Watcher | None = None,
        mirror: Mirror | None = None,
        may_read_on: bool = True,
    ) -> None:
        """Start it. Raises `MistakeError`.

        Its first `done` must follow its first message within `opt_in_s`. Without `may_read_on`, it must also come
        before the process waits for its next line.
        """
        self._opt_in_s, self._silent_s, self._may_read_on = opt_in_s, 0.0, may_read_on
        self.real_wait = ""
        """Where a thread has waited on real time, and so stopped the others. The caller empties it."""
        self.can_reset = self.is_busy = self.has_stepped = False
        self.output = bytearray()
        """What it wrote to stdout in the last step."""
        self.stderr = b""
        """The end of what it wrote there, since the caller last emptied this."""
        self._command, self._reader = command, LineReader()
        self._adapter = ADAPTERS[command.adapter] if isinstance(command, AdaptedCommand) else None
        self.on_stderr: Callable[[bytes], None] = lambda _: None
        self._is_open = True
        self._watcher, self._has_rung, self._is_held = watcher, False, False
        self._unsent = b""
        command = mirror.entered(command) if mirror else command
        # Without it, Python orders a set of strings differently in each process.
        environment = {"PYTHONHASHSEED": "0"} | environment_of(command, files)
        # pdb would read the messages as its commands.
        environment |= {"PYTHONBREAKPOINT": "0", **(variables or {})}
        self._gets_now = self._adapter is None or "RAFTDECK_PROBE" in environment  # see choice.py
        if watcher is not None:
            environment |= _WATCHED
        if isinstance(command, AdaptedCommand) and command.polls:
            environment["RAFTDECK_POLLS"] = "1"
        (stdin, self._stdin), (self._stdout, stdout) = os.pipe(), os.pipe()
        self._stderr, stderr = os.pipe()
        with contextlib.ExitStack() as ending, contextlib.ExitStack() as started:
            for fd in (self._stdin, self._stdout, self._stderr, stderr):
                ending.callback(os.close, fd)
            started.callback(os.close, stdin)
            started.callback(os.close, stdout)
            if isinstance(command, AdaptedCommand):
                command = command.wrapped()
            start = subprocess.Popen if watcher is None else watcher.start
            self._child = spawn(
                command,
                environment,
                (stdin, stdout, stderr),
                lambda words, **options: ending.enter_context(
                    guarded_process(words, start, **options)
                ),
            )
            self._ending = ending.pop_all()
        self.pid = self._child.pid
        self._stopwatch = Stopwatch(self.pid)
        os.set_blocking(self._stdin, False)
        self._poll = poller()
        self._poll.register(self._stderr, READABLE)
        self._poll.register(self._stdout, READABLE)
        if watcher is not None:
            self._poll.register(watcher.bell, READABLE)

    def step(self, line: bytes) -> tuple[list[tuple[Envelope, Head]], Done]:
        """Give it a line, and return what it sends. Raises `MistakeError` and `NotOptedInError`."""
        self.is_busy = True
        self._stopwatch.restart()
        self.output.clear()
        self._write(line)
        return self._collect()

    def resume(self) -> tuple[list[tuple[Envelope, Head]], Done]:
        """Go on with a step that has returned `AT_SYNC`. Returns and raises as `step` does."""
        assert self._watcher is not None
        self._is_held = False
        self._check(0)
        self._watcher.release()
        return self._collect()

    def interrupt(self) -> None:
        """End a life that waits before a sync, if the adapter can. That is much faster than a new process."""
        if self._is_held and self._watcher and self._adapter and self._adapter.interrupt:
            self._is_held = False
            self._child.send_signal(self._adapter.interrupt)
            with contextlib.suppress(MistakeError):  # it stays busy, and so is replaced
                self._collect()
                self._watcher.release()

    def _collect(self) -> tuple[list[tuple[Envelope, Head]], Done]:
        messages: list[tuple[Envelope, Head]] = []
        while True:
            if self._has_rung and not any(fd != self._stdin for fd, _ in self._poll.poll(0)):
                self._has_rung, self._is_held = False, True  # its output has been read
                return messages, AT_SYNC
            lines = iter(self._read())
            for one in lines:
                message, head = decoded = self._decode(one)
                if head.type == "done" and message.dest == RAFTDECK:
                    return messages, self._done(message, next(lines, self._reader.rest))
                messages.append(decoded)
            self._check(len(messages))

    def _decode(self, line: bytes) -> tuple[Envelope, Head]:
        """A program that edits a request into its reply sends the simulator's `now` back. That is not its mistake."""
        try:
            return decode_line(line)
        except MistakeError as mistake:
            fields = _FIELDS.decode(line) if self._gets_now and mistake.kind == "envelope" else {}
            if fields.pop("now", None) is None:
                raise
        return decode_line(msgspec.json.encode(fields))

    def close(self) -> None:
        """Kill it and its children."""
        self._ending.close()
        if self._watcher is not None:
            self._watcher.await_end()

    def _write(self, line: bytes) -> None:
        try:
            rest = line[os.write(self._stdin, line) :]
        except BlockingIOError:
            rest = line
        except BrokenPipeError:  # `_check` finds out why
            rest = b""
        if rest and not self._unsent:
            self._poll.register(self._stdin, WRITABLE)
        elif self._unsent and not rest:
            self._poll.unregister(self._stdin)
        self._unsent = rest

    def _read(self) -> list[bytes]:
        lines = []
        for fd, _ in self._poll.poll(_LOOK_MS):
            if fd == self._stdin:
                self._write(self._unsent)
            elif fd == self._stderr:
                self.on_stderr(chunk := os.read(fd, _READ_BYTES))
                self.stderr = (self.stderr + chunk)[-_STDERR_BYTES:]
                if waited := _WAITED.search(chunk):
                    self.real_wait = waited[1].decode(errors="replace")
            elif self._watcher is not None and fd == self._watcher.bell:
                self._has_rung = bool(os.read(fd, 1))
            elif chunk := os.read(fd, _READ_BYTES):
                self.output += chunk
                self._stopwatch.naps = 0  # it may have waited for room in the pipe
                lines = self._reader.feed(chunk)
            else:
                self._is_open = False
                self._poll.unregister(fd)
        return lines

    def _done(self, message: Envelope, later: bytes | bytearray) -> Done:
        if later and later.strip():
            text = f"wrote {quoted(bytes(later))} after done; end each step with exactly one done"
            raise MistakeError("envelope", text)
        try:
            done = _DONES.decode(message.body)
        except msgspec.DecodeError as error:
            raise MistakeError(
                "envelope",
                f"sent an invalid done ({error!s:.100}): {quoted(bytes(message.body))}; it may"
                " have wake (a time in ms, or null) and reset (true or false)",
            ) from None
        self.is_busy, self.has_stepped = False, True
        # An adapter withdraws its offer to get a new process.
        self.can_reset = done.reset or (self.can_reset and self._adapter is None)
        return done

    def _refusal(self) -> RefusedError | None:
        _, is_refused, why = self.stderr.partition(REFUSAL)
        if not is_refused:
            return None
        text = "\n".join(map(printable, why.decode(errors="replace").splitlines()))
        return RefusedError(
            f"{shlex.join(self._command.arguments)} does not run on virtual time: {text}\n"
            "`raftdeck test` runs it on real time."
        )

    def _adapter_error(self, code: int) -> AdapterError | None:
        if code < 0 and self._adapter is ADAPTERS["WASI"]:  # a module cannot raise a signal
            return AdapterError(_ADAPTER_FAILED, f"wasmtime {ended(code)}".encode())
        _, has_failed, details = self.stderr.partition(ADAPTER_ERROR)
        return AdapterError(_ADAPTER_FAILED, details) if has_failed and self._adapter else None

    def _has_time(self, messages: int) -> bool:
        watch, limit_s = self._stopwatch, self._command.init_timeout_s
        watch.update()
        if not messages or self._reader.rest:
            self._silent_s = watch.elapsed_s
        if self._adapter and watch.computed_s > _BUSY_SHARE * limit_s:
            return False
        is_late = not self._may_read_on and watch.elapsed_s > self._silent_s + _READING_S
        if is_late and waits_for_stdin(self.pid):
            return False
        return watch.elapsed_s < min(limit_s, self._silent_s + self._opt_in_s)

    def _ask_where(self) -> None:
        """Let the adapter for Python report a step that blocks, as it does by itself for one that computes."""
        if _BUSY in self.stderr:
            return
        with contextlib.suppress(psutil.Error, MistakeError):
            for life in psutil.Process(self.pid).children():
                life.send_signal(signal.SIGPROF)
                for _ in range(_ANSWER_LOOKS):
                    if _BUSY not in self.stderr:
                        self._read()

    def _look_for_real_wait(self) -> None:
        """Let the adapter for Python report a step that sleeps. Under a debugger, that is a breakpoint."""
        if self._stopwatch.naps < _WAIT_NAPS or self._command.init_timeout_s == math.inf:
            return
        self._stopwatch.naps = 0
        if self._adapter is ADAPTERS["Python"]:
            with contextlib.suppress(psutil.Error):
                for life in psutil.Process(self.pid).children():
                    life.send_signal(signal.SIGVTALRM)

    def _check(self, messages: int) -> None:
        """Raise if the step cannot end."""
        if self._reader.is_overrun:
            raise overrun(self._reader)
        if (code := self._child.poll()) is not None:
            self._read()
            before, _, rest = self.stderr.partition(UNSENT)
            unsent, _, after = rest.partition(b"\n")
            self.stderr = before + after
            output = self._reader.rest if self._adapter else self.output
            raise (
                self._refusal() or self._adapter_error(code) or ended(code, bytes(output) + unsent)
            )
        is_endless = messages > SENT_MAX or len(self.output) > _OUTPUT_BYTES_MAX
        is_cut_off = self._reader.rest or not self._is_open
        if not is_endless and self._has_time(messages):
            self._look_for_real_wait()
            return
        if self._adapter is ADAPTERS["Python"] and not (is_endless or is_cut_off):
            self._ask_where()
        if self._adapter and _UNPREEMPTED in self.stderr:
            raise AdapterError(_NO_PREEMPTION, self.stderr.partition(_UNPREEMPTED)[2])
        if self._adapter and not (is_endless or is_cut_off):
            advice = _SENDS.format(messages) if messages > _BUSY_MESSAGES else _ADAPTED_HANG
            raise MistakeError(
                "silent", f"was busy with one step for seconds; {advice}{_AT_BREAKPOINT}"
            )
        if messages and not self.has_stepped and not is_cut_off:
            raise NotOptedInError(
                f"{shlex.join(self._command.arguments)} does not run on virtual time: it sent no done"
                f" after init.\n{HOW_TO_OPT_IN}"
            )
        advice = why_silent(self._reader if self._is_open else None, "init_ok")
        waited = f"within {self._command.init_timeout_s:g} s"
        if not self.has_stepped:
            raise MistakeError("init", f"did not answer init {waited}; {advice}")
        if is_endless:
            raise MistakeError(
                "silent", "sends messages endlessly in one step; look for an endless loop"
            )
        if not is_cut_off:
            advice = (
                "send done after every message and flush stdout; look for an endless loop,"
                " or a wait for another message"
            )
        raise MistakeError(
            "silent", f"did not send done {waited} of real time; {advice}{_AT_BREAKPOINT}"
        )


class Processes(Closing):
    """The processes and directories of all nodes, for one run after another."""

    def __init__(
        self, command: Command, *, reuse: bool = True, without: Sequence[str] = ()
    ) -> None:
        """Without `reuse`, every life gets a new process, whatever the program offers. See `Mirror` for `without`."""
        self.command, self.reuse = command, reuse
        self.started = self.resets = 0
        self._root = tempfile.TemporaryDirectory(prefix="raftdeck-sim-")
        self.mirror = Mirror(command, Path(self._root.name), without)
        self._running: dict[int, Process] = {}
        self._own_files: dict[int, OwnFiles] = {}
        self._adapter = ADAPTERS[command.adapter] if isinstance(command, AdaptedCommand) else None
        self._cuts_files = self.is_watching = False
        self._files_version = 1
        self.has_missed_files = False
        """Whether this run needs a tracer and has none, so that it must be repeated.

        A tracer slows every step, so only a program that has shown files gets one.
        """

    def begin_run(self, plan: GuestPlan) -> None:
        """Prepare for a plan. The files are watched from the run after the first that has missed some."""
        self.mirror.deliver()
        # A program that resets itself may still need the files that it made at its start.
        has_lost_files = self.mirror.restore() and self._adapter is None
        while self._running and (self.has_missed_files or has_lost_files):
            self._running.popitem()[1].close()
        self.is_watching |= self.has_missed_files
        self.has_missed_files = False
        self._cuts_files, self._files_version = plan.cuts_files, plan.own_files_version

    def begin_life(self, node: int) -> Process:
        """Return a process that waits for `init`. Raises `MistakeError`."""
        files = self.files_of(node)
        if self.is_watching:
            files.watch(self._files_version, stops_at_syncs=self._cuts_files)
        if node in self._running:
            self.resets += 1
        else:
            self._running[node] = self._start(node)
            self.started += 1
        return self._running[node]

    def end_life(self, node: int) -> None:
        """Keep a process only if a reset equals a kill. Most resets do not drop the buffers and locks of files."""
        if (process := self._running.get(node)) is None:
            return
        process.interrupt()
        is_used = self.files_of(node).is_used
        self.has_missed_files |= is_used and self._cuts_files and not self.is_watching
        keeps_files = is_used and not (self._adapter and self._adapter.closes_files)
        if not (self.reuse and process.can_reset) or process.is_busy or keeps_files:
            self._running.pop(node).close()

    def end_run(self, node: int) -> None:
        """End a node's life, and remove its files."""
        self.end_life(node)
        files = self.files_of(node)
        files.erase()
        # A program that resets itself may still need the temporary files from its start.
        if self._adapter or node not in self._running:
            files.erase_scratch()

    def files_of(self, node: int) -> OwnFiles:
        """Return the directories of a node."""
        if node not in self._own_files:
            self._own_files[node] = OwnFiles(Path(self._root.name, str(node)))
        return self._own_files[node]

    def has_files(self, node: int) -> bool:
        """Tell whether a node has put anything into its own directory."""
        return self.files_of(node).has_any

    def has_written_elsewhere(self) -> bool:
        """Tell whether a node has a file in its temporary or its current directory, which no power cut reaches."""
        return any(x.has_scratch for x in self._own_files.values()) or self.mirror.has_written

    @override
    def close(self) -> None:
        """Kill all processes, and remove their files."""
        while self._running:
            self._running.popitem()[1].close()
        while self._own_files:
            self._own_files.popitem()[1].close()
        self.mirror.deliver()
        self._root.cleanup()

    def _start(self, node: int, variables: Mapping[str, str] | None = None) -> Process:
        files = self.files_of(node)
        variables = {**files.variables, **(variables or {})}
        return Process(
            self.command, files.path, variables=variables, watcher=files.watcher, mirror=self.mirror
        )
