"""The processes of a replay under a debugger. Time is virtual, so a stop of any length changes nothing."""

import contextlib
import math
import os
import shutil
import sys
import threading
from collections.abc import Mapping
from pathlib import Path
from typing import Final, override

from msgspec.structs import replace

from cluster.external.maelstrom.program import Command
from cluster.testing.sim.guests.adapters.runtimes import ADAPTERS
from cluster.testing.sim.guests.plan import GuestPlan
from cluster.testing.sim.guests.processes import Process, Processes
from cluster.testing.sim.guests.world import run_guest

_HOOK: Final = "raftdeck_pdb"


class DebuggedProcesses(Processes):
    """Steps have no time limit, stderr appears at once, and Python's `breakpoint()` reads our stdin."""

    def __init__(self, command: Command, attached: int | None) -> None:
        """Each life of the node `attached` first waits for a debugger."""
        super().__init__(command, reuse=False)
        self._plain_command = command
        self._attached, root = attached, Path(self._root.name)
        python_path = os.pathsep.join(filter(None, [command.python_path, str(root)]))
        self.command = replace(command, init_timeout_s=math.inf, python_path=python_path)
        shutil.copyfile(Path(__file__).with_name("pdb_hook.py"), root / f"{_HOOK}.py")
        # A node is in a process group of its own, so it may not read the terminal.
        os.mkfifo(pipe := root / "keyboard")
        self._keyboard = os.fdopen(os.open(pipe, os.O_RDONLY | os.O_NONBLOCK), "rb", 0)
        os.set_blocking(self._keyboard.fileno(), True)
        threading.Thread(target=_copy_stdin, args=[os.open(pipe, os.O_WRONLY)], daemon=True).start()

    @override
    def close(self) -> None:
        """See `Processes`. Raises KeyboardInterrupt if the user has quit pdb, which is no crash of the node."""
        has_quit = Path(self._root.name, "quit").exists()
        super().close()
        self._keyboard.close()
        if has_quit:
            raise KeyboardInterrupt

    @override
    def begin_run(self, plan: GuestPlan) -> None:
        """Find out in a silent run whether the files need a tracer, so that the user sees only one run."""
        if plan.cuts_files:
            with Processes(self._plain_command) as trial:
                run_guest(plan, trial)
            self.has_missed_files = trial.is_watching
        super().begin_run(plan)

    @override
    def _start(self, node: int, variables: Mapping[str, str] | None = None) -> Process:
        variables = {"PYTHONBREAKPOINT": os.environ.get("PYTHONBREAKPOINT", f"{_HOOK}.stop")}
        variables["RAFTDECK_DEBUGGED"] = "1"  # a native program then does not fork
        waits_by_itself = node == self._attached and ADAPTERS["Node.js"].wrap(
            self.command.arguments
        )
        if waits_by_itself:
            given = os.environ.get("NODE_OPTIONS", "")
            variables["NODE_OPTIONS"] = f"{given} --inspect-brk=127.0.0.1:0"
        process = super()._start(node, variables)
        process.on_stderr = _show
        if node == self._attached and not waits_by_itself:
            with contextlib.ExitStack() as on_interrupt:
                on_interrupt.callback(process.close)
                _show(b"attach your debugger to process %d, then press Enter\n" % process.pid)
                self._keyboard.readline()
                on_interrupt.pop_all()
        return process


def _copy_stdin(pipe: int) -> None:
    with contextlib.suppress(OSError), os.fdopen(pipe, "wb", 0) as copy:
        while typed := os.read(0, 512):
            copy.write(typed)


def _show(output: bytes) -> None:
    sys.stderr.write(output.decode(errors="replace"))
    sys.stderr.flush()
