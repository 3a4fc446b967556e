"""Runs the commands with which a test queries a node: a recipe's `[digest]` and `[version]`."""

import subprocess
import tempfile
from typing import Final

import msgspec

from cluster.common.names import NUMBERED
from cluster.common.text.plain import printable
from cluster.emulator.local import LocalCluster
from cluster.kinds.server.changes import steps_in_force, with_program
from cluster.kinds.server.fault_format import Proof, judge_output
from cluster.kinds.server.host.programs import environment_for
from cluster.kinds.server.host.steps import tail
from cluster.kinds.server.layout import beside_servers, read_layout
from cluster.kinds.server.placeholders import Filler, Server
from node.config import NodeConfig
from node.system.guarded import guarded_process

_OUTPUT_BYTES: Final = 1 << 20


def server_at(cluster: LocalCluster, node: int) -> Server:
    """Return what a node runs. It comes from the run directory, and never from the data directory."""
    config = NodeConfig.load(cluster.run_dir / f"{NUMBERED(node)}.json")
    return msgspec.json.decode(str(config.entry_options["server"]), type=Server).of_node(node)


def declared_versions(cluster: LocalCluster) -> list[str]:
    """Return the first line that `[version]` prints, for each part that has it. Raises ValueError."""
    firsts = {part.nodes[0]: part.name for part in cluster.spec.parts} or {1: ""}
    found = []
    for node, part in firsts.items():
        if call := server_at(cluster, node).recipe.version:
            lines = query(cluster, node, call).splitlines()
            found += [printable(f"{part} {line:.80}".strip()) for line in lines[:1]]
    return found


def query(cluster: LocalCluster, node: int, call: Proof) -> str:
    """Return a command's output, or the first group of its `expect`, or the match. Raises ValueError."""
    spec, server = cluster.spec, server_at(cluster, node)
    server = with_program(server, steps_in_force(server, spec.data_dir, node))
    filler = Filler(server, spec.node_config(node, cluster.run_dir), read_layout(spec.data_dir))
    words = beside_servers(spec, cluster.run_dir, filler.words(call.command))
    try:
        output = _output(words, filler, call)
        judge_output(call, output, filler.pattern)
    except (OSError, ValueError) as error:
        raise ValueError(f"the command for {spec.names(node)}: {error}") from None
    found = filler.pattern(call.expect).search(output) if call.expect else None
    return (found[1 if found.re.groups else 0] or "" if found else output).strip()


def _output(words: list[str], filler: Filler, call: Proof) -> str:
    """Without `expect`, a warning on stderr must not become a part of the answer."""
    with tempfile.TemporaryFile() as output:
        with guarded_process(
            words,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output if call.expect else subprocess.DEVNULL,
            cwd=filler.directory,
            env=environment_for(filler, call.env),
        ) as child:
            try:
                if code := child.wait(call.timeout_s):
                    raise ValueError(f"exited with code {code}")
            except subprocess.TimeoutExpired:
                raise ValueError(f"has not ended after {call.timeout_s:g} s") from None
        return tail(output, _OUTPUT_BYTES)
