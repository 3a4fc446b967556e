"""The processes that a benchmark starts. They answer each line with JSON, and end with the benchmark."""

from __future__ import annotations

import contextlib
import json
import os
import select
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import psutil

from cluster.bench.replication import bare_pipe
from cluster.bench.replication.bare_pipe import ANNOUNCE_MS, Plan, encode_plan
from cluster.bench.report import machine
from cluster.supervisor.children.processes import module_environment
from cluster.system.closing import Closing
from cluster.system.exits import UnfitEnvironmentError, is_of_output

if TYPE_CHECKING:
    from cluster.local import LocalCluster

ANSWER_TIMEOUT_S: Final = 60.0
STOP_TIMEOUT_S: Final = 10.0
"""More files than the leader of the bare pipe uses."""


class ChildError(Exception):
    """A process of a bench did not start, or failed. The text says which, and why."""


@contextlib.contextmanager
def running(
    directory: Path, bytes_wanted: int, say: Callable[[str], None]
) -> Iterator[dict[str, Any]]:
    """Check the disk of a bench, and give the facts of the machine. A failed child is a `CommandError`."""
    free = shutil.disk_usage(directory).free
    if free < bytes_wanted:
        raise UnfitEnvironmentError(
            f"{directory.parent}: {free / 1e9:.1f} GB are free, raftdeck may need"
            f" {bytes_wanted / 1e9:.1f} GB for a while; give --data a directory on another disk",
        )
    facts = machine(directory)
    if facts["file_system"] in ("tmpfs", "ramfs"):
        say(f"{directory.parent}: in memory, where fsync costs nothing; --data names a disk")
    try:
        yield facts
    except (ChildError, OSError, psutil.Error) as error:
        if isinstance(error, OSError) and is_of_output(error):
            raise
        raise UnfitEnvironmentError(f"the bench failed: {error}; see: raftdeck doctor") from None


class Child:
    """A process that answers each line of its standard input with one line of JSON.

    It ends when its standard input is closed. For one thread.
    """

    def __init__(
        self,
        name: str,
        command: list[str],
        errors: Path,
        *,
        environment: dict[str, str] | None = None,
        new_session: bool = False,
        program: Path | None = None,
    ) -> None:
        """Start `python -P COMMAND`, or `PROGRAM COMMAND`. Its stderr goes to the file `errors`."""
        self.name = name
        self._errors = errors
        with errors.open("wb") as stderr:
            self._process = subprocess.Popen(
                [str(program), *command] if program else [sys.executable, "-P", *command],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=stderr,
                env=environment,
                start_new_session=new_session,
            )

    @property
    def pid(self) -> int:
        """The process id."""
        return self._process.pid

    def ask(self, line: str, timeout_s: float = ANSWER_TIMEOUT_S) -> dict[str, Any]:
        """Send a line and return the answer."""
        self.tell(line)
        return self.hear(timeout_s)

    def tell(self, line: str) -> None:
        """Send a line. Read its answer before you send the next one."""
        assert self._process.stdin is not None
        with contextlib.suppress(BrokenPipeError):  # it has ended, so there will be no answer
            self._process.stdin.write(line.encode() + b"\n")
            self._process.stdin.flush()

    def speaks(self) -> bool:
        """Tell whether `hear` would return at once."""
        assert self._process.stdout is not None
        return bool(select.select([self._process.stdout], [], [], 0)[0])

    def hear(self, timeout_s: float = ANSWER_TIMEOUT_S) -> dict[str, Any]:
        """Return its next answer. There is never more than one."""
        assert self._process.stdout is not None
        ready = select.select([self._process.stdout], [], [], timeout_s)[0]
        answer = self._process.stdout.readline() if ready else b""
        if not answer:
            words = self._errors.read_text("utf-8", "replace").splitlines()
            why = words[-1] if words else f"no answer within {timeout_s:g} s"
            raise ChildError(f"{self.name}: {why}")
        document: dict[str, Any] = json.loads(answer)
        return document

    def end(self) -> None:
        """Close its standard input, wait, and kill it if it does not end."""
        process = self._process
        assert process.stdin is not None
        assert process.stdout is not None
        with contextlib.suppress(BrokenPipeError):  # a line that it has not read
            process.stdin.close()
        try:
            process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
        process.stdout.close()


def start_driver(cluster: LocalCluster, errors: Path) -> Child:
    """Start the process that loads a cluster (`cluster.bench.replication.driver`). Read its first line with `hear`."""
    endpoints = cluster.endpoints()
    config = {
        "parent": os.getpid(),
        "cluster_id": endpoints.cluster_id.hex(),
        "nodes": {str(node): address for node, address in endpoints.nodes.items()},
    }
    command = ["-m", "cluster.bench.replication.driver", json.dumps(config)]
    return Child("the bench's client", command, errors, environment=module_environment())


class BarePipe(Closing):
    """The processes of one bare pipe. Its files are in `data`, which must be on the disk to be measured."""

    def __init__(self, nodes: int, data: Path) -> None:
        self.node_pids: list[int] = []
        """The nodes, the leader first."""
        with contextlib.ExitStack() as stack:
            data.mkdir(parents=True)
            stack.callback(shutil.rmtree, data, ignore_errors=True)
            # Sockets need a short path.
            directory = Path(tempfile.mkdtemp(prefix="bare-"))
            stack.callback(shutil.rmtree, directory, ignore_errors=True)
            config = {
                "directory": str(directory),
                "data": str(data),
                "nodes": nodes,
                "node": 1,
                "parent": os.getpid(),
            }
            self._leader = self._start("leader", config, stack)
            self.node_pids = self._leader.hear()["pids"]
            self._client = self._start("client", config, stack)
            self._leader.hear()
            self._stack = stack.pop_all()

    def _start(self, role: str, config: dict[str, Any], stack: contextlib.ExitStack) -> Child:
        command = [str(Path(bare_pipe.__file__).resolve()), role, json.dumps(config)]
        errors = Path(config["data"]) / f"{role}.err"
        child = Child(f"bare pipe, {role}", command, errors, new_session=role == "leader")
        stack.callback(child.end)
        return child

    @property
    def client_pid(self) -> int:
        """The client's process."""
        return self._client.pid

    def run(self, plan: Plan) -> dict[str, Any]:
        """Run a plan; return seconds, acked, bytes, p50_ms and p99_ms."""
        return self._client.ask(encode_plan(plan), plan.seconds + ANSWER_TIMEOUT_S)

    def counters(self) -> list[dict[str, int]]:
        """Return per node applied, keys, fsyncs, entries, bytes_written, when all have applied the same.

        ChildError if a node does not apply what the leader has.
        """
        deadline = time.monotonic() + ANSWER_TIMEOUT_S
        while True:
            found: list[dict[str, int]] = self._leader.ask("counters")["nodes"]
            if len({(each["applied"], each["keys"], each["entries"]) for each in found}) == 1:
                return found
            if time.monotonic() > deadline:
                raise ChildError(f"bare pipe: the nodes differ: {found}")
            time.sleep(ANNOUNCE_MS / 1e3)

    def close(self) -> None:
        """End every process and remove every file."""
        self._stack.close()
