"""The parts that all commands of `raftdeck wal` use: finding the log, errors, and progress."""

import os
import re
import shlex
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, override

import click
from click.core import ParameterSource

from cluster.common.exits import CommandError, Exit, is_of_output
from cluster.common.files.paths import LAYOUT_FILE, SPEC_FILE
from cluster.common.names import NUMBERED
from dashboard.cli.common import progress
from dashboard.cli.common.clusters import attach, only_cluster
from dashboard.cli.common.output import note, print_json
from dashboard.cli.common.settings import setting_option
from wal.errors import OtherFormatError, WalError
from wal.filesystem import OsFilesystem, ReadFile
from wal.segment import LOCK_NAME, SEALED_NAME, segment_number, spare_number
from wal.tools.show import Document

hex_option = click.option(
    "--hex", "as_hex", is_flag=True, help="Also print the body in hex, up to 4 KiB."
)


def directory_argument(function: Callable[..., Any]) -> Callable[..., Any]:
    """Decorate a command with `--cluster` and the argument DIR: a path, or a selector of exactly one node."""

    def resolve(context: click.Context, _: click.Parameter, given: str) -> str:
        found = directories_of(context, [given])
        if len(found) > 1:
            raise click.UsageError(f"{given!r} selects {len(found)} nodes; name one, such as n1")
        return found[0]

    return click.argument("directory", metavar="DIR", callback=resolve)(_with_cluster(function))


def directories_argument(function: Callable[..., Any]) -> Callable[..., Any]:
    """Decorate a command with `--cluster` and one or more paths or node selectors; `directories_of` resolves them."""
    argument = click.argument("directories", metavar="DIR|NODE...", nargs=-1, required=True)
    return argument(_with_cluster(function))


def _with_cluster(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add `--cluster`. It is parsed first and kept in the context, because resolving DIR needs it."""

    def remember(context: click.Context, _: click.Parameter, cluster: str | None) -> None:
        context.meta["cluster"] = cluster

    cluster = setting_option("cluster", "-c", is_eager=True, expose_value=False, callback=remember)
    return cluster(function)


def directories_of(context: click.Context, words: Sequence[str]) -> list[str]:
    """Return the directories that the arguments name, as paths or as node selectors such as `leader`.

    A word that is both counts as a path, unless --cluster is given.
    """
    if context.resilient_parsing:  # click only parses for Tab completion
        return list(words)
    from cluster.emulator.status.selectors import is_selector

    has_cluster_flag = context.get_parameter_source("cluster") is ParameterSource.COMMANDLINE
    node_by_directory: dict[str, str] = {}  # the node is empty for a word that is a path
    for word in words:
        selectors = word.split(",")
        is_existing_path = os.path.lexists(word) and not has_cluster_flag
        if is_existing_path or not all(map(is_selector, selectors)):
            node_by_directory[word] = ""
            continue
        cluster = context.meta["cluster"] or only_cluster()
        for selector in selectors:
            for node in _nodes(cluster, selector):
                node_by_directory[_node_directory(cluster, node)] = node
    if len(node_by_directory) == 1:
        [(directory, node)] = node_by_directory.items()
        if node:
            note(f"{node}: {directory}")
    return list(node_by_directory)


def _nodes(cluster: str, selector: str) -> list[str]:
    """Return the names of the selected nodes. A node's name or number, and `all`, need no running cluster."""
    if re.fullmatch(r"[nN]?[0-9]{1,9}", selector):
        return [NUMBERED(int(selector.lstrip("nN")))]
    from cluster.emulator.spec import load_spec
    from cluster.emulator.status.selectors import select
    from cluster.operate.stored import find_stored

    stored = find_stored(cluster)
    if selector.lower() == "all" and (spec := load_spec(stored.data_dir)):
        return [spec.names(node) for node in spec.node_ids]
    if stored.holder is None:  # no supervisor runs
        raise CommandError(
            Exit.NO_CLUSTER,
            f"selector {selector!r} needs a running cluster, and {stored.name} is stopped; use a"
            " name such as n1, or all",
        )
    frame = attach(cluster).frame()
    return [frame.names(node) for node in select(selector, frame).nodes]


def _node_directory(cluster: str, node: str) -> str:
    """Return the data directory of a named node. Raises `CommandError` if it does not exist."""
    from cluster.emulator.spec import load_spec
    from cluster.operate.stored import find_stored

    data_dir = find_stored(cluster).data_dir
    directory = data_dir / node
    # Only n0 has a directory with another number, which the spec knows. Other names work with a damaged spec too.
    if node == "n0" and (spec := load_spec(data_dir)):
        directory = spec.node_dir(spec.names.number(node))
    if not directory.is_dir():
        existing = ", ".join(sorted(path.name for path in data_dir.glob("n[0-9]*"))) or "none"
        raise CommandError(Exit.USAGE, f"{data_dir} has no directory of {node}; it has: {existing}")
    return str(directory)


def log_directory(given: str) -> str:
    """Return the log directory for a path: its subdirectory `wal` if that exists, or else the path itself.

    Raises `CommandError` with advice if no log is there.
    """
    fs = OsFilesystem()
    given = given.rstrip("/") or "/"
    inner = f"{given}/wal"
    directory = inner if fs.exists(inner) else given
    try:
        names = fs.listdir(directory)
    except NotADirectoryError:
        folder, name = os.path.split(given)
        hint = f"for a CWal file, use: raftdeck wal cwal verify {shlex.quote(given)}"
        if (number := segment_number(name)) is not None:
            command = f"raftdeck wal dump {shlex.quote(folder or '.')} --from {number}"
            hint = f"for a segment, name its directory, as in: {command}"
        raise CommandError(
            Exit.USAGE, f"{given}: this is a file, not a node's data directory; {hint}"
        ) from None
    except OSError as error:
        hint = "" if "/" in given else "; name a directory, or a node such as n1, leader or down"
        raise CommandError(Exit.USAGE, f"{directory}: {error.strerror}{hint}") from None
    # These files identify a log without segments, except in a cluster's directory, which has a LOCK file too.
    marker_files = () if SPEC_FILE in names else (LOCK_NAME, SEALED_NAME)
    has_segments = any(segment_number(name) or spare_number(name) for name in names)
    if not has_segments and not any(name in marker_files for name in names):
        if fs.exists(f"{given}/../{LAYOUT_FILE}"):  # only a cluster of real servers has this file
            raise CommandError(
                Exit.USAGE, f"{given}: raftdeck cannot read the log of a real server"
            )
        raise CommandError(Exit.USAGE, f"{directory}: no log here; name a node's data directory")
    return directory


@contextmanager
def as_command_errors(where: str) -> Iterator[None]:
    """Turn the errors of reading a log into a `CommandError` with the fitting exit code.

    `where` is the path for the message if the error names no file.
    """
    try:
        yield
    except OtherFormatError as error:
        raise CommandError(Exit.UNFIT, str(error)) from None
    except WalError as error:
        raise CommandError(Exit.FAILED, str(error)) from None
    except OSError as error:
        if is_of_output(error):  # printing failed, which says nothing about the log
            raise
        raise CommandError(Exit.USAGE, f"{error.filename or where}: {error.strerror}") from None


class WatchedFilesystem(OsFilesystem):
    """The real file system, which reports the bytes read in the progress line."""

    def __init__(self, activity: str) -> None:
        """`activity` begins the progress line, as in "verifying"."""
        super().__init__()
        self._activity = activity
        self._began = time.monotonic()
        self._bytes = 0
        self._has_phases = False
        progress.step(activity)

    def show(self, text: str) -> None:
        """Replace the text after the activity in the progress line."""
        progress.step(f"{self._activity}: {text}")

    @override
    def open_read(self, path: str) -> ReadFile:
        """Open a file for reading, and count its reads in the progress line."""
        return _WatchedFile(super().open_read(path), self.advance)

    def phase(self, text: str) -> None:
        """Show the name of a phase, and stop showing the byte count, which misleads if files are read repeatedly."""
        self._has_phases = True
        self.show(text)

    def advance(self, count: int) -> None:
        """Count bytes that were read, and show the total and the speed."""
        self._bytes += count
        if not self._has_phases and (seconds := time.monotonic() - self._began):
            megabytes = self._bytes / 1e6
            self.show(f"{megabytes:,.0f} MB, {megabytes / seconds:,.0f} MB/s")


class _WatchedFile:
    """Wraps a `ReadFile`, and passes the number of bytes of each read to `advance`."""

    def __init__(self, file: ReadFile, advance: Callable[[int], None]) -> None:
        self._file = file
        self._advance = advance
        self.size = file.size
        self.close = file.close

    def pread(self, length: int, offset: int) -> bytes:
        piece = self._file.pread(length, offset)
        self._advance(len(piece))
        return piece


def print_document(
    document: Document, lines: Callable[[Document], Iterator[str]], *, as_json: bool
) -> None:
    """Print a command's result as JSON, or as the text that `lines` makes of it."""
    if as_json:
        print_json(document)
    else:
        for line in lines(document):
            click.echo(line)
