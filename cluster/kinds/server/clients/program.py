"""Turns the value of `--client` into a command. The launcher does this, before anything is started or stored."""

import contextlib
import json
import os
import shlex
import shutil
import sys
import tempfile
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from cluster.common.arguments import check_has, check_type
from cluster.common.exits import UsageError
from cluster.common.files.own_client import CLIENT, client_in
from cluster.common.text.plain import FILE_BYTES_MAX
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.external.switch.entry import CLIENTS, command_inside
from cluster.external.workdir.scripts import check_scripts, flaw_of
from cluster.kinds.server.clients import runner
from cluster.kinds.server.clients.process import ClientProcess, EndedError
from wal.arguments import expand_home

START_S: Final = 60.0
"""For a process to start, and to import its libraries."""
MANUAL: Final = "docs/reference/clients.md"


@dataclass(frozen=True, slots=True)
class ClientProgram:
    """Your client of a real server, with its settings. Without settings, its path is enough."""

    path: str | os.PathLike[str]
    """A `.py` file with a class `Client`, or an executable that speaks JSON lines (docs/reference/clients.md)."""
    python: str | os.PathLike[str] | None = field(default=None, kw_only=True)
    """The Python that runs a `.py` file, or its virtual environment. None: the one that runs raftdeck."""
    options: Mapping[str, Any] = field(default_factory=dict, kw_only=True)
    """Further arguments of the constructor, as values of JSON."""


ClientArgument = str | os.PathLike[str] | ClientProgram


class Method(NamedTuple):
    """The parameters of a method, without `self`."""

    names: tuple[str, ...]
    least: int
    most: int
    """These two count the arguments that it accepts."""


class FoundClient(msgspec.Struct, frozen=True):
    """A client that was found and checked. It comes from the launcher, and never from a data directory."""

    path: str
    python: str
    """Empty for an executable."""
    options: dict[str, Any]
    directory: str
    python_path: str | None
    """The launcher's PYTHONPATH. That of the supervisor also contains raftdeck."""
    methods: dict[str, Method] = {}
    workload: str = ""
    """Whose requests the knob `load` sends; empty: the methods decide."""
    network: str = ""
    """The run directory of the cluster in whose network it runs; empty: it runs in the machine's."""

    @property
    def name(self) -> str:
        """What messages call it."""
        return os.path.basename(self.path)

    @property
    def flags(self) -> list[str]:
        """The options of `raftdeck test` that choose it from any directory."""
        python = ["--client-python", self.python] if self.python not in ("", sys.executable) else []
        options = [f"--client-option={key}={_text_of(x)}" for key, x in self.options.items()]
        return ["--client", self.path, *python, *options]

    def start(self, log: Path) -> ClientProcess:
        """Start a process. Raises OSError."""
        command = [self.python, runner.__file__, self.path] if self.python else [self.path]
        if self.network:
            command = command_inside(self.network, CLIENTS, command)
        environment = {key: value for key, value in os.environ.items() if key != "PYTHONPATH"}
        environment |= {"PYTHONPATH": self.python_path} if self.python_path else {}
        return ClientProcess(command, self.directory, environment, log)

    def describe(self, process: ClientProcess) -> dict[str, Any]:
        """Have a new process import the file. Raises TimeoutError or `EndedError`."""
        return process.ask({"type": "describe", "options": self.options}, START_S)

    def libraries(self) -> dict[str, str]:
        """Return the versions of its Python and of what it imports; empty if they are unknown."""
        if not self.python:
            return {}
        try:
            with (
                tempfile.TemporaryDirectory() as scratch,
                contextlib.closing(self.start(Path(scratch, "log"))) as process,
            ):
                self.describe(process)
                return dict(process.ask({"type": "libraries"}, START_S).get("versions", {}))
        except OSError, EndedError:
            return {}


def option_value(text: str) -> Any:
    """Return the value of a `--client-option`: JSON if it is that, and otherwise the text."""
    try:
        return msgspec.json.decode(text)
    except msgspec.DecodeError, RecursionError, UnicodeError:
        return text


def _text_of(value: Any) -> str:
    return value if isinstance(value, str) and option_value(value) == value else json.dumps(value)


def with_client(
    server: NodeProgram | None, client: ClientArgument, workload: str = ""
) -> NodeProgram:
    """Return a real server that has a client. Raises `UsageError`."""
    if server is None or server.server is None:
        raise UsageError("a client needs a real server; name it with --server")
    found = msgspec.structs.replace(find_client(client), workload=workload)
    return replace(server, options={**server.options, CLIENT: msgspec.json.encode(found).decode()})


def client_of(source: NodeProgram | Path | None) -> FoundClient | None:
    """Return the client of a program, or that of the cluster with this run directory."""
    text = client_in(source) if isinstance(source, Path) else source and source.options.get(CLIENT)
    return msgspec.json.decode(str(text), type=FoundClient) if text else None


def find_client(client: ClientArgument) -> FoundClient:
    """Find a client. A Python file is imported once, in a process of its own. Raises `UsageError`."""
    given = client if isinstance(client, ClientProgram) else ClientProgram(client)
    check_type("client", given.path, str | os.PathLike, "a path or a ClientProgram")
    check_has("options", given.options, "items", "a dictionary")
    name = expand_home(os.fspath(given.path))
    path = name if os.path.lexists(name) else shutil.which(name) or name
    if not os.path.isfile(path):
        problem = "is a directory" if os.path.isdir(path) else "there is no such file"
        raise UsageError(f"--client {name}: {problem}; give a .py file or an executable ({MANUAL})")
    is_python = name.lower().endswith(".py")
    if is_python and os.path.getsize(path) > FILE_BYTES_MAX:
        raise UsageError(f"--client {name}: it is too large; the limit is {FILE_BYTES_MAX:,} bytes")
    if not is_python and given.python is not None:
        raise UsageError(f"--client-python is for a .py file, which {name} is not")
    if not is_python and not os.access(path, os.X_OK):
        remedy = f"run: chmod +x {shlex.quote(name)}"
        if name.endswith(".go"):
            remedy = f"give --client ./client after: go build -o client {shlex.quote(name)}"
        raise UsageError(f"--client {name}: is not executable; {remedy}")
    try:
        options = json.loads(json.dumps(dict(given.options), allow_nan=False))
    except (TypeError, ValueError) as error:
        raise UsageError(f"the options of the client must be values of JSON: {error}") from None
    python = _python(given.python) if is_python else ""
    if is_python and (flaw := flaw_of(Path(path), "python")):
        raise UsageError(f"--client {flaw.text}")
    check_scripts([python or os.path.abspath(path)])
    found = FoundClient(
        os.path.abspath(path), python, options, os.getcwd(), os.environ.get("PYTHONPATH")
    )
    return msgspec.structs.replace(found, methods=_methods(found, name)) if is_python else found


def _python(given: str | os.PathLike[str] | None) -> str:
    if given is None:
        return sys.executable
    name = expand_home(os.fspath(given))
    if found := shutil.which(os.path.join(name, "bin", "python") if os.path.isdir(name) else name):
        return os.path.abspath(found)  # not its target: the link is what selects an environment
    raise UsageError(f"--client-python {name}: there is no such program or virtual environment")


def _methods(client: FoundClient, name: str) -> dict[str, Method]:
    try:
        with (
            tempfile.TemporaryDirectory() as scratch,
            contextlib.closing(client.start(Path(scratch, "log"))) as process,
        ):
            reply = client.describe(process)
    except TimeoutError:
        problem = f"its import did not end within {START_S:g} s; connect in __init__"
    except EndedError as error:
        problem = f"{client.python} {error}"
    except OSError as error:
        problem = f"{client.python} cannot start: {error.strerror}"
    else:
        if "methods" in reply:
            return msgspec.convert(reply["methods"], dict[str, Method])
        problem = str(reply.get("text"))
        if problem.startswith("ModuleNotFoundError"):
            problem += f"; install it for {client.python}, or name your own with --client-python"
    raise UsageError(f"--client {name}: {problem}")
