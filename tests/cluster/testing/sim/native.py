"""Builds native programs, and runs them under their adapter."""

import json
import subprocess
import tempfile
from contextlib import closing
from pathlib import Path

from msgspec.structs import asdict

from cluster.testing.sim.guests.adapters.runtimes import AdaptedCommand
from cluster.testing.sim.guests.processes import Process, command_for
from tests.cluster.testing.sim.adapted import NODES
from tests.support.tools import need

INIT = b'{"src":"c0","dest":"n1","body":{"type":"init","msg_id":1,"node_id":"n1","node_ids":["n1"],"seed":%d},"id":0,"now":0}\n'
TICK = b'{"src":"raftdeck","dest":"n1","body":{"type":"tick"},"id":0,"now":%d}\n'


def compiled(source, *flags, compiler="cc"):
    """Build `program` in the current directory. The source may use all that echo.h has."""
    language, standard = ("c++", "gnu++23") if compiler == "c++" else ("c", "gnu23")
    command = [
        need(compiler),
        "-x",
        language,
        f"-std={standard}",
        "-",
        "-pthread",
        f"-I{NODES / 'c'}",
        *flags,
    ]
    text = f'#include "echo.h"\n{source}'
    subprocess.run([*command, "-o", "program"], input=text, text=True, check=True)
    return str(Path("program").absolute())


def under_adapter(*words):
    return AdaptedCommand(**asdict(command_for(words, 60)), adapter="Rust, C and C++")


def run_alone(command, seed=1):
    """Give a program `init`, and ticks until it waits for nothing. Return the bodies of its messages, and the time."""
    bodies, line, now_ms = [], INIT % seed, 0
    with tempfile.TemporaryDirectory() as files, closing(Process(command, Path(files))) as process:
        while True:
            messages, done = process.step(line)
            bodies += [json.loads(bytes(message.body)) for message, _ in messages]
            if done.wake is None:
                return bodies, now_ms
            assert done.wake > now_ms
            now_ms = int(done.wake)
            line = TICK % now_ms
