"""The processes of one real server. They end with their host."""

import contextlib
import ipaddress
import os
import signal
import subprocess
from collections.abc import Mapping
from typing import Final

import psutil

from cluster.kinds.server.placeholders import Filler
from cluster.kinds.server.recipe import Command, Words
from node.exits import NodeExit
from node.identity import write_atomically
from node.system.connections import OpenSocket, listeners, socket_owners
from node.system.guarded import Descendants, Start, describe_exit

PROBE_TIMEOUT_S: Final = 10.0
"""Enough for a tool that starts a JVM."""
_OWNER_LOOKS: Final = 3
"""A socket that is opened during a look seems to have no owner."""


class ServerError(Exception):
    """The server cannot go on. The text is the last line of its node's log."""

    def __init__(self, text: str, *, exit_code: NodeExit = NodeExit.GUEST_FAILED) -> None:
        super().__init__(text)
        self.exit_code = exit_code


class Programs:
    """Starts and checks the commands of a recipe. `output` and the checks are for the reader's thread."""

    def __init__(self, filler: Filler, children: Descendants) -> None:
        self._filler, self._children = filler, children

    def write_files(self) -> None:
        """Write the files of the recipe."""
        filler = self._filler
        filler.directory.mkdir(exist_ok=True, mode=0o700)
        for file in filler.own(filler.server.recipe.file):
            path = filler.directory / file.path
            if file.keep and path.exists():
                continue
            # A fault may wait for the server's own first change of a file.
            text = filler.text(file.text)
            if not (path.is_file() and path.read_bytes() == text.encode()):
                path.parent.mkdir(parents=True, exist_ok=True)
                write_atomically(path, text)

    def start(
        self, step: Command, start: Start = subprocess.Popen, *, output: int | None = None
    ) -> subprocess.Popen[bytes]:
        """Start a command, which writes to the descriptor `output`, or else to the node's log. Raises `ServerError`."""
        return self._spawn(step.command, step.env, output, start)

    def output(self, command: Words) -> str:
        """Run a probe, and return its output. Raises ValueError if it fails, and TimeoutError."""
        with self._children.waiting, self._spawn(command, {}, subprocess.PIPE) as child:
            try:
                text = child.communicate(timeout=PROBE_TIMEOUT_S)[0].decode(errors="replace")
            except subprocess.TimeoutExpired:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(os.getpgid(child.pid), signal.SIGKILL)
                raise TimeoutError(f"the command took more than {PROBE_TIMEOUT_S:g} s") from None
        if child.returncode:
            raise ValueError(f"{describe_end(child)}: {text.strip()[-200:]!r}")
        return text

    def _spawn(
        self,
        command: Words,
        variables: Mapping[str, str],
        stdout: int | None,
        start: Start = subprocess.Popen,
    ) -> subprocess.Popen[bytes]:
        filler = self._filler
        words = filler.words(command)
        environment = environment_for(filler, variables)
        try:
            return self._children.start(
                words,
                start,
                stdout=stdout,
                stderr=subprocess.STDOUT,
                cwd=filler.directory,
                env=environment,
            )
        except (OSError, ValueError) as error:
            raise ServerError(f"{words[0]} cannot be started: {error}") from None

    def look(self) -> bool:
        """Reap what has ended, and guard new process groups. Tell whether any process is left."""
        self._children.reap()
        return self._children.guard()

    def guard(self) -> None:
        """Have the present process groups killed when the host ends."""
        self._children.guard()

    def check_owners(self) -> None:
        """Raise `ServerError` if the process behind a port is not ours, or hides its sockets. Only Linux tells."""
        ports = {pair.inner for pair in self._filler.ports.values()}
        for _ in range(_OWNER_LOOKS):
            owners = socket_owners(self._children.pids(), "TCP").pids
            if not (ports := {x for x in ports if owners.get(OpenSocket("TCP", x, 0)) == 0}):
                return
        raise ServerError(
            f"the process that listens on port {min(ports)} is hidden or not part of this node,"
            " so faults would miss it; run the server directly, without a container, sudo or"
            " setcap, and do not let it switch to another user"
        )

    def check_loopback(self) -> None:
        """Raise `ServerError` if other machines can connect to a process."""
        for pid in self._children.pids():
            with contextlib.suppress(psutil.Error):  # it has ended
                for address, port in listeners(pid):
                    if not is_loopback(address):
                        raise ServerError(
                            f"{psutil.Process(pid).name()} listens on {address} port {port},"
                            " which other machines can reach; make it listen on {host}"
                        )


def environment_for(filler: Filler, variables: Mapping[str, str]) -> dict[str, str]:
    """Return the environment of a command of the recipe."""
    environment = {name: text for name, text in os.environ.items() if name != "PYTHONPATH"}
    if filler.server.python_path is not None:
        environment["PYTHONPATH"] = filler.server.python_path
    # With a relative entry, a script's `#!/usr/bin/env` would search the data directory.
    environment["PATH"] = os.pathsep.join(filter(os.path.isabs, os.get_exec_path()))
    environment["PWD"] = str(filler.directory)
    environment |= {name: filler.text(text) for name, text in variables.items()}
    return environment


def is_loopback(address: str) -> bool:
    """Tell whether only this machine can reach an address. Java listens on IPv4 through IPv6."""
    parsed = ipaddress.ip_address(address)
    return (getattr(parsed, "ipv4_mapped", None) or parsed).is_loopback


def describe_end(child: subprocess.Popen[bytes]) -> str:
    """Say how a command has ended."""
    assert isinstance(child.args, list)
    return f"{os.path.basename(child.args[0])} {describe_exit(child.returncode)}"
