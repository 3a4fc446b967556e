"""Runs a WebAssembly program (WASI preview 1) as a node: `wasi.py run|compile FILE [ARGUMENT...]`.

Such a program has one thread, and reaches the world only through the functions that it imports. This adapter
replaces those for the clock, randomness, stdio and waiting, and leaves files to wasmtime. Go schedules its
goroutines inside the module and calls `poll_oneoff` when all are blocked. That call ends a step.

If the first message has no `now`, the program runs on real time. This file imports nothing of raftdeck,
because a replay starts it again for each life of a node.
"""

import contextlib
import json
import os
import random
import selectors
import struct
import sys
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, NoReturn, TextIO

import msgspec
import wasmtime

_POLLS_MAX: Final = 200_000
"""So many readings of the clock without a wait or output show that a program polls in a loop."""
_LOOP_POLLS: Final = 400
"""From then on, time passes after so many."""
_CALL_POLLS: Final = 100
"""What a yield or an empty poll of stdin counts, because it is so much slower."""
_PAUSE_NS_MAX: Final = 8_000_000
"""Time passes by a quarter of the time since the last message, and so a deadline is noticed at most this late."""
_STARVED_NS: Final = 10_000_000_000
_STARVED: Final = (
    "it spins for 10 s without a look at stdin. Go has no preemption under WASI, so a goroutine that never blocks"
    " stops all others. Sleep for 1 ms in such a loop, also in the default branch of a select. signal.Notify"
    ' starts such a loop too; skip that call if runtime.GOOS is "wasip1"'
)
_UNSENT: Final = b"\nraftdeck: unsent output: "  # see runtimes.py
_ADAPTER_ERROR: Final = (
    "\nraftdeck: the adapter failed: "  # see cluster/external/maelstrom/program.py
)
_UNSENT_BYTES: Final = 4 << 10
_IS_WATCHED: Final = "RAFTDECK_WATCHED" in os.environ  # see processes.py
_STACK_BYTES: Final = 2 << 20
"""The most that wasmtime accepts. The stack of a native goroutine can grow to 1 GB."""
_ROOT_FD, _SCRATCH_FD, _HOME_FD = 3, 5, 6
_SYNCHRONOUS: Final = 2 | 8 | 16
"""The flags of a descriptor for O_DSYNC, O_RSYNC and O_SYNC."""
_WASI: Final = "wasi_snapshot_preview1"
_NODE_DIR: Final = "/raftdeck-node"
_MS: Final = 1_000_000
_EPOCH_NS: Final = 1_700_000_000_000 * _MS
_OK, _EAGAIN, _EBADF, _EIO = 0, 6, 8, 29
_CLOCK, _FD_READ = 0, 1
_ABSOLUTE, _NONBLOCK, _RIGHT_TO_READ = 1, 4, 2
_U32: Final = struct.Struct("<I")
_U64: Final = struct.Struct("<Q")
_I64: Final = struct.Struct("<q")
_IOVEC: Final = struct.Struct("<II")
_FDSTAT: Final = struct.Struct("<2xH4xQ8x")  # flags, rights
_SUBSCRIPTION: Final = struct.Struct("<QB7xI4xQ8xH6x")  # tag, kind, clock or fd, timeout, flags
_EVENT: Final = struct.Struct("<Q2xB5xQ8x")  # tag, kind, readable bytes
_FIELDS: Final = msgspec.json.Decoder(dict[str, msgspec.Raw])
_HOW_TO_BUILD: Final = "for Go, build it with: GOOS=wasip1 GOARCH=wasm go build -o node.wasm ."

_PATH_CALLS: Final = {  # the types of the arguments, and where each directory and its path are among them
    "path_create_directory": ("i32 " * 3, {0: 1}),
    "path_filestat_get": ("i32 " * 5, {0: 2}),
    "path_filestat_set_times": ("i32 i32 i32 i32 i64 i64 i32", {0: 2}),
    "path_link": ("i32 " * 7, {0: 2, 4: 5}),
    "path_open": ("i32 i32 i32 i32 i32 i64 i64 i32 i32", {0: 2}),
    "path_readlink": ("i32 " * 6, {0: 1}),
    "path_remove_directory": ("i32 " * 3, {0: 1}),
    "path_rename": ("i32 " * 6, {0: 1, 3: 4}),
    "path_symlink": ("i32 " * 5, {2: 3}),
    "path_unlink_file": ("i32 " * 3, {0: 1}),
}
_FOLLOW_LINKS: Final = ("path_open", "path_filestat_get")
_FORWARDED: Final = {
    "fd_read": "i32 " * 4,
    "fd_write": "i32 " * 4,
    "fd_pwrite": "i32 i32 i32 i64 i32",
    "fd_sync": "i32",
    "fd_datasync": "i32",
    "fd_close": "i32",
    "fd_fdstat_get": "i32 i32",
    "fd_fdstat_set_flags": "i32 i32",
    "fd_prestat_get": "i32 i32",
    **{name: types for name, (types, _) in _PATH_CALLS.items()},
}
_IMPORTS: Final = "".join(
    f'(import "{_WASI}" "{name}" (func ${name} (param {types}) (result i32)))'
    for name, types in _FORWARDED.items()
)
_EXPORTS: Final = "".join(
    f'(func (export "{name}") (param {types}) (result i32)'
    f" {' '.join(f'local.get {at}' for at in range(len(types.split())))} call ${name})"
    for name, types in _FORWARDED.items()
)

# Go reads the clock many times in each step, and a call into Python is slow. So the clock is WebAssembly too.
# It writes to the program's memory, which exists only after linking; the table closes that cycle.
_BEFORE: Final = """(module
  (table (export "table") 1 funcref)
  (func (export "clock_time_get") (param i32 i64 i32) (result i32)
    (call_indirect (param i32 i32) (local.get 0) (local.get 2) (i32.const 0))
    (i32.const 0)))"""
# The wall clock (0) gains 1 µs with each reading, because programs make identifiers from it.
# The memory `now` has the time, and then the polls that are left before the program must pause.
# The other exports reach wasmtime's own functions, which need a caller that exports the memory.
_AFTER: Final = f"""(module
  {_IMPORTS}
  (import "program" "pause" (func $pause))
  (import "program" "memory" (memory 0))
  (import "program" "table" (table 1 funcref))
  (export "memory" (memory 0))
  (memory $now (export "now") 1 1)
  (global $wall (mut i64) (i64.const 0))
  (elem (i32.const 0) $clock)
  (func $clock (param $id i32) (param $result i32) (local $now i64)
    (i64.store $now (i32.const 8) (i64.sub (i64.load $now (i32.const 8)) (i64.const 1)))
    (if (i64.lt_s (i64.load $now (i32.const 8)) (i64.const 0)) (then (call $pause)))
    (local.set $now (i64.load $now (i32.const 0)))
    (if (local.get $id) (then (i64.store (local.get $result) (local.get $now)) (return)))
    (global.set $wall (i64.add (global.get $wall) (i64.const 1000)))
    (if (i64.lt_u (global.get $wall) (local.get $now)) (then (global.set $wall (local.get $now))))
    (i64.store (local.get $result) (global.get $wall)))
  {_EXPORTS})"""


class _NewLife(Exception):
    """Another `init` has arrived."""


class _RealTime:
    """The input, output and time of a node in `raftdeck test`."""

    unsent = b""

    def __init__(self, first: bytes) -> None:
        self.inbox, self.random = bytearray(first), random.Random()
        self._start_ns = time.time_ns() - time.monotonic_ns()
        self._selector = selectors.DefaultSelector()
        self._selector.register(sys.stdin, selectors.EVENT_READ)

    @property
    def now_ns(self) -> int:
        return self._start_ns + time.monotonic_ns()

    def write(self, output: bytes) -> None:
        _send(sys.stdout, output)

    def wait(self, until_ns: int | None) -> None:
        timeout_s = None if until_ns is None else max(0, until_ns - self.now_ns) / 1e9
        if self._selector.select(timeout_s):
            self.inbox += _read()


class _VirtualTime:
    """The same in the simulator, where each wait ends a step."""

    _name: bytes
    _output: bytearray

    def __init__(self, first: bytes) -> None:
        with contextlib.suppress(_NewLife):
            self._take(first)

    def write(self, output: bytes) -> None:
        self._output += output
        if _IS_WATCHED and self._output.startswith(b"{"):
            lines, newline, self._output = self._output.rpartition(b"\n")
            _send(sys.stdout, bytes(lines + newline))

    @property
    def unsent(self) -> bytes:
        last = bytes(self._output[-_UNSENT_BYTES:]).replace(b"\n", b"\r")
        return last and b"%b%b\n" % (_UNSENT, last)

    def wait(self, until_ns: int | None) -> None:
        wake = b"null" if until_ns is None else b"%d" % -((self._start_ns - until_ns) // _MS)
        lines, newline, self._output = self._output.rpartition(b"\n")
        done = b'%b%b{"src":%b,"dest":"raftdeck","body":{"type":"done","wake":%b,"reset":true}}\n'
        _send(sys.stdout, done % (lines, newline, self._name, wake))
        self._take(_read())

    def _take(self, line: bytes) -> None:
        """Pass on a message without `now` and `seed`. Other bodies stay as they are, byte for byte."""
        message: dict[str, Any] = _FIELDS.decode(line)
        body = json.loads(line)["body"] if b'"seed"' in line else {}
        src = bytes(message["src"])
        is_init = body.get("type") == "init" and src.startswith(b'"c')
        if is_init:
            self.random = random.Random(body.pop("seed"))
            self.inbox, self._output = bytearray(), bytearray()
            self._name, message["body"] = bytes(message["dest"]), body
            # Nodes that start together must differ, because programs seed their timeouts with the time.
            self._start_ns: int = _EPOCH_NS + self.random.randrange(_MS)
        self.now_ns = self._start_ns + int(bytes(message.pop("now"))) * _MS
        if src != b'"raftdeck"':
            self.inbox += msgspec.json.encode(message) + b"\n"
        if is_init:
            raise _NewLife


class _Files:
    """The calls for files that wasmtime cannot serve alone.

    It has no /tmp, refuses O_SYNC, and cannot sync a directory. A durable store needs the last two.
    """

    def __init__(self, call: Callable[..., int], memory: Callable[[], memoryview]) -> None:
        """`call` takes the name of one of wasmtime's own functions, and its arguments."""
        self._call, self._memory = call, memory
        self._has_scratch = not os.path.isdir("tmp")
        self._synchronous: set[int] = set()
        self._directories = {
            fd: os.open(path, os.O_RDONLY) for fd, path in enumerate(_preopened(), _ROOT_FD)
        }
        """For each directory that the program has open, a descriptor of this process."""

    def replacement(self, name: str) -> Callable[..., int] | None:
        if name in _PATH_CALLS:
            return self._open if name == "path_open" else partial(self._by_path, name)
        functions: dict[str, Callable[..., int]] = {
            "fd_pwrite": partial(self.write, name),
            "fd_sync": partial(self._sync, name),
            "fd_datasync": partial(self._sync, name),
            "fd_close": self._close,
            "fd_prestat_get": self._get_preopened,
        }
        return functions.get(name)

    def write(self, name: str, fd: int, *rest: int) -> int:
        error = self._call(name, fd, *rest)
        return error if error or fd not in self._synchronous else self._call("fd_sync", fd)

    def close(self) -> None:
        while self._directories:
            os.close(self._directories.popitem()[1])

    def _get_preopened(self, fd: int, result: int) -> int:
        """Hide the directories from the scratch directory on. A further name would move Go's garbage collections, and so change a run."""
        return _EBADF if fd == _SCRATCH_FD else self._call("fd_prestat_get", fd, result)

    def _redirected(self, name: str, given: Sequence[int]) -> list[int]:
        """Look for /tmp in the scratch directory, and behind the links of a mirror in the user's directory."""
        arguments, memory = list(given), self._memory()
        for directory, path in _PATH_CALLS[name][1].items():
            start, size = given[path : path + 2]
            first = bytes(memory[start : start + min(size, 4)])
            if self._has_scratch and given[directory] == _ROOT_FD and first in (b"tmp", b"tmp/"):
                arguments[directory] = _SCRATCH_FD
            elif given[directory] == _ROOT_FD and _home():
                parts = os.fsdecode(bytes(memory[start : start + size])).split("/")
                if _leaves_mirror(parts if name in _FOLLOW_LINKS else parts[:-1]):
                    arguments[directory] = _HOME_FD
        return arguments

    def _by_path(self, name: str, *given: int) -> int:
        return self._call(name, *self._redirected(name, given))

    def _open(self, *given: int) -> int:
        *arguments, flags, result = self._redirected("path_open", given)
        if error := self._call("path_open", *arguments, flags & ~_SYNCHRONOUS, result):
            return error
        (parent, _, start, size, *_), memory = arguments, self._memory()
        (fd,), path = _U32.unpack_from(memory, result), bytes(memory[start : start + size])
        if flags & _SYNCHRONOUS:
            self._synchronous.add(fd)
        with contextlib.suppress(OSError, KeyError):  # it is no directory
            own = os.open(path, os.O_RDONLY | os.O_DIRECTORY, dir_fd=self._directories[parent])
            self._directories[fd] = own
        return _OK

    def _sync(self, name: str, fd: int) -> int:
        if fd not in self._directories:
            return self._call(name, fd)
        try:
            os.fsync(self._directories[fd])  # noqa: TID251 - the call of the program
        except OSError:
            return _EIO
        return _OK

    def _close(self, fd: int) -> int:
        self._synchronous.discard(fd)
        if fd in self._directories:
            os.close(self._directories.pop(fd))
        return self._call("fd_close", fd)


class _Life:
    """One instance of the program, and the functions of WASI that it gets from this adapter."""

    def __init__(self, store: wasmtime.Store, world: _RealTime | _VirtualTime) -> None:
        self._store, self._world = store, world
        self._stdin_flags = self._now_ns = 0
        self._polls_max, self._active_ns, self._looked_ns = _POLLS_MAX, world.now_ns, world.now_ns
        self._view = memoryview(b"")
        self._files = _Files(self._call, self._bytes)

    def close(self) -> None:
        self._files.close()

    def run(
        self, program: wasmtime.Module, before: wasmtime.Module, after: wasmtime.Module
    ) -> None:
        """Link the three modules, and run the program until it ends."""
        store, linker = self._store, _linker(self._store.engine)
        clock = wasmtime.Instance(store, before, []).exports(store)
        linker.define(store, _WASI, "clock_time_get", clock["clock_time_get"])
        for each in program.imports:
            name, signature = each.name or "", each.type
            if (function := self._replacement(name)) and isinstance(signature, wasmtime.FuncType):
                linker.define(store, _WASI, name, wasmtime.Func(store, signature, function))
        exports: Any = linker.instantiate(store, program).exports(store)
        self._memory: wasmtime.Memory = exports["memory"]
        linker = _linker(store.engine)
        linker.define(store, "program", "memory", self._memory)
        linker.define(store, "program", "table", clock["table"])
        pause = wasmtime.Func(store, wasmtime.FuncType([], []), self._pause)
        linker.define(store, "program", "pause", pause)
        self._after: dict[str, Any] = dict(linker.instantiate(store, after).exports(store))
        self._clock = self._after["now"].get_buffer_ptr(store)
        self._set_clock()
        exports["_start"](store)

    def _replacement(self, name: str) -> Callable[..., int] | None:
        of_stdin: dict[str, Callable[..., int]] = {
            "fd_read": self._read,
            "fd_fdstat_get": self._get_flags,
            "fd_fdstat_set_flags": self._set_flags,
        }
        others: dict[str, Callable[..., int]] = {
            "fd_write": self._write,
            "poll_oneoff": self._poll,
            "random_get": self._random,
            "sched_yield": self._yield,
        }
        if of_files := self._files.replacement(name):
            return of_files
        if name.startswith("sock_"):
            return lambda *_: _refuse("it uses a socket; send all messages through stdout")
        return partial(self._by_fd, name, of_stdin[name]) if name in of_stdin else others.get(name)

    def _by_fd(self, name: str, of_stdin: Callable[..., int], fd: int, *rest: int) -> int:
        return self._call(name, fd, *rest) if fd else of_stdin(*rest)

    def _call(self, name: str, *arguments: int) -> int:
        return int(self._after[name](self._store, *arguments))

    def _bytes(self) -> memoryview:
        if len(self._view) != self._memory.data_len(self._store):
            self._view = memoryview(self._memory.get_buffer_ptr(self._store)).cast("B")
        return self._view

    def _wait(self, until_ns: int | None) -> None:
        size = len(self._world.inbox)
        self._world.wait(until_ns)
        self._set_clock()
        if len(self._world.inbox) > size:
            self._active_ns = self._now_ns

    def _count_poll(self) -> None:
        left = _I64.unpack_from(self._clock, 8)[0] - _CALL_POLLS
        _I64.pack_into(self._clock, 8, left)
        if left < 0:
            self._pause()

    def _pause(self) -> None:
        """Let time pass for a program that polls in a loop."""
        if self._world.inbox and self._now_ns - self._looked_ns > _STARVED_NS:
            _refuse(_STARVED)
        self._polls_max = _LOOP_POLLS
        quiet_ns = self._now_ns - self._active_ns
        self._wait(self._now_ns + max(_MS, min(quiet_ns // 4, _PAUSE_NS_MAX)))

    def _set_clock(self) -> None:
        self._now_ns = self._world.now_ns
        _U64.pack_into(self._clock, 0, self._now_ns)
        _I64.pack_into(self._clock, 8, self._polls_max)

    def _get_flags(self, result: int) -> int:
        _FDSTAT.pack_into(self._bytes(), result, self._stdin_flags, _RIGHT_TO_READ)
        return _OK

    def _set_flags(self, flags: int) -> int:
        self._stdin_flags = flags
        return _OK

    def _read(self, vectors: int, count: int, result: int) -> int:
        while not (inbox := self._world.inbox):
            if self._stdin_flags & _NONBLOCK:
                self._looked_ns = self._now_ns
                self._count_poll()
                return _EAGAIN
            self._wait(None)
        self._looked_ns = self._now_ns
        memory, size = self._bytes(), len(inbox)
        for at, room in _IOVEC.iter_unpack(memory[vectors : vectors + count * _IOVEC.size]):
            memory[at : at + min(room, len(inbox))] = inbox[:room]
            del inbox[:room]
        _U32.pack_into(memory, result, size - len(inbox))
        return _OK

    def _write(self, fd: int, vectors: int, count: int, result: int) -> int:
        if fd not in (1, 2):
            return self._files.write("fd_write", fd, vectors, count, result)
        memory = self._bytes()
        parts = _IOVEC.iter_unpack(memory[vectors : vectors + count * _IOVEC.size])
        output = b"".join(memory[at : at + size] for at, size in parts)
        if fd == 1:
            self._world.write(output)
            self._active_ns = self._now_ns
            _I64.pack_into(self._clock, 8, self._polls_max)
        else:
            _send(sys.stderr, output)
        _U32.pack_into(memory, result, len(output))
        return _OK

    def _poll(self, first: int, events: int, count: int, result: int) -> int:
        """Wait for the first of some deadlines, or for stdin. Other files are always ready."""
        memory, world = self._bytes(), self._world
        subscriptions = _SUBSCRIPTION.iter_unpack(
            memory[first : first + count * _SUBSCRIPTION.size]
        )
        awaited: list[tuple[int, int, int | None]] = []
        for tag, kind, fd, timeout_ns, flags in subscriptions:
            if kind == _CLOCK:
                awaited.append((tag, kind, timeout_ns + (0 if flags & _ABSOLUTE else self._now_ns)))
            else:
                awaited.append((tag, kind, None if (kind, fd) == (_FD_READ, 0) else 0))
        if any(kind == _CLOCK and (due_ns or 0) <= self._now_ns for _, kind, due_ns in awaited):
            self._count_poll()
        while True:
            ready = [
                _EVENT.pack(tag, kind, len(world.inbox))
                for tag, kind, due_ns in awaited
                if (world.inbox if due_ns is None else due_ns <= self._now_ns)
            ]
            if ready:
                break
            self._wait(min((due_ns for *_, due_ns in awaited if due_ns), default=None))
        self._looked_ns = self._now_ns
        memory[events : events + len(ready) * _EVENT.size] = b"".join(ready)
        _U32.pack_into(memory, result, len(ready))
        return _OK

    def _random(self, at: int, size: int) -> int:
        self._bytes()[at : at + size] = self._world.random.randbytes(size)
        return _OK

    def _yield(self) -> int:
        self._count_poll()
        return _OK


def _read() -> bytes:
    """Return whole lines of stdin, and exit at its end."""
    chunks = [b""]
    while not chunks[-1].endswith(b"\n"):
        chunks.append(os.read(0, 64 << 10) or _exit(0))
    return b"".join(chunks)


def _send(stream: TextIO, output: bytes) -> None:
    stream.buffer.write(output)
    stream.buffer.flush()


def _exit(code: int, text: str = "") -> NoReturn:
    """Exit at once, also from within a call of the program."""
    sys.stderr.write(text and f"{text}\n")
    sys.stderr.flush()
    os._exit(code)


def _refuse(why: str) -> NoReturn:
    _exit(1, f"raftdeck cannot simulate this: {why}.\nFor real time, build a native binary.")


def _linker(engine: wasmtime.Engine) -> wasmtime.Linker:
    linker = wasmtime.Linker(engine)
    linker.define_wasi()
    linker.allow_shadowing = True
    return linker


def _preopened() -> dict[str, str]:
    """Return the program's name for each directory that it can reach, in the order of their descriptors."""
    files = os.environ["RAFTDECK_NODE_DIR"]
    scratch = os.path.join(os.path.dirname(files), "scratch")
    os.makedirs(os.path.join(scratch, "tmp"), exist_ok=True)
    home = {_home(): "/home"} if _home() else {}
    return {".": "/", files: _NODE_DIR, scratch: "/scratch", **home}


def _home() -> str:
    """Return the user's directory if the current one is its mirror (see mirror.py), or else nothing."""
    _, is_mirror, home = os.getcwd().rpartition("/raftdeck-cwd")
    return is_mirror and (home or "/")


def _leaves_mirror(parts: Sequence[str]) -> bool:
    """Tell whether a path passes a link to the user's directory. wasmtime does not follow those."""
    paths = (os.path.join(*parts[: at + 1]) for at in range(len(parts)))
    return any(os.path.islink(path) and os.path.isabs(os.readlink(path)) for path in paths)


def _new_store(engine: wasmtime.Engine, arguments: Sequence[str]) -> wasmtime.Store:
    """The name and environment are fixed: their size would move Go's garbage collections, and so change a run."""
    config, store = wasmtime.WasiConfig(), wasmtime.Store(engine)
    config.argv = ["node", *arguments]
    config.env = [("PWD", "/"), ("RAFTDECK_NODE_DIR", _NODE_DIR)]
    for path, name in _preopened().items():
        config.preopen_dir(path, name)
    store.set_wasi(config)
    return store


def _load(path: str) -> tuple[wasmtime.Engine, wasmtime.Module]:
    """Compile the program, or take it from wasmtime's cache."""
    config = wasmtime.Config()
    remedy = "set XDG_CACHE_HOME to a writable directory"
    try:
        config.cache = True
        config.max_wasm_stack = _STACK_BYTES
        remedy = f"it must be a module for WASI preview 1; {_HOW_TO_BUILD}"
        engine = wasmtime.Engine(config)
        program = wasmtime.Module.from_file(engine, path)
        _linker(engine).instantiate_pre(program)
    except wasmtime.WasmtimeError as error:
        _exit(1, f"{' '.join(str(error).split()):.200}; {remedy}")
    if not {"_start", "memory"} <= {each.name for each in program.exports}:
        _exit(1, f"is a library, and not a program that exports _start and memory; {_HOW_TO_BUILD}")
    return engine, program


def _fail(what: str) -> NoReturn:
    """End with an error that is not the program's. The run then has no verdict."""
    _exit(1, f"{_ADAPTER_ERROR}{what}")


def main() -> None:
    """Run one life after another. The program cannot catch an exception of the adapter, so each arrives here."""
    try:
        _run_lives()
    except Exception as error:
        import traceback

        calls = "".join(traceback.format_tb(error.__traceback__)[-3:])
        _fail(f"{type(error).__name__}: {error}\n{calls}")


def _run_lives() -> None:
    verb, path, *arguments = sys.argv[1:]
    engine, program = _load(path)
    modules = program, wasmtime.Module(engine, _BEFORE), wasmtime.Module(engine, _AFTER)
    if verb == "compile":
        return
    first = _read()
    is_virtual = "now" in _FIELDS.decode(first.partition(b"\n")[0])
    world = _VirtualTime(first) if is_virtual else _RealTime(first)
    while True:
        with _new_store(engine, arguments) as store, contextlib.suppress(_NewLife):
            code, text = 0, ""
            try:
                with contextlib.closing(_Life(store, world)) as life:
                    life.run(*modules)
            except wasmtime.ExitTrap as ended:
                code = ended.code
            except (wasmtime.Trap, wasmtime.WasmtimeError) as error:
                if getattr(error, "trap_code", None) is wasmtime.TrapCode.STACK_OVERFLOW:
                    calls = "\n".join(str(error).splitlines()[1:4])
                    _fail(f"the calls are nested too deeply for WebAssembly's stack\n{calls}")
                code, text = 1, f"{error}\n"
            _send(sys.stderr, text.encode() + world.unsent)
            _exit(code)


if __name__ == "__main__":
    main()
