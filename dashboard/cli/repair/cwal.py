"""`raftdeck wal convert` and `raftdeck wal cwal`: CWal files (docs/reference/formats.md)."""

import json
import os
import shutil
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from dataclasses import asdict
from typing import Any

import click

from cluster.common.exits import CommandError, Exit
from dashboard.cli.common.commands import LazyVerb, verb, verb_group
from dashboard.cli.common.options import json_option
from dashboard.cli.repair.log_files import (
    WatchedFilesystem,
    as_command_errors,
    hex_option,
    log_directory,
    print_document,
)
from wal.cwal.convert import from_cwal, to_cwal
from wal.cwal.format import CwalEntry, CwalStop, LeftoverError
from wal.cwal.reader import MirrorReader, read_file
from wal.filesystem import OsFilesystem
from wal.tools.show import HEX_BYTES_MAX, Document, hex_lines

_FILE: Any = click.Path(exists=True, dir_okay=False)


def _check_readable(*paths: str) -> None:
    """Refuse devices and pipes, because reading one may block or never end."""
    for path in paths:
        if not (os.path.isfile(path) or os.path.isdir(path)):
            raise CommandError(Exit.USAGE, f"{path}: neither a file nor a directory")


# ---- convert -----------------------------------------------------------------------------------


@verb("convert", example="raftdeck wal convert ./data/n1 n1.cwal")
@click.argument("source", metavar="DIR|FILE", type=click.Path(exists=True))
@click.argument("target", metavar="TARGET", type=click.Path())
@click.option(
    "--copy",
    "copies",
    multiple=True,
    metavar="FILE",
    type=_FILE,
    help="A copy of FILE. Entries that are damaged in FILE are read from it.",
)
@click.option(
    "--group",
    type=int,
    metavar="N",
    help="Only for DIR: write the data of this group, decompressed.",
)
@click.option(
    "--salvage", is_flag=True, help="Only for FILE: convert the entries before the first damage."
)
@json_option
def convert(
    source: str,
    target: str,
    copies: tuple[str, ...],
    group: int | None,
    *,
    salvage: bool,
    as_json: bool,
) -> None:
    """Convert a log to a CWal file, or a CWal file to a log; then check the result.

    A log in DIR becomes the file TARGET, and a CWal FILE becomes a log in the new directory TARGET.
    Both can be converted back without loss. The entries of a file that another program wrote go to
    group 0.

    Format of an entry in a CWal file: u64 length, data, u32 CRC-32 of the data; little endian.
    """
    _check_readable(source, *copies)
    is_log = os.path.isdir(source)
    if is_log and (copies or salvage):
        raise click.UsageError("--copy and --salvage are for a CWal FILE, and the source is a DIR")
    if not is_log and group is not None:
        raise click.UsageError("--group is for a DIR, and the source is a CWal FILE")
    target = target.rstrip("/")
    directory = log_directory(source) if is_log else ""
    fs = WatchedFilesystem("converting")
    with as_command_errors(source):
        try:
            if is_log:
                conversion = to_cwal(fs, directory, target, group)
            else:
                conversion = from_cwal(fs, [source, *copies], target, salvage=salvage)
        except BaseException as error:
            # After `LeftoverError`, the partial file is from an earlier conversion, and belongs to the user.
            if not isinstance(error, LeftoverError):
                _remove(f"{target}.partial")
            raise
    document = {"schema": "raftdeck.wal.convert/1", "source": source, "target": target}
    print_document(document | asdict(conversion), _conversion_lines, as_json=as_json)


def _remove(path: str) -> None:
    """Remove the file or directory that an unfinished conversion has left."""
    shutil.rmtree(path, ignore_errors=True)
    with suppress(OSError):
        os.unlink(path)


def _conversion_lines(document: Document) -> Iterator[str]:
    """Yield the text output of `wal convert`."""
    what = "records of a log" if document["shape"] == "records" else "entries, data only"
    yield f"converted  {document['source']} to {document['target']}"
    yield f"entries    {document['entries']:,} ({what}), {document['bytes']:,} bytes"
    yield f"verified   read back and compared; sha256 {document['sha256']}"
    if document["copies_damaged"]:
        yield f"copies     {document['copies_damaged']} entries were damaged in at least one copy"
    if document["left_out"]:
        yield f"left out   {document['left_out']}"


# ---- CWal files --------------------------------------------------------------------------------


@verb_group(
    "cwal",
    example="raftdeck wal cwal verify log.cwal copy.cwal",
    verbs={
        "verify": LazyVerb(".repair.cwal", "cwal_verify", "Check the CRC of every entry."),
        "dump": LazyVerb(".repair.cwal", "cwal_dump", "Print one line per entry."),
    },
)
def cwal() -> None:
    """Print and check CWal files. Several files must be copies of the same log."""


_files = click.argument("paths", metavar="FILE...", nargs=-1, required=True, type=_FILE)


@verb("verify", example="raftdeck wal cwal verify log.cwal copy.cwal")
@_files
@json_option
def cwal_verify(paths: tuple[str, ...], *, as_json: bool) -> int:
    """Check every entry's CRC, in every copy.

    Intact: every copy is complete. Repairable ("mended" in JSON): every entry is complete in at least
    one copy. Zeros at the end are not damage. An incomplete last entry is, because CWal files cannot
    show whether it was ever acknowledged.
    """
    _check_readable(*paths)
    stop = CwalStop()
    count = size = 0
    fs = WatchedFilesystem("verifying")
    with as_command_errors(paths[0]):
        if len(paths) == 1:
            damages: list[dict[str, Any]] = []
            for entry in read_file(fs, paths[0], stop):
                count += 1
                size += len(entry.data)
            differing = []
        else:
            with MirrorReader(fs, paths) as mirror:
                for entry in mirror.entries(stop):
                    count += 1
                    size += len(entry.data)
                damages = [asdict(damage) for damage in mirror.damages]
                differing = [asdict(damage) for damage in mirror.differing]
    # `damages`: one copy lacks an entry that another has. `differing`: two copies have valid but different entries.
    if stop.damaged or differing:
        verdict = "damaged"
    elif damages:
        verdict = "mended"
    else:
        verdict = "intact"
    document = {
        "schema": "raftdeck.wal.cwal/1",
        "files": list(paths),
        "verdict": verdict,
        "entries": count,
        "bytes": size,
        "end": stop.offset,
        "rest": {"bytes": stop.rest, "reason": stop.reason, "resumes": stop.resumes},
        "copies_damaged": [*damages, *differing],
    }
    print_document(document, _cwal_lines, as_json=as_json)
    return int(Exit.HELD if verdict == "intact" else Exit.FAILED)


def _cwal_lines(document: Document) -> Iterator[str]:
    """Yield the text output of `wal cwal verify`."""
    verdict = "repairable" if document["verdict"] == "mended" else document["verdict"]
    yield f"{verdict:<10} {', '.join(document['files'])}"
    yield f"entries    {document['entries']:,}, {document['bytes']:,} bytes of data"
    rest = document["rest"]
    if rest["reason"]:
        yield f"end        byte {document['end']}; then {rest['bytes']} bytes: {rest['reason']}"
    else:
        yield f"end        byte {document['end']}, the end of the file"
    if rest["resumes"] is not None:
        yield f"continues  a valid entry follows at byte {rest['resumes']}"
    for damage in document["copies_damaged"]:
        yield f"copy       {damage['path']}, byte {damage['offset']}: {damage['reason']}"


@verb("dump", example="raftdeck wal cwal dump --hex --limit 3 log.cwal")
@_files
@click.option("--limit", type=click.IntRange(min=1), metavar="N", help="Stop after N entries.")
@hex_option
@click.option("--jsonl", is_flag=True, help="Print one JSON document per entry.")
def cwal_dump(paths: tuple[str, ...], limit: int | None, *, as_hex: bool, jsonl: bool) -> None:
    """Print one line per entry: its position, size and first bytes."""
    _check_readable(*paths)
    stop = CwalStop()
    fs = OsFilesystem()
    with as_command_errors(paths[0]):
        if len(paths) == 1:
            with closing(read_file(fs, paths[0], stop)) as entries:
                _dump_entries(entries, limit, as_hex=as_hex, jsonl=jsonl)
        else:
            with MirrorReader(fs, paths) as mirror:
                _dump_entries(mirror.entries(stop), limit, as_hex=as_hex, jsonl=jsonl)
    if stop.damaged:
        where = f"{paths[0]}: {stop.reason} at byte {stop.offset}"
        raise CommandError(Exit.FAILED, where)


def _dump_entries(
    entries: Iterable[CwalEntry], limit: int | None, *, as_hex: bool, jsonl: bool
) -> None:
    """Print up to `limit` entries, as text or as JSON lines."""
    for number, entry in enumerate(entries, 1):
        data = bytes(entry.data[:HEX_BYTES_MAX])
        if jsonl:
            document: dict[str, Any] = {"byte": entry.offset, "bytes": len(entry.data)}
            if as_hex:
                document["data"] = data.hex()
            click.echo(json.dumps(document))
        else:
            # A preview of the first bytes, with a dot for each one that is not printable ASCII.
            text = "".join(chr(byte) if 32 <= byte < 127 else "." for byte in data[:48])
            click.echo(f"{entry.offset:<12} {len(entry.data):>10}  {text}")
            if as_hex:
                for line in hex_lines(data):
                    click.echo(line)
        if number == limit:
            return
