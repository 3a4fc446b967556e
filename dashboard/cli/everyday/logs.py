"""`raftdeck logs`: shows the output of nodes."""

import os
import sys
import time
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, Final

import click

from cluster.common.exits import CommandError, Exit
from cluster.common.text.plain import printable
from dashboard.cli.common import completers
from dashboard.cli.common.clusters import attach
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import cluster_option

if TYPE_CHECKING:
    from cluster.emulator.spec import ClusterSpec

TAIL_BYTES_MAX: Final = 8 << 20
FOLLOW_S: Final = 0.2


@verb("logs", example="raftdeck logs n2 -n 50\nraftdeck logs -f\nraftdeck logs down -n 100")
@click.argument("selector", default="all", metavar="[NODE]", shell_complete=completers.selectors)
@click.option(
    "-n",
    "--lines",
    type=click.IntRange(0, 100_000),
    default=20,
    metavar="N",
    help="Lines per node. [20]",
)
@click.option("-f", "--follow", is_flag=True, help="Print new lines as they come, until Ctrl-C.")
@cluster_option
def logs(selector: str, lines: int, follow: bool, cluster: str | None) -> None:
    """Show the last lines of the log file of NODE, or of every node.

    Works on a cluster that is down, too: --cluster NAME or DIR.
    """
    paths = _log_paths(cluster, selector)
    files: dict[str, BinaryIO] = {}
    for name, path in paths.items():
        if path.exists():
            files[name] = path.open("rb")
    if not files:
        raise CommandError(Exit.FAILED, f"no log yet: {', '.join(map(str, paths.values()))}")
    name_width = max(map(len, files)) if len(files) > 1 else 0  # a single node needs no prefix
    try:
        for name, file in files.items():
            _print(name, name_width, _last_lines(file, lines))
        while follow:
            time.sleep(FOLLOW_S)
            for name, file in files.items():
                _print(name, name_width, _new_lines(file))
    finally:
        for file in files.values():
            file.close()


def _log_paths(cluster: str | None, selector: str) -> dict[str, Path]:
    """Return the log files of the selected nodes by name. The cluster may be running or stopped."""
    from cluster.emulator.local import data_dir_named
    from cluster.emulator.spec import load_spec
    from cluster.emulator.status.selectors import select

    nodes: Iterable[int]
    try:
        running = attach(cluster)
    except CommandError as error:
        data_dir = data_dir_named(cluster) if cluster else None
        spec = load_spec(data_dir) if data_dir else None
        # Continue only for a cluster that is stopped, and whose data directory still exists.
        if spec is None or error.exit_code is not Exit.NO_CLUSTER:
            raise
        nodes = _select_stopped(spec, selector)
    else:
        spec = running.spec
        nodes = select(selector, running.last_frame()).nodes
    return {
        spec.names(node): spec.node_dir(node) / "node.log"
        for node in sorted(nodes, key=spec.names.digit)
    }


def _select_stopped(spec: ClusterSpec, selector: str) -> list[int]:
    """Return the selected nodes of a stopped cluster. They have no roles, so only a name or "all" can select them."""
    by_name = {spec.names(node): node for node in sorted(spec.node_ids, key=spec.names.digit)}
    # Where names begin at n0, the node with the highest internal number is shown as n0. Accept both.
    name = spec.names.renamed(selector)
    if name == "all":
        return list(by_name.values())
    if name not in by_name:
        text = f"no node {name!r}; choose from: {', '.join(by_name)}, all"
        raise CommandError(Exit.USAGE, text) from None
    return [by_name[name]]


def _print(name: str, name_width: int, lines: list[bytes]) -> None:
    """Print the lines of one node, each after its name unless `name_width` is 0. A terminal gets them escaped."""
    prefix = f"{name:<{name_width}} | ".encode() if name_width else b""
    content = b"".join(prefix + line + b"\n" for line in lines)
    click.echo(printable(content, keep="\n\t") if sys.stdout.isatty() else content, nl=False)


def _last_lines(file: BinaryIO, count: int) -> list[bytes]:
    """Return up to `count` lines from the last `TAIL_BYTES_MAX` bytes, and leave the file at its end."""
    size = file.seek(0, os.SEEK_END)
    file.seek(max(0, size - TAIL_BYTES_MAX))
    lines = file.read().splitlines()
    return lines[-count:] if count else []  # [-0:] would be all lines


def _new_lines(file: BinaryIO) -> list[bytes]:
    """Return the complete lines written since the last call. A truncated file is read from its start."""
    if os.fstat(file.fileno()).st_size < file.tell():
        file.seek(0)
    position = file.tell()
    text = file.read()
    end = text.rfind(b"\n") + 1
    file.seek(position + end)
    return text[:end].splitlines()
