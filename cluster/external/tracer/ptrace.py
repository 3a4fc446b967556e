"""Linux's ptrace, as far as the tracer needs it. Every function raises `ProcessLookupError` for a killed thread."""

import ctypes
import os
import signal
import struct
from typing import Final

from wal.common.system import libc

ALL_THREADS: Final = 0x4000_0000
"""`__WALL`, an option of `waitpid`."""
EVENT_EXEC: Final = 4
EVENT_SECCOMP: Final = 7
EVENT_STOP: Final = 128
CALL_ENDED: Final = signal.SIGTRAP | 0x80
"""The signal of the stop after `run_call`."""

_CONT, _SYSCALL, _GETEVENTMSG, _GETREGSET, _SETREGSET = 7, 24, 0x4201, 0x4204, 0x4205
_PEEKDATA, _POKEDATA = 2, 5
_SEIZE, _LISTEN, _GET_SYSCALL_INFO = 0x4206, 0x4208, 0x420E
_OPTIONS: Final = 0x10_009F  # EXITKILL; TRACE: SECCOMP, EXEC, CLONE, VFORK, FORK, SYSGOOD
_NT_PRSTATUS, _NT_ARM_SYSTEM_CALL = 1, 0x404
_ENTRY: Final = struct.Struct("32x6QI")
_EXIT: Final = struct.Struct("24xq")
_IS_X86: Final = os.uname().machine == "x86_64"
_RESULT: Final = 10 if _IS_X86 else 0  # rax, or x0
_ARGUMENTS: Final = (14, 13, 12, 7, 9, 8) if _IS_X86 else (0, 1, 2, 3, 4, 5)
_X86_ORIG_RAX: Final = 15

_buffer: Final = ctypes.create_string_buffer(_ENTRY.size)
_BUFFER_AT: Final = ctypes.addressof(_buffer)
_ptrace: Final = ctypes.CFUNCTYPE(ctypes.c_long, *[ctypes.c_long] * 4, use_errno=True)(
    ctypes.cast(libc.find("ptrace"), ctypes.c_void_p).value or 0  # type: ignore[arg-type]  # it is a C function
)


def _request(request: int, thread: int, address: int, argument: int) -> None:
    if _ptrace(request, thread, address, argument) < 0:
        number = ctypes.get_errno()
        raise OSError(number, f"ptrace: {os.strerror(number)}")


def seize(pid: int) -> None:
    """Trace a process and all that it starts. They are killed when this process ends."""
    _request(_SEIZE, pid, 0, _OPTIONS)


def resume(thread: int, signal_number: int = 0) -> None:
    """Let a thread go on."""
    _request(_CONT, thread, 0, signal_number)


def run_call(thread: int) -> None:
    """Let a thread make its call, and stop it again when the call has ended."""
    _request(_SYSCALL, thread, 0, 0)


def leave_stopped(thread: int) -> None:
    """Let a thread obey SIGSTOP, until SIGCONT."""
    _request(_LISTEN, thread, 0, 0)


def entry(thread: int) -> tuple[int, ...]:
    """Return the six arguments of the call that a thread is about to make, and then what the filter tells."""
    _request(_GET_SYSCALL_INFO, thread, _ENTRY.size, _BUFFER_AT)
    return _ENTRY.unpack_from(_buffer)


def result(thread: int) -> int:
    """Return the result of the call that has ended; an error's number is below zero."""
    _request(_GET_SYSCALL_INFO, thread, _ENTRY.size, _BUFFER_AT)
    return int(_EXIT.unpack_from(_buffer)[0])


def former_id(thread: int) -> int:
    """At `EVENT_EXEC`, return the id that the thread had before."""
    former = ctypes.c_ulong()
    _request(_GETEVENTMSG, thread, 0, ctypes.addressof(former))
    return former.value


def skip_call(thread: int, answer: int) -> None:
    """Let a thread go on as if its call had returned `answer`."""
    if _IS_X86:
        _set_register(thread, _X86_ORIG_RAX, -1)
    else:
        _registers(_SETREGSET, thread, _NT_ARM_SYSTEM_CALL, (ctypes.c_int * 1)(-1))
    set_result(thread, answer)
    resume(thread)


def set_result(thread: int, answer: int) -> None:
    """Change what a call returns."""
    _set_register(thread, _RESULT, answer)


def set_argument(thread: int, index: int, value: int) -> None:
    """Change an argument of a call. The program relies on getting the old value back afterwards."""
    _set_register(thread, _ARGUMENTS[index], value)


def swap_word(thread: int, address: int, value: int | None = None) -> int:
    """Return eight bytes of a thread's memory as a number, and replace them if a value is given."""
    ctypes.set_errno(0)
    old = int(_ptrace(_PEEKDATA, thread, address, 0))
    if number := ctypes.get_errno():
        raise OSError(number, f"ptrace: {os.strerror(number)}")
    if value is not None:
        _request(_POKEDATA, thread, address, value)
    return old


def _set_register(thread: int, place: int, value: int) -> None:
    registers = (ctypes.c_long * (27 if _IS_X86 else 34))()
    _registers(_GETREGSET, thread, _NT_PRSTATUS, registers)
    registers[place] = value
    _registers(_SETREGSET, thread, _NT_PRSTATUS, registers)


def _registers(
    request: int,
    thread: int,
    kind: int,
    values: ctypes.Array[ctypes.c_long] | ctypes.Array[ctypes.c_int],
) -> None:
    vector = (ctypes.c_size_t * 2)(ctypes.addressof(values), ctypes.sizeof(values))
    _request(request, thread, kind, ctypes.addressof(vector))
