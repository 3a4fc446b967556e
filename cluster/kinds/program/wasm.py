"""Recognises a WebAssembly program, compiles it, and gives the command line that runs it as a node."""

import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from functools import lru_cache
from pathlib import Path
from typing import Final

from cluster.common.exits import UsageError
from cluster.emulator.spec import require_extra

_ADAPTER: Final = Path(__file__).with_name("wasi.py")
_MAGIC: Final = b"\0asm"


def is_wasm(path: str) -> bool:
    """Tell by its first bytes whether a file is WebAssembly."""
    try:
        with open(path, "rb") as file:
            return file.read(len(_MAGIC)) == _MAGIC
    except OSError:
        return False


def wasm_command(arguments: Sequence[str]) -> tuple[str, ...] | None:
    """Return the command line for a WebAssembly program; None for any other. Raises `CommandError`."""
    if not is_wasm(arguments[0]):
        return None
    _compile(arguments[0], os.stat(arguments[0]).st_mtime_ns)
    return _adapter("run", *arguments)


def wasm_warnings(arguments: Sequence[str]) -> Iterator[str]:
    """Yield what cannot be seen at run time. Go imitates sockets inside the module, without a call to WASI."""
    if b"\0net.socket\0" in Path(arguments[0]).read_bytes():
        yield (
            "the program has code that opens a socket. Under WASI, a socket reaches no other process;"
            " send all messages through stdout, or give a native binary to `raftdeck test`"
        )


@lru_cache
def _compile(path: str, _modified_ns: int) -> None:
    """Fill wasmtime's cache. That can take longer than a node has for its answer to `init`."""
    require_extra("wasi", "wasmtime")
    done = subprocess.run(_adapter("compile", path), capture_output=True, text=True, check=False)
    if done.returncode:
        why = done.stderr.strip() or f"wasmtime ended with code {done.returncode}"
        raise UsageError(f"--bin {path}: {why}")


def _adapter(*arguments: str) -> tuple[str, ...]:
    return sys.executable, "-P", str(_ADAPTER), *arguments
