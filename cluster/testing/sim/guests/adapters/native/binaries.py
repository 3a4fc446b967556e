"""Recognises a native program, and finds out before it runs whether the adapter can control it."""

import functools
import mmap
import os
import re
import shutil
import struct
import subprocess
from pathlib import Path
from typing import Final

from cluster.testing.sim.guests.adapters.native.building import BuildError, build, launcher

_ELF: Final = b"\x7fELF"
_MACH_O: Final = (b"\xcf\xfa\xed\xfe", b"\xca\xfe\xba\xbe")
_ELF_64, _X86_64, _INTERPRETER = 2, 62, 3
_RUNTIMES: Final = re.compile(
    r"(env|(ba|da|z|k|fi)?sh|busybox|python|pypy|deno|bun|java|dotnet|mono|ruby|perl|php|lua(jit)?)[-.0-9t]*"
)
"""They are native too, but the user's program is the script, and their threads use signals."""
_NODE: Final = re.compile(r"node(js)?[-.0-9]*")
_SCRIPT: Final = re.compile(r"\.[cm]?[jt]s$")
_IN_NODEJS: Final = re.compile(rb"napi_create_|libnode\.")
_GO: Final = b"\xff Go buildinf:"
_SANITIZER: Final = re.compile(rb"\0__[atm]san_init\0")
_FOR_GLIBC: Final = "link it dynamically with glibc; in Rust, use the target x86_64-unknown-linux-gnu without crt-static"
_CHECK_S: Final = 60


def native_command(arguments: tuple[str, ...]) -> tuple[str, ...] | None:
    """Return the command line for a native program; None for any other."""
    return (*launcher(), *arguments) if is_native(arguments) else None


def is_native(arguments: tuple[str, ...]) -> bool:
    """Tell whether a command starts the user's own binary, and not a script or its runtime."""
    try:
        with open(arguments[0], "rb") as file:
            magic = file.read(len(_ELF))
        is_runtime = _RUNTIMES.fullmatch(os.path.basename(arguments[0]))
        return magic in (_ELF, *_MACH_O) and not (is_runtime or _is_nodejs(*arguments))
    except OSError:
        return False


def _is_nodejs(path: str, *rest: str) -> bool:
    """Many users call their own binary `node`. The shim of a version manager shows only in how it is used."""
    if not _NODE.fullmatch(name := os.path.basename(path)):
        return False
    if rest and (shutil.which(name) == path or any(map(_SCRIPT.search, rest))):
        return True
    with open(path, "rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as image:
        return bool(_IN_NODEJS.search(image))


def native_obstacle(arguments: tuple[str, ...]) -> str:
    """Build the adapter, and return why it cannot run a native program, or nothing."""
    try:
        return _obstacle(arguments[0], os.stat(arguments[0]).st_mtime_ns, launcher())
    except OSError as error:
        return f"{error.filename} cannot be used: {error.strerror}"
    except BuildError as error:
        return str(error)


@functools.lru_cache
def _obstacle(path: str, _modified_ns: int, launch: tuple[str, str]) -> str:
    if os.path.basename(path) in ("cargo", "rustup"):
        return "cargo starts the node as another process; run cargo build, and give --bin the file in target/debug"
    image = Path(path).read_bytes()
    if _GO in image:
        return (
            "Go's runtime does not use the C library; compile the program to WASI:"
            " GOOS=wasip1 GOARCH=wasm go build -o node.wasm ."
        )
    if (os.uname().sysname, os.uname().machine) != ("Linux", "x86_64"):
        return "the adapter for native programs needs Linux on x86-64; elsewhere, the program must opt in by itself"
    if (loader := _loader(image)) is None:
        return f"it is not a program for x86-64; {_FOR_GLIBC}"
    if b"ld-linux" not in loader:
        kind = "uses another C library than glibc" if loader else "is a static binary"
        return f"it {kind}, so the adapter cannot be loaded into it; {_FOR_GLIBC}"
    if _SANITIZER.search(image):
        return "it is built with a sanitizer, which replaces the same functions as the adapter; build it without"
    build()
    return _why_not_loaded((*launch, path))


def _loader(image: bytes) -> bytes | None:
    """Return the path of an ELF file's dynamic loader: empty if it has none, and None if it is not for x86-64."""
    try:
        width, machine, table, size, count = struct.unpack_from("<4xB13xH12xQ14xHH", image)
        if (width, machine) != (_ELF_64, _X86_64):
            return None
        for place in range(table, table + size * count, size or 1):
            kind, begin, length = struct.unpack_from("<I4xQ16xQ", image, place)
            if kind == _INTERPRETER:
                return image[begin : begin + length]
    except struct.error, OverflowError:
        return None
    return b""


def _why_not_loaded(command: tuple[str, ...]) -> str:
    """With this variable, the adapter ends the program before `main`."""
    try:
        done = subprocess.run(
            command,
            env=os.environ | {"RAFTDECK_CHECK": "1"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            errors="replace",
            timeout=_CHECK_S,
            check=False,
        )
    except subprocess.TimeoutExpired:
        return "the adapter cannot be loaded into it"
    except PermissionError:
        return (
            f"{command[0]} may not be run; set XDG_CACHE_HOME to a directory that allows programs"
        )
    if done.stdout.endswith("loaded"):
        return ""
    said = done.stderr.strip().partition("\n")[0].rpartition("simulate this: ")[2]
    return (
        f"the adapter cannot be loaded into it ({said or f'exit code {done.returncode}'});"
        " build it on this machine, and clear its setuid bit if it has one"
    )
