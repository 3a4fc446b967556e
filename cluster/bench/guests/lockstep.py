"""Compares the simulator with a bare pipe, which gives the same lines to the same program and decodes nothing."""

import contextlib
import gc
import itertools
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from cluster.external.maelstrom.journal import Step
from cluster.testing.sim.guests.plan import draw_guest_plan
from cluster.testing.sim.guests.processes import Processes, command_for
from cluster.testing.sim.guests.world import run_guest


def steps_per_s(raft: Path, seconds: float) -> tuple[int, int]:
    """Return the rates of the simulator, with its judges, and of the pipe. They take turns, seed by seed.

    Each is measured for at least `seconds`.
    """
    command = command_for([sys.executable, "-I", "-S", raft])
    count, simulated_s, piped_s = 0, 0.0, 0.0
    with Processes(command) as processes, contextlib.ExitStack() as stack:
        children: dict[int, subprocess.Popen[bytes]] = {}
        for plan in map(draw_guest_plan, itertools.count(1)):
            journal = run_guest(plan, processes, journal=True).journal
            steps = [step for step in journal if isinstance(step, Step)]
            for step in steps:
                if step.node not in children:
                    pipe = subprocess.PIPE
                    child = subprocess.Popen(command.arguments, stdin=pipe, stdout=pipe)
                    children[step.node] = stack.enter_context(child)
                    _pipe([step], children)  # neither side pays for a start
            gc.collect()  # the previous journal, which a campaign does not have
            began = time.perf_counter()
            count += run_guest(plan, processes).steps
            between = time.perf_counter()
            _pipe(steps, children)
            simulated_s += between - began
            piped_s += time.perf_counter() - between
            if min(simulated_s, piped_s) >= seconds:
                break
    return round(count / simulated_s), round(count / piped_s)


def _pipe(steps: Sequence[Step], children: dict[int, subprocess.Popen[bytes]]) -> None:
    for step in steps:
        child = children[step.node]
        assert child.stdin is not None
        assert child.stdout is not None
        child.stdin.write(step.line)
        child.stdin.flush()
        output = child.stdout.read(len(step.output))
        assert output == step.output, "the program is deterministic"
