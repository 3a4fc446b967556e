"""Turns the value of `--bin` into a command. The launcher does this, before anything is started or stored."""

import json
import os
import shlex
import shutil
from collections.abc import Sequence
from pathlib import Path

import msgspec

from cluster.common.exits import UsageError
from cluster.external.maelstrom.program import Command
from cluster.external.workdir.scripts import check_scripts
from cluster.kinds.program.wasm import is_wasm, wasm_command
from node.config import EntryOption
from wal.arguments import expand_home

_BUILDS = {
    ".go": "give --bin node.wasm after: GOOS=wasip1 GOARCH=wasm go build -o node.wasm {}",
    ".rs": "give the program in target/release after: cargo build --release",
    ".c": "give --bin ./node after: cc -o node {}",
    **dict.fromkeys((".cc", ".cpp", ".cxx"), "give --bin ./node after: c++ -o node {}"),
}


def guest_command(command: Sequence[str | os.PathLike[str]], init_timeout_s: float) -> Command:
    """Find a user's program, to run in the current directory. Raises `UsageError`."""
    words = [command] if isinstance(command, str | os.PathLike) else command
    name, *arguments = [os.fspath(word) for word in words] or [""]
    name = expand_home(name)
    is_here = os.path.lexists(name) and not os.path.isdir(name)
    path = name if is_here else shutil.which(name) or name
    if not os.path.isfile(path):
        problem = "is a directory" if os.path.isdir(path) else "there is no such file"
        remedy = "give the path of your node's program"
        first, _, rest = name.partition(" ")
        if rest and shutil.which(first):
            remedy = f"give the arguments separately: --bin {first} -- {rest}"
        raise UsageError(f"--bin {name}: {problem}; {remedy}")
    if not (os.access(path, os.X_OK) or is_wasm(path)):
        if build := _BUILDS.get(os.path.splitext(name)[1]):
            raise UsageError(f"--bin {name}: is source code; {build.format(shlex.quote(name))}")
        raise UsageError(f"--bin {name}: is not executable; run: chmod +x {shlex.quote(name)}")
    whole = (str(Path(path).absolute()), *arguments)
    check_scripts(whole)
    return Command(whole, os.getcwd(), os.environ.get("PYTHONPATH"), init_timeout_s)


def host_options(
    command: Sequence[str | os.PathLike[str]], init_timeout_s: float
) -> dict[str, EntryOption]:
    """Return the options with which a host runs a user's program. Raises `UsageError`."""
    guest = guest_command(command, init_timeout_s)
    if arguments := wasm_command(guest.arguments):
        guest = msgspec.structs.replace(guest, arguments=arguments)
    return {"command": json.dumps(msgspec.to_builtins(guest))}
