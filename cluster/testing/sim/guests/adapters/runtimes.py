"""The table of adapters: how each recognises a command for its runtime, and starts it.

An adapter that meets something it cannot simulate writes a line to stderr, and exits. That line begins with
`REFUSAL`, and says what the program does and what to do instead. After an error of its own, the line
begins with `cluster.external.maelstrom.program.ADAPTER_ERROR`.
"""

import os
import re
import shlex
import signal
import sysconfig
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from cluster.common.exits import UsageError
from cluster.external.maelstrom.program import Command
from cluster.kinds.program.wasm import wasm_command, wasm_warnings
from cluster.testing.sim.guests.adapters.native.binaries import (
    is_native,
    native_command,
    native_obstacle,
)

REFUSAL: Final = b"raftdeck cannot simulate this: "
UNSENT: Final = b"\nraftdeck: unsent output: "
"""When the program ends, its adapter writes a line to stderr: this, and what it still holds of the program's stdout,
with a carriage return for each newline."""
_HERE: Final = Path(__file__).parent
_SHEBANG_BYTES: Final = 512

Words = tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Adapter:
    """The adapter of one runtime."""

    wrap: Callable[[Words], Words | None]
    """Return the command line with the adapter in it, or None if it is for another runtime."""
    is_optional: bool = True
    """Whether such a program can also start without the adapter, and so may opt in by itself."""
    warnings: Callable[[Words], Iterable[str]] = lambda _: ()
    closes_files: bool = False
    """Whether a reset drops the program's open files, with their buffers and locks, as a kill does."""
    interrupt: int = 0
    """The signal at which it kills a life in the middle of a step, and sends `done`; 0 if there is none."""
    obstacle: Callable[[Words], str] = lambda _: ""
    """Prepare the adapter on this host, and return why it cannot start the program, or nothing."""


class ObstacleError(UsageError):
    """A program needs an adapter that cannot start it."""


class AdaptedCommand(Command, frozen=True):
    """A command that runs under an adapter. It keeps the user's arguments, because raftdeck's path differs by host."""

    adapter: str
    polls: bool = False
    """Whether the program is known to poll in a loop, so that no life has to find that out again."""

    def wrapped(self) -> Command:
        """Return what to start on this host. Raises `ObstacleError`."""
        if why := ADAPTERS[self.adapter].obstacle(self.arguments):
            raise ObstacleError(
                f"{shlex.join(self.arguments)} does not run on virtual time: {why}\n"
                "`raftdeck test` runs it on real time. It can also opt in by itself: raftdeck docs adapters"
            )
        arguments = ADAPTERS[self.adapter].wrap(self.arguments) or self.arguments
        return Command(arguments, self.directory, self.python_path, self.init_timeout_s)


def _split_at_interpreter(arguments: Words, name: str) -> tuple[Words, Words] | None:
    """Split a command line after an interpreter whose file name matches. It may be in the #! line, or follow env."""
    for words in ((*_shebang(arguments[0]), *arguments), arguments):
        at = 0
        if os.path.basename(words[0]) == "env":
            at = next((n for n, x in enumerate(words) if n and not re.match(r"-|\w+=", x)), 0)
        if re.fullmatch(name, os.path.basename(words[at])) and words[at + 1 :]:
            return words[: at + 1], words[at + 1 :]
    return None


def _shebang(path: str) -> list[str]:
    try:
        with open(path, "rb") as file:
            line = file.readline(_SHEBANG_BYTES)
    except OSError:
        return []
    # A Windows line ending stays, so that the script fails as it does on real time.
    return re.findall(r"[^ \t\n]+", os.fsdecode(line[2:])) if line.startswith(b"#!") else []


def _python(arguments: Words) -> Words | None:
    if (parts := _split_at_interpreter(arguments, r"python(3[.0-9]*t?)?")) is None:
        return None
    interpreter, rest = parts
    at = 0
    while at < len(rest) and re.fullmatch(r"-[bBdEIOPqRsSuv]*([WX].*)?", rest[at]):
        at += 2 if rest[at].endswith(("W", "X")) else 1
    if at >= len(rest) or (rest[at].startswith("-") and rest[at] != "-m"):
        return None
    adapter = str(_HERE / "python" / "__main__.py"), sysconfig.get_path("platlib")
    return *interpreter, *rest[:at], *adapter, *rest[at:]


def _nodejs(arguments: Words) -> Words | None:
    parts = _split_at_interpreter(arguments, r"node(js)?-?[0-9]*")
    if parts is None or is_native(arguments):
        return None
    return *parts[0], "--require", str(_HERE / "nodejs.cjs"), *parts[1]


ADAPTERS: Final[dict[str, Adapter]] = {
    "Python": Adapter(_python, closes_files=True, interrupt=signal.SIGUSR2),
    "Node.js": Adapter(_nodejs),
    "WASI": Adapter(wasm_command, is_optional=False, warnings=wasm_warnings, closes_files=True),
    "Rust, C and C++": Adapter(
        native_command, closes_files=True, interrupt=signal.SIGUSR2, obstacle=native_obstacle
    ),
}
"""By the name of the runtime."""
