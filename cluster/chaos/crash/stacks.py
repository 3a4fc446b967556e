"""Finds the error in a command's output. Most languages print it first, and their stack after it. Pure."""

from __future__ import annotations

import re
from typing import Final

_PYTHON: Final = re.compile(
    rb"^Traceback \(most recent call last\):\n(?P<frames>(?:[ \t].*\n)*)(?P<error>.*)", re.MULTILINE
)
_FRAMES: Final = re.compile(
    rb"""
      ^[ \t]+at\ .*\ \{\n (?:[ \t].*\n)* \}\n                   # Node, with the error's properties
    | ^[ \t]+at\ .*(?:[)\]]|:\d+)\n | ^\t\.\.\.\ \d+\ .*\n         # Java, Node
    | ^Node\.js\ v\d.*\n
    | ^(?:goroutine\ \d+\ .*|runtime\ stack):\n (?:.*\n\t.*\n|\.\.\..*\n)*   # Go
      (?:exit\ status\ \d+\n)?
    | ^[Ss]tack\ backtrace:\n (?:[ \t].*\n)* | ^note:\ .*RUST_BACKTRACE.*\n  # Rust
    """,
    re.MULTILINE | re.VERBOSE,
)
_ERROR: Final = re.compile(
    rb"^(?:Exception in thread |panic: |fatal error: |thread '.*panicked at |[\w.$]*(?:Error|Exception)\b)",
    re.MULTILINE,
)


def from_the_error_on(output: bytes) -> bytes | None:
    """Return the last error and what follows it, without the stack. None if the output has no stack."""
    output, count = _FRAMES.subn(b"", output.replace(b"\r\n", b"\n") + b"\n")
    if tracebacks := list(_PYTHON.finditer(output)):
        last = tracebacks[-1]
        lines = [line.strip() for line in last["frames"].splitlines() if line.strip(b" \t^~")]
        source = [] if b":" in last["error"] else lines[-1:]  # a bare `assert` has no message
        return b"\n".join([*source, output[last.start("error") :]])
    if not count:
        return None
    if errors := list(_ERROR.finditer(output)):
        return output[errors[-1].start() :]
    return b"\n".join(output.strip().splitlines()[-3:])
