"""Runs small programs under an adapter."""

import sys
from pathlib import Path

from msgspec.structs import asdict

from cluster.testing.chaos.scenario.script import Traffic
from cluster.testing.sim.guests.adapters.runtimes import AdaptedCommand
from cluster.testing.sim.guests.plan import GuestPlan
from cluster.testing.sim.guests.processes import Processes, command_for
from cluster.testing.sim.guests.world import run_guest
from tests.support.paths import ROOT
from tests.support.tools import need
from wal.common.quantities import SECOND

NODES = ROOT / "tests/cluster/testing/kinds/program/nodes"
ECHO_JS = """
require("readline").createInterface({ input: process.stdin }).on("line", (line) => {
  const { src, dest, body } = JSON.parse(line);
  const reply = { type: `${body.type}_ok`, in_reply_to: body.msg_id, echo: body.echo };
  console.log(JSON.stringify({ src: dest, dest: src, body: reply }));
});"""


def interpreter(path):
    if str(path).endswith(".py"):
        return sys.executable
    return need("node")


def under_adapter(path, *arguments, timeout_s=60):
    command = command_for([interpreter(path), path, *arguments], timeout_s)
    name = "Python" if str(path).endswith(".py") else "Node.js"
    return AdaptedCommand(**asdict(command), adapter=name)


def short(workload, nodes=2):
    return GuestPlan(1, nodes, Traffic(kind=workload, rate=20, concurrency=2, settle_s=2), SECOND)


def run_source(name, source, **options):
    Path(name).write_text(source)
    with Processes(under_adapter(name, **options)) as processes:
        return run_guest(short("echo", 1), processes)
