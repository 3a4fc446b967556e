"""`raftdeck logs`: shows the output of nodes."""

import os
import sys
import time
from pathlib import Path
from typing import BinaryIO, Final

import click

from cluster.common.exits import CommandError, Exit
from cluster.common.text.plain import printable
from dashboard.cli.common import completers
from dashboard.cli.common.clusters import attach
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import cluster_option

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
    width = max(map(len, files)) if len(files) > 1 else 0
    try:
        for name, file in files.items():
            _print(name, width, _last_lines(file, lines))
        while follow:
            time.sleep(FOLLOW_S)
            for name, file in files.items():
                _print(name, width, _new_lines(file))
    finally:
        for file in files.values():
            file.close()


def _log_paths(cluster: str | None, selector: str) -> dict[str, Path]:
    """Return the log files by node name, of a running cluster or of a data directory."""
    from cluster.emulator.local import data_dir_named
    from cluster.emulator.spec import load_spec
    from cluster.emulator.status.selectors import select

    try:
        found = attach(cluster)
    except CommandError as error:
        spec = load_spec(place) if cluster and (place := data_dir_named(cluster)) else None
        if spec is None or error.exit_code is not Exit.NO_CLUSTER:
            raise
        names = {
            spec.names(number): number for number in sorted(spec.node_ids, key=spec.names.digit)
        }
        selector = spec.names.renamed(selector)
        if selector not in names and selector != "all":
            raise CommandError(
                Exit.USAGE, f"no node {selector!r}; choose from: {', '.join(names)}, all"
            ) from None
        nodes = tuple(spec.node_ids) if selector == "all" else (names[selector],)
    else:
        spec, nodes = found.spec, select(selector, found.last_frame()).nodes
    return {
        spec.names(number): spec.node_dir(number) / "node.log"
        for number in sorted(nodes, key=spec.names.digit)
    }


def _print(name: str, width: int, lines: list[bytes]) -> None:
    prefix = f"{name:<{width}} | ".encode() if width else b""
    content = b"".join(prefix + line + b"\n" for line in lines)
    click.echo(printable(content, keep="\n\t") if sys.stdout.isatty() else content, nl=False)


def _last_lines(file: BinaryIO, count: int) -> list[bytes]:
    """Return the last lines, and leave the file at its end."""
    size = file.seek(0, os.SEEK_END)
    file.seek(max(0, size - TAIL_BYTES_MAX))
    found = file.read().splitlines()
    return found[-count:] if count else []


def _new_lines(file: BinaryIO) -> list[bytes]:
    """Return the whole lines written since the last call; begin again in a file that was cut."""
    if os.fstat(file.fileno()).st_size < file.tell():
        file.seek(0)
    position = file.tell()
    text = file.read()
    end = text.rfind(b"\n") + 1
    file.seek(position + end)
    return text[:end].splitlines()
