"""Runs an unchanged Python program on virtual time: `python python.py PACKAGES SCRIPT|-m MODULE ARGUMENTS`.

This file runs in the user's interpreter (3.9 or newer), so it imports nothing of raftdeck. It replaces the
public functions that tell the time, draw random numbers or wait. When the whole program waits, the step is done.
The standard library copies some of these functions when it is imported, so most imports here come late.

Each life is a fork of a process that has never run the program. Threads become greenlets of gevent, whose
event loop is `Scheduler`. If the interpreter has no gevent, it tries raftdeck's, in the directory PACKAGES.
"""

from __future__ import annotations

import atexit
import builtins
import functools
import gc
import heapq
import importlib
import io
import itertools
import json
import os
import select  # noqa: TID251 - its functions are replaced here
import signal
import sys
import time
import traceback
import types
from collections import deque
from collections.abc import Callable
from os import read, write
from signal import setitimer
from typing import Any, Final, NoReturn

MS: Final = 1_000_000
EPOCH_NS: Final = 1_700_000_000_000 * MS
UPTIME_NS: Final = 1_000_000 * MS
POLLS_MAX: Final = 100_000  # in one step; a busy loop needs about a second for them
LONG_STEP_S: Final = 2
CHUNK_BYTES: Final = 64 << 10
PID_MIN: Final = 1 << 23  # above every real process id
DONE: Final = b'{"src":"%b","dest":"raftdeck","body":{"type":"done","wake":%b,"reset":true}}\n'
BUSY: Final = "it polls in a busy loop, in which no virtual time passes; sleep in that loop, or wait with a timeout"
SOCKET: Final = "it uses a socket; send all messages through stdin and stdout"
PROCESS: Final = "it starts another process; do that work in the node's own process"
ALARM: Final = "it uses a signal as a timer; sleep instead, or wait with a timeout"
THREADS: Final = (
    "it uses threads, which need gevent; install raftdeck's extra [threads], or if raftdeck runs on"
    f" another version of Python: {sys.executable} -m pip install gevent"
)
REFUSED: Final = {  # audit events, and imported modules
    **dict.fromkeys(("socket.bind", "socket.connect", "socket.sendto"), SOCKET),
    **dict.fromkeys(("subprocess.Popen", "os.system", "os.fork", "os.exec"), PROCESS),
    **dict.fromkeys(("os.posix_spawn", "multiprocessing.resource_tracker"), PROCESS),
    **dict.fromkeys(("uvloop", "trio"), "its event loop waits in the kernel; use that of asyncio"),
}
Function = Callable[..., Any]


def refuse(why: str) -> NoReturn:
    """End the process with a reason. An exception could be caught by the program."""
    write(2, f"\nraftdeck cannot simulate this: {why}\n{location()}".encode())
    os._exit(1)


def location() -> str:
    """Return the program's innermost calls."""
    hidden = (__file__, os.path.dirname(os.__file__), "<frozen")
    frames = [one for one in traceback.extract_stack() if not one.filename.startswith(hidden)]
    return "".join(traceback.format_list(frames[-3:]))


def patch(owner: object, **attributes: Any) -> None:
    """Replace attributes. Like the built-in that it replaces, a module's function never becomes a method."""
    for name, value in attributes.items():
        is_builtin = isinstance(owner, types.ModuleType) and isinstance(value, types.FunctionType)
        setattr(owner, name, value.__call__ if is_builtin else value)


class Lockstep:
    """The exchange with the simulator: the program's input, output and time."""

    def __init__(self) -> None:
        self.lines = os.fdopen(os.dup(0), "rb")
        os.dup2(os.pipe()[0], 0)  # the program's stdin is a pipe, but its data is in `inbox`
        self.inbox, self.outbox = bytearray(), bytearray()
        self.now_ms = self.clock_ns = self._polls = 0
        self._name, self._parent, self._phase_ns = b"", -1, 0

    def begin(self, line: bytes, parent: int) -> int:
        """Take an `init`, and return its seed. The next `init` goes to the pipe `parent`."""
        init = json.loads(line)
        seed: int = init["body"].pop("seed")
        self._name, self._parent, self._phase_ns = init["dest"].encode(), parent, seed % (MS // 2)
        self.now_ms = init.pop("now")
        self.clock_ns = self.now_ms * MS + self._phase_ns
        self.inbox += json.dumps(init, separators=(",", ":")).encode() + b"\n"
        return seed

    def read_clock(self) -> int:
        """Return the time in ns. A reading takes 1 µs, because programs use timestamps as unique ids."""
        self._polls += 1
        if self._polls > POLLS_MAX:
            refuse(BUSY)
        if self.clock_ns < (self.now_ms + 2) * MS:
            self.clock_ns += 1000
        return self.clock_ns

    def send(self, chunk: bytes) -> int:
        """Collect output, so that the simulator wakes only once in a step."""
        self.outbox += chunk
        if len(self.outbox) > CHUNK_BYTES:
            self.flush()
        return len(chunk)

    def flush(self, last: bytes = b"") -> None:
        """Write all complete lines, and then `last`."""
        end = self.outbox.rfind(b"\n") + 1
        rest = self.outbox[:end] + last
        del self.outbox[:end]
        while rest:
            try:
                del rest[: write(1, rest)]
            except BlockingIOError:
                os.set_blocking(1, True)

    def next_step(self, wake_ms: int | None) -> None:
        """End this step, and wait for the next. A new `init` ends the process."""
        self.flush(DONE % (self._name, b"null" if wake_ms is None else b"%d" % wake_ms))
        line = self.lines.readline()
        body = json.loads(line)["body"] if b'"node_ids"' in line else {}
        if not line or (body.get("type") == "init" and "seed" in body):
            write(self._parent, line)
            os._exit(0)
        message, _, now = line.rpartition(b',"now":')
        self.now_ms, self._polls = int(now[:-2]), 0
        setitimer(signal.ITIMER_PROF, LONG_STEP_S)
        self.clock_ns = max(self.clock_ns, self.now_ms * MS + self._phase_ns)
        if not message.startswith(b'{"src":"raftdeck"'):
            self.inbox += message + b"}\n"


class Call:
    """A scheduled call. It implements gevent's `ICallback` and `IWatcher`."""

    def __init__(self, seconds: float = 0) -> None:
        self.seconds = seconds
        self.callback: Function | None = None
        self.args: tuple[Any, ...] = ()
        self.number = -1

    def __bool__(self) -> bool:
        return self.callback is not None

    pending = active = property(__bool__)

    def start(self, callback: Function, *args: Any, **_: object) -> None:
        """Start it as a timer."""
        self.callback, self.args = callback, args
        scheduler.add_timer(self)

    def stop(self, *_: object) -> None:
        """Cancel it."""
        self.callback, self.args, self.number = None, (), -1

    def __enter__(self) -> Call:
        return self

    close = __exit__ = stop


class Scheduler:
    """Decides what runs next. It implements the part of gevent's `ILoop` that threads need."""

    default = True
    error_handler: Any = None
    gevent: Any = None
    is_in_job = False
    """Whether a job of an executor runs without gevent. It cannot wait then."""

    def __init__(self) -> None:
        self._ready: deque[Call] = deque()
        self._timers: list[tuple[int, int, int, Call]] = []
        self._numbers = itertools.count()
        self.conditions: list[tuple[Function, Function]] = []
        """Pairs of a test, and what to call with its result once that is true."""

    def run_callback(self, function: Function, *args: Any) -> Call:
        """Call a function within this step."""
        self._ready.append(call := Call())
        call.callback, call.args = function, args
        return call

    run_callback_threadsafe = run_callback

    def timer(self, after: float, *_: object, **__: object) -> Call:
        """Return a timer that has not started."""
        return Call(after)

    def update_now(self) -> None:
        """Do nothing, because the time is always current."""

    def add_timer(self, call: Call) -> None:
        """Schedule a call. Any delay lasts at least until the next ms."""
        due_ns = lockstep.read_clock() + int(min(call.seconds, 1e9) * 1e9)
        due_ms = max(due_ns // MS, lockstep.now_ms + 1) if call.seconds > 0 else lockstep.now_ms
        call.number = next(self._numbers)
        heapq.heappush(self._timers, (due_ms, due_ns, call.number, call))

    def run(self) -> NoReturn:
        """Run as gevent's hub."""
        while True:
            try:
                self._advance()
            except BaseException:
                self.error_handler.handle_error(None, *sys.exc_info())

    def wait(self, test: Function | None, seconds: float | None = None) -> Any:
        """Block the caller until `test` returns something true, and return that; None after `seconds`."""
        if self.is_in_job:
            refuse(THREADS)
        results: list[Any] = []
        wake = self.gevent.getcurrent().switch if self.gevent else results.append
        if test is not None:
            self.conditions.append((test, wake))
        timer = Call(seconds or 0)
        if seconds is not None:
            timer.start(wake, None)
        try:
            if self.gevent:
                return self.gevent.get_hub().switch()
            while not results:
                self._advance()
            return results[0]
        finally:
            timer.stop()
            if test is not None and (test, wake) in self.conditions:
                self.conditions.remove((test, wake))

    def poll(self, test: Function, seconds: float | None) -> Any:
        """Like `wait`, but return at once if possible."""
        if seconds == 0:
            lockstep.read_clock()
            if not self._ready and not (self.conditions and lockstep.inbox):
                return test()
        return test() or self.wait(test, seconds)

    def _advance(self) -> None:
        if self._ready:
            return self._call(self._ready.popleft())
        for index, (test, wake) in enumerate(self.conditions):
            if result := test():
                del self.conditions[index]
                wake(result)
                return None
        timers = self._timers
        while timers and timers[0][2] != timers[0][3].number:
            heapq.heappop(timers)
        if not timers or timers[0][0] > lockstep.now_ms:
            return lockstep.next_step(timers[0][0] if timers else None)
        _, due_ns, _, call = heapq.heappop(timers)
        lockstep.clock_ns = max(lockstep.clock_ns, due_ns)
        return self._call(call)

    def _call(self, call: Call) -> None:
        callback, call.callback = call.callback, None
        if callback is not None:
            callback(*call.args)


def is_stdin(file: Any) -> bool:
    """Tell whether a file or descriptor is stdin or a duplicate of it."""
    fd = file if isinstance(file, int) else file.fileno()
    return fd == 0 or os.path.sameopenfile(fd, 0)


def read_stdin(size: int) -> bytes:
    """Do what `os.read` does."""
    inbox = lockstep.inbox
    if not inbox and os.get_blocking(0):
        scheduler.wait(inbox.__len__)
    elif not inbox:
        lockstep.read_clock()
        raise BlockingIOError
    chunk = bytes(inbox[:size])
    del inbox[:size]
    return chunk


class Stdin(io.FileIO):
    """The file below `sys.stdin`."""

    read, readall = io.RawIOBase.read, io.RawIOBase.readall  # type: ignore[assignment]  # they call readinto

    def readinto(self, buffer: Any) -> Any:
        """Wait for input on virtual time."""
        try:
            chunk = read_stdin(len(buffer))
        except BlockingIOError:
            return None
        buffer[: len(chunk)] = chunk
        return len(chunk)


class Poll:
    """Replaces `select.poll`, on which `selectors` and asyncio then build."""

    _create = select.poll
    wakes = 0
    """Counts the finished jobs of executors. Each ends all polls, so that asyncio sees its result."""

    def __init__(self) -> None:
        self._real = self._create()
        self._inputs: dict[int, int] = {}

    def register(self, file: Any, events: int = select.POLLIN | select.POLLOUT) -> None:
        """Watch a file."""
        self._real.register(file, events)
        if is_stdin(file):
            self._inputs[file if isinstance(file, int) else file.fileno()] = events & select.POLLIN

    modify = register

    def unregister(self, file: Any) -> None:
        """Stop watching a file."""
        self._real.unregister(file)
        self._inputs.pop(file if isinstance(file, int) else file.fileno(), None)

    def poll(self, ms: float | None = None) -> list[tuple[int, int]]:
        """Wait for events."""
        self._wakes = Poll.wakes
        scheduler.poll(self._is_ready, None if ms is None or ms < 0 else ms / 1000)
        return self._events

    def _is_ready(self) -> bool:
        self._events: list[tuple[int, int]] = self._real.poll(0)
        if lockstep.inbox:
            self._events += self._inputs.items()
        return bool(self._events) or self._wakes != Poll.wakes


def replace_files() -> None:
    """Connect each way to read stdin, wait for it and write stdout to the simulator."""
    real_open, real_select = open, select.select

    def open_file(file: Any, mode: str = "r", buffering: int = -1, *args: Any, **more: Any) -> Any:
        if not (is_stdin(file) if isinstance(file, int) else str(file) == "/dev/stdin"):
            return real_open(file, mode, buffering, *args, **more)
        raw = Stdin(0, closefd=False)
        binary = io.BufferedReader(raw) if buffering else raw
        return binary if "b" in mode else io.TextIOWrapper(binary, "utf-8")

    def select_files(reads: Any, writes: Any, errors: Any, seconds: float | None = None) -> Any:
        def ready() -> object:
            found = real_select(reads, writes, errors, 0)
            if lockstep.inbox:
                found[0].extend(filter(is_stdin, reads))
            return any(found) and found

        if seconds is not None and seconds < 0:
            raise ValueError("timeout must be non-negative")
        return scheduler.poll(ready, seconds) or ([], [], [])

    raw, unbuffered = io.FileIO(1, "w", closefd=False), getattr(sys.stdout, "write_through", False)
    patch(raw, write=lockstep.send)
    binary = raw if unbuffered else io.BufferedWriter(raw)
    stdin, stdout = open_file(0), io.TextIOWrapper(binary, "utf-8", write_through=unbuffered)
    patch(sys, stdin=stdin, __stdin__=stdin, stdout=stdout, __stdout__=stdout)
    for module in (builtins, io):
        patch(module, open=open_file)
    patch(os, read=lambda fd, size: read_stdin(size) if is_stdin(fd) else read(fd, size))
    patch(os, write=lambda fd, chunk: lockstep.send(chunk) if fd == 1 else write(fd, chunk))
    patch(select, select=select_files, poll=Poll)
    for name in ("epoll", "kqueue", "devpoll"):
        vars(select).pop(name, None)


def replace_clocks() -> None:
    """Put the modules time and datetime on virtual time."""
    import datetime as dt

    def sleep(seconds: float) -> None:
        if seconds < 0:
            raise ValueError("sleep length must be non-negative")
        scheduler.wait(None, seconds)

    class AnyDatetime(type):
        def __instancecheck__(cls, value: object) -> bool:
            return type.__instancecheck__(real_datetime if cls is datetime else cls, value)

    class datetime(dt.datetime, metaclass=AnyDatetime):
        __module__ = __qualname__ = "datetime"

        @classmethod
        def now(cls, tz: dt.tzinfo | None = None) -> Any:
            return cls.fromtimestamp(time.time(), tz)

        @classmethod
        def utcnow(cls) -> Any:
            return cls.now(dt.timezone(dt.timedelta())).replace(tzinfo=None)

    real_datetime, strftime, clock = dt.datetime, time.strftime, lockstep.read_clock
    patch(dt, datetime=datetime)
    functions: dict[str, Function] = {
        "sleep": sleep,
        "strftime": lambda form, at=None: strftime(form, at or time.localtime()),
        "clock_gettime": lambda kind: time.clock_gettime_ns(kind) / 1e9,
        "clock_gettime_ns": lambda kind: clock() + (UPTIME_NS if kind else EPOCH_NS),
    }
    for name in ("time", "monotonic", "perf_counter", "process_time"):
        start_ns = EPOCH_NS if name == "time" else UPTIME_NS
        functions[name] = lambda start_ns=start_ns: (start_ns + clock()) / 1e9
        functions[f"{name}_ns"] = lambda start_ns=start_ns: start_ns + clock()
    for name in ("gmtime", "localtime", "ctime"):
        real = getattr(time, name)
        functions[name] = lambda at=None, real=real: real(time.time() if at is None else at)
    patch(time, **functions)


def replace_randomness() -> Callable[[int], None]:
    """Draw all randomness from one generator, and return the function that seeds it."""
    patch(os, urandom=lambda size: source.randbytes(size))  # noqa: PLW0108 - `source` comes later
    import random
    import uuid

    def seed(self: random.Random, a: Any = None, version: int = 2) -> None:
        real_seed(self, source.getrandbits(64) if a is None else a, version)

    def uuid1(node: int | None = None, clock_seq: int | None = None) -> uuid.UUID:
        return real_uuid1(node, source.getrandbits(14) if clock_seq is None else clock_seq)

    def begin(number: int) -> None:
        source.seed(number)
        random.seed()
        real_pid, pid, kill = os.getpid(), PID_MIN + source.getrandbits(30), os.kill
        patch(os, getpid=lambda: pid, kill=lambda to, how: kill(real_pid if to == pid else to, how))

    source: random.Random = random.Random(0)
    real_seed, real_uuid1 = random.Random.seed, uuid.uuid1
    patch(random.Random, seed=seed)
    patch(random, seed=random.seed.__self__.seed)  # type: ignore[attr-defined]  # it is a bound method
    patch(uuid, uuid1=uuid1, getnode=lambda: 1 << 40)
    return begin


def replace_threads(packages: str) -> None:
    """Turn threads into greenlets, or refuse them if there is no gevent."""
    import threading

    sys.path.append(packages)
    try:
        import gevent.monkey
    except (ImportError, SyntaxError):  # it is missing, or for another version of Python
        patch(threading.Thread, start=lambda _: refuse(THREADS))
        patch(threading.Condition, wait=lambda *_, **__: refuse(THREADS))
    else:
        gevent.config.loop = [lambda **_: scheduler]
        gevent.config.track_greenlet_tree = False
        gevent.monkey.patch_thread()
        gevent.monkey.patch_queue()
        scheduler.gevent = gevent
    sys.path.pop()


def reads_stdin(job: Any) -> bool:
    """Tell whether a job of an executor begins with a read of stdin."""
    if isinstance(job, functools.partial):
        return any(map(reads_stdin, (job.func, *job.args[:1])))
    if isinstance(job, types.FunctionType):
        return job.__name__ == "<lambda>" and bool({"stdin", "input"} & {*job.__code__.co_names})
    return job is input or getattr(job, "__self__", None) in (sys.stdin, sys.stdin.buffer)


def run_job(future: Any, job: Function) -> None:
    """Run a job of an executor, and wake the event loop that waits for it."""
    scheduler.is_in_job = not scheduler.gevent
    try:
        settle, result = future.set_result, job()
    except (Exception, SystemExit) as error:
        settle, result = future.set_exception, error
    scheduler.is_in_job = False
    if not future.done():
        settle(result)
        Poll.wakes += 1


def replace_asyncio() -> None:
    """Run executors without real threads, and order sets of tasks and futures the same way in each run."""
    import asyncio
    import concurrent.futures
    import threading

    def run_in_executor(loop: Any, executor: Any, function: Function, *args: Any) -> Any:
        if executor and scheduler.gevent:
            return asyncio.wrap_future(executor.submit(function, *args), loop=loop)
        future, job = loop.create_future(), functools.partial(function, *args)
        if scheduler.gevent:
            scheduler.gevent.spawn_raw(run_job, future, job)
        elif reads_stdin(job):
            scheduler.conditions.append((lockstep.inbox.__len__, lambda _: run_job(future, job)))
        else:
            scheduler.run_callback(run_job, future, job)
        return future

    def number(self: Any) -> Any:
        if not hasattr(self, "raftdeck_hash"):
            self.raftdeck_hash = next(numbers)
        return self.raftdeck_hash

    numbers, completed, start = itertools.count(), asyncio.as_completed, asyncio.ensure_future
    future = type("Future", (asyncio.Future,), {"__hash__": number})
    patch(concurrent.futures.Future, __hash__=number)
    patch(threading.Thread, __hash__=number)
    patch(asyncio.tasks, Task=type("Task", (asyncio.Task,), {"__hash__": number}))
    patch(asyncio, as_completed=lambda jobs, **more: completed(list(map(start, jobs)), **more))
    patch(asyncio.BaseEventLoop, create_future=lambda loop: future(loop=loop))
    patch(asyncio.BaseEventLoop, run_in_executor=run_in_executor)


def watch_program() -> None:
    """Refuse what escapes the simulator, and show on stderr where a long step spends its time."""

    def audit(event: str, args: tuple[Any, ...]) -> None:
        if why := REFUSED.get(args[0] if event == "import" else event):
            refuse(why)

    signal.signal(signal.SIGPROF, lambda *_: write(2, f"It is busy here:\n{location()}".encode()))
    setitimer(signal.ITIMER_PROF, LONG_STEP_S)
    patch(signal, alarm=lambda *_: refuse(ALARM), setitimer=lambda *_: refuse(ALARM))
    sys.addaudithook(audit)


def load_program() -> Function:
    """Set `sys.argv` and `sys.path` as the interpreter would, and return the function that runs the program."""
    import runpy

    path = sys.argv[0]
    if sys.path[0] == os.path.dirname(os.path.realpath(__file__)):
        sys.path[0] = os.getcwd() if path == "-m" else os.path.dirname(os.path.realpath(path))
    if path == "-m":
        module = sys.argv.pop(1)
        return lambda: runpy.run_module(module, run_name="__main__", alter_sys=True)
    if not path.endswith(".py"):
        return lambda: runpy.run_path(path, run_name="__main__")
    with open(path, "rb") as file:
        code = compile(file.read(), os.path.abspath(path), "exec", dont_inherit=True)
    program = sys.modules["__main__"] = types.ModuleType("__main__")
    program.__file__ = code.co_filename
    return lambda: exec(code, vars(program))  # noqa: S102 - it is the user's program


def fork_lives() -> int:
    """Fork at each `init`, and return its seed in the child. The parent ends as its last child did."""
    line, code = lockstep.lines.readline(), 0
    gc.collect()
    while line:
        reader, writer = os.pipe()
        gc.freeze()
        if not (child := os.fork()):
            return lockstep.begin(line, writer)
        os.close(writer)
        with io.FileIO(reader) as pipe:
            line = pipe.readall()
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    if code < 0:
        signal.raise_signal(-code)
    os._exit(code)


def main() -> None:
    """Prepare the standard library once, and run the program in each life."""
    _, packages, *sys.argv = sys.argv
    for name in ("random", "selectors", "threading", "queue"):  # a .pth file may have imported them
        sys.modules.pop(name, None)
    replace_clocks()
    replace_files()
    seed = replace_randomness()
    replace_threads(packages)
    replace_asyncio()
    for name in ("concurrent.futures.thread", "dataclasses", "pathlib", "secrets"):
        importlib.import_module(name)
    program = load_program()
    seed(fork_lives())
    watch_program()
    try:
        program()
    except Exception:
        atexit.register(os._exit, 1)  # errors of gevent's shutdown would bury the traceback
        raise


if __name__ == "__main__":
    lockstep, scheduler = Lockstep(), Scheduler()
    main()
