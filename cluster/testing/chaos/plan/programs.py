"""Turns a scenario and `--bin` into what the supervisor takes, and says what a program is."""

import contextlib
import json
import logging
import os
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

import msgspec

from cluster.common.exits import UsageError
from cluster.common.files.endpoints import Api
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.external.maelstrom.program import Command
from cluster.external.workdir.mirror import Mirror, listed_files
from cluster.testing.chaos.scenario.script import Scenario
from cluster.testing.chaos.scenario.traffic import options_of

_LEFT_OVER: Final = (
    "warning: the nodes started with %s from your directory, and changed their copy;"
    " if that is the state of an earlier run, remove it and test again"
)
_KEPT: Final = "note: the nodes wrote %s in a temporary directory, whose new files are kept in %s"
Program = str | Path | Sequence[str | Path]
"""The path of a program, or that path followed by arguments."""


def command_of(program: Program | None) -> list[str]:
    """Return a program with its arguments; empty without one."""
    if program is None:
        return []
    return [os.fspath(word) for word in ([program] if isinstance(program, str | Path) else program)]


def bin_of(program: Program | None) -> list[str]:
    """Return `TestRequest.bin`. Raises `UsageError` for an empty list, which would mean raftdeck's own nodes."""
    if not (command := command_of(program)) and program is not None:
        raise UsageError("bin is empty; give the path of your node's program")
    return command


def program_for(scenario: Scenario, program: Program | None) -> NodeProgram | None:
    """Return what runs as a node; None: raftdeck's own. Raises `UsageError` unless it fits the scenario."""
    kind = scenario.workload.kind
    if program is None:
        if scenario.has_guests:
            raise UsageError(f"the workload {kind} needs your own node; name it with --bin")
        return None
    if not scenario.has_guests:
        raise UsageError(
            f"{scenario.name}: the workload {kind} needs raftdeck's own nodes;"
            " choose one for your node, such as: --workload lin-kv"
        )
    options_of(scenario, 0)
    return NodeProgram.of_guest(command_of(program))


def server_of(
    program: NodeProgram | None, cluster: LocalCluster | None = None
) -> tuple[str, Api | None] | None:
    """Return the name and the API of a real server; None for other nodes."""
    if cluster is not None and cluster.spec.server:
        return cluster.spec.server, next(iter(cluster.spec.apis), None)
    server = program.server if program else None
    return (server.name, server.recipe.api) if server else None


@contextlib.contextmanager
def in_mirror(
    program: NodeProgram | None, spec: ClusterSpec, report: Path
) -> Iterator[NodeProgram | None]:
    """Yield the program of one test. A user's runs in a `Mirror`, and the report gets the files that it writes there.

    Other hosts cannot reach a mirror, so nodes on them keep the user's directory.
    """
    if program is None or not program.is_guest or spec.on:
        yield program
        return
    command = msgspec.json.decode(str(program.options["command"]), type=Command)
    with contextlib.ExitStack() as stack:
        # With `delete`, a forked child would remove the directory at its exit.
        place = tempfile.TemporaryDirectory(prefix="raftdeck-", delete=False)
        stack.callback(place.cleanup)
        mirror = Mirror(command, Path(place.name))
        mirror.announce_hidden(logging.getLogger(__name__).warning)
        entered = json.dumps(msgspec.to_builtins(mirror.entered(command)))
        try:
            yield replace(program, options={**program.options, "command": entered})
        finally:
            mirror.deliver()
            if changed := mirror.changed_copies():
                logging.getLogger(__name__).warning(_LEFT_OVER, ", ".join(changed))
            with contextlib.suppress(OSError):  # these files decide nothing
                mirror.keep_written(report / "cwd")
            if names := mirror.undelivered():
                logging.getLogger(__name__).warning(_KEPT, listed_files(names), report / "cwd")
