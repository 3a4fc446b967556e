"""Becomes a watched program: `python -IS launch.py SOCKET WATCHER SECCOMP COMMAND...`.

It allows the tracer to trace it, says so on the socket, receives the filter, and installs it. If something fails, it
sends "STEP ERRNO"; otherwise `exec` closes the socket. It imports little, because every start pays for that.
"""

import ctypes
import os
import signal
import struct
import sys

_PR_SET_NO_NEW_PRIVS, _PR_SET_PTRACER = 38, 0x59616D61
_SET_MODE_FILTER, _FLAG_SPEC_ALLOW = 1, 4  # without the flag, older kernels slow the program down


def _launch(channel: int, watcher: int, seccomp: int, command: list[str]) -> None:
    library, long = ctypes.CDLL(None, use_errno=True), ctypes.c_long
    os.set_inheritable(channel, False)
    with open("/proc/self/environ", "rb") as file:
        pairs = [entry.partition(b"=") for entry in file.read().split(b"\0")]
    environment = {name: text for name, _, text in pairs if name}  # without Python's LC_CTYPE
    library.prctl(_PR_SET_PTRACER, *map(long, (watcher, 0, 0, 0)))  # fails harmlessly without Yama
    os.write(channel, b".")
    code = b"".join(iter(lambda: os.read(channel, 4096), b""))
    text = ctypes.create_string_buffer(code)
    program = struct.pack("HP", len(code) // 8, ctypes.addressof(text))
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them
        signal.signal(number, signal.SIG_DFL)
    library.prctl(_PR_SET_NO_NEW_PRIVS, *map(long, (1, 0, 0, 0)))
    if library.syscall(*map(long, (seccomp, _SET_MODE_FILTER, _FLAG_SPEC_ALLOW)), program):
        os.write(channel, b"seccomp %d" % ctypes.get_errno())
        return
    try:
        os.execvpe(command[0], command, environment)
    except OSError as error:
        os.write(channel, b"exec %d" % (error.errno or 0))


if __name__ == "__main__":
    _launch(int(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3]), sys.argv[4:])
    sys.exit(127)
