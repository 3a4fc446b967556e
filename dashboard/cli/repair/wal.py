"""`raftdeck wal`: inspects and repairs a write-ahead log. No cluster is needed.

A log is a directory of *segment* files, which hold checksummed records (*frames*). A *spare* is a file that is kept
for use as a later segment. A *torn tail* is a last write that a crash left incomplete; it is not damage.
A *node's log* has the entries of its Raft groups. A *log of open_wal* (a "plain" log) belongs to a program that uses
the library function `open_wal`, and has one sequence of records.

Each command builds a *document*, which is its JSON output, and makes its text output from that document.
`Exit.HELD` is the exit code 0.
"""

import shutil
from collections.abc import Iterator, Mapping
from contextlib import closing, nullcontext
from dataclasses import asdict
from typing import Final

import click

from cluster.common.exits import CommandError, Exit
from cluster.common.names import NUMBERED
from cluster.common.text.plurals import counted
from cluster.operate.wal_owner import ask_owner, recorded_end
from dashboard.cli.common.commands import LazyVerb, verb, verb_group
from dashboard.cli.common.options import json_option
from dashboard.cli.repair.log_files import (
    WatchedFilesystem,
    as_command_errors,
    directory_argument,
    log_directory,
    print_document,
)
from dashboard.cli.repair.wal_check import check_log
from wal import checksum
from wal.errors import CorruptLogError, IdentityMismatchError, LockedError
from wal.filesystem import OsFilesystem
from wal.group_log import GroupLog
from wal.plain_records import GROUP
from wal.recovery import Recovered, recover
from wal.segment import segment_name, segment_number, spare_number
from wal.tools.plain import bounds_of, is_plain
from wal.tools.repair import Repair, RepairError, damage_text, repair, salvage
from wal.tools.show import Document, place_document
from wal.tools.survey import recovered

VERBS: Final[Mapping[str, LazyVerb]] = {
    "verify": LazyVerb(".repair.wal", "verify", "Check every checksum of a log."),
    "stat": LazyVerb(".repair.wal", "stat", "Show the owner, the size and the groups."),
    "dump": LazyVerb(".repair.wal_dump", "dump", "Print the entries of a log, or compare logs."),
    "tail": LazyVerb(".repair.wal_dump", "tail", "Print the newest entries, and follow new ones."),
    "repair": LazyVerb(".repair.wal", "repair_command", "Rebuild a damaged log."),
    "convert": LazyVerb(".repair.cwal", "convert", "Convert a log to a CWal file, or back."),
    "cwal": LazyVerb(".repair.cwal", "cwal", "Print and check CWal files."),
}


@verb_group(
    "wal", example="raftdeck wal verify ~/.local/state/raftdeck/clusters/deck/n1", verbs=VERBS
)
def wal() -> None:
    """Print, check, convert and repair the write-ahead log of a node or of a program.

    DIR is a node's data directory, the wal directory in it, a node (n2, leader, down), or a directory of
    open_wal. All but repair only read, and may be used while the log is open.

    Exit codes: 0 intact, 1 damaged, 2 usage or no log, 4 written in a format not readable here.
    """


# ---- verify ----------------------------------------------------------------------------------


@verb("verify", example="raftdeck wal verify --reference ./data/n1")
@directory_argument
@click.option("--reference", is_flag=True, help="Compute every CRC with crcmod, the reference.")
@json_option
def verify(directory: str, *, reference: bool, as_json: bool) -> int:
    """Check every checksum, and that no durable data is missing.

    A torn tail, which was never synced, is reported and does not count as damage.
    """
    directory = log_directory(directory)
    fs = WatchedFilesystem("verifying")
    # Get the durable positions before reading the log, so that they are never newer than the files.
    cluster_status = ask_owner([directory])
    recorded_durable_end = recorded_end(directory)
    checksum_choice = checksum.only_reference() if reference else nullcontext()
    with as_command_errors(directory), checksum_choice:
        checksum_field = {"checksum": checksum.active()}
        try:
            found = check_log(
                fs, directory, cluster_status.stored_end(directory) if cluster_status else 0
            )
        except (CorruptLogError, IdentityMismatchError) as error:
            damage = _damage_document(directory, error) | checksum_field
            if is_plain(fs, directory):
                damage["next"] = (
                    '"raftdeck wal repair --dry-run" shows whether live records are lost'
                )
            print_document(damage, _damage_lines, as_json=as_json)
            return int(Exit.FAILED)
    document = _intact_document(found) | checksum_field
    # A valid log can be shorter than it once was: it may be an older copy, or a repaired log.
    if found.end < recorded_durable_end:
        document["was_durable_to"] = place_document(recorded_durable_end)
    print_document(document, _intact_lines, as_json=as_json)
    return int(Exit.HELD)


def _damage_document(directory: str, error: CorruptLogError | IdentityMismatchError) -> Document:
    """Return the JSON output of `wal verify` for a damaged log.

    `stored` and `computed` are the two checksums that differ. `evidence` is the position of later data, which shows
    that the damaged frame was once durable. A field that does not apply is None.
    """
    damage: Document = dict.fromkeys(("reason", "stored", "computed", "at", "evidence"))
    if isinstance(error, IdentityMismatchError):
        damage["reason"] = str(error)
    else:
        damage["reason"] = error.reason
        if error.position:
            damage["at"] = place_document(error.position)
        if error.evidence is not None:
            damage["evidence"] = place_document(error.evidence)
        cause = error.cause
        if cause is not None and cause.stored is not None and cause.computed is not None:
            damage |= {"stored": f"{cause.stored:08x}", "computed": f"{cause.computed:08x}"}
    return {
        "schema": "raftdeck.wal.verify/1",
        "directory": directory,
        "verdict": "damaged",
        "damage": damage,
    }


def _damage_lines(document: Document) -> Iterator[str]:
    """Yield the text output of `wal verify` for a damaged log."""
    damage = document["damage"]
    at = damage["at"]
    evidence = damage["evidence"]
    yield f"damaged    {document['directory']}"
    if at is not None:
        yield f"where      {at['segment']}, byte {at['byte']}"
    yield f"what       {damage['reason']}"
    if evidence is not None:
        yield f"evidence   {evidence['segment']}, byte {evidence['byte']}, was written later"
    if "next" in document:
        yield f"next       {document['next']}"


def _intact_document(found: Recovered) -> Document:
    """Return the JSON output of `wal verify` for an intact log."""
    torn_tail = None
    if (torn := found.torn) is not None:
        torn_tail = {
            "at": place_document(torn.position),
            "bytes": torn.bytes,
            "reason": torn.reason,
        }
    return {
        "schema": "raftdeck.wal.verify/1",
        "directory": found.directory,
        "verdict": "intact",
        "segments": len(found.segments),
        "frames": found.frames,
        "unstarted": [segment_name(number) for number in found.unstarted],
        "end": place_document(found.end) if found.end else None,
        "clean_stop": found.sealed,
        "torn_tail": torn_tail,
    } | _records_document(found)


def _records_document(found: Recovered) -> Document:
    """Return the JSON fields "records" (the index range) and "lost" (the ranges that a repair lost).

    Only a log of open_wal has these fields, so the result is empty for a node's log.
    """
    if (bounds := bounds_of(found)) is None:
        return {}
    trimmed_index, last_index = bounds
    first_index = trimmed_index + 1
    lost = []
    # A log of open_wal stores all its records in the one group `GROUP`.
    for batch in (found.groups.get(GROUP) or GroupLog()).batches:
        is_lost = batch.size == 0  # a repair writes an empty batch in place of lost records
        if is_lost and batch.last_index >= first_index:
            lost.append({"first": max(first_index, batch.base_index), "last": batch.last_index})
            # If the oldest records are lost, the readable range begins after them.
            if batch.base_index <= first_index:
                first_index = batch.last_index + 1
    return {"records": {"first": first_index, "last": last_index}, "lost": lost}


def _records_lines(document: Document) -> Iterator[str]:
    """Yield the index range and the lost records of a log of open_wal."""
    if records := document.get("records"):
        first = records["first"]
        last = records["last"]
        indexes = f"{first} to {last}" if first <= last else f"none; the next is {first}"
        yield f"records    {indexes}"
        for lost in document["lost"]:
            yield f"lost       {lost['first']} to {lost['last']}, in a repair"


def _unstarted_lines(document: Document) -> Iterator[str]:
    """Yield a line for each segment file that has no data of this log yet."""
    for name in document["unstarted"]:
        yield f"unstarted  {name} holds no data of this log; the next start removes it"


def _intact_lines(document: Document) -> Iterator[str]:
    """Yield the text output of `wal verify` for an intact log."""
    end = document["end"]
    torn = document["torn_tail"]
    yield f"intact     {document['directory']}"
    yield from _records_lines(document)
    files = "1 segment" if document["segments"] == 1 else f"{document['segments']} segments"
    yield f"frames     {document['frames']} in {files}"
    yield from _unstarted_lines(document)
    if end is not None:
        stop_remark = "; stopped cleanly" if document["clean_stop"] else ""
        yield f"end        {end['segment']}, byte {end['byte']}{stop_remark}"
    if torn is not None:
        at = torn["at"]
        yield (
            f"torn tail  {at['segment']}, byte {at['byte']}: never synced"
            f" ({torn['reason']}); the next start cuts it"
        )
    if durable_end := document.get("was_durable_to"):
        yield (
            f"shorter    it was durable up to {durable_end['segment']}, byte {durable_end['byte']}; its node"
            " refuses it until you accept the loss"
        )
    yield f"checksum   CRC-32C by {document['checksum']}"


# ---- stat ------------------------------------------------------------------------------------


@verb("stat", example="raftdeck wal stat --json ./data/n1")
@directory_argument
@json_option
def stat(directory: str, *, as_json: bool) -> None:
    """Show the owner, the size and the groups of a log."""
    directory = log_directory(directory)
    fs = WatchedFilesystem("reading")
    with as_command_errors(directory):
        found = recovered(fs, directory)
        segments = []
        spares = []
        for name in fs.listdir(directory):
            if segment_number(name) is not None:
                segments.append(_size(fs, f"{directory}/{name}"))
            elif spare_number(name) is not None:
                spares.append(_size(fs, f"{directory}/{name}"))
    identity = found.identity
    document = _intact_document(found) | {
        "schema": "raftdeck.wal.stat/1",
        "node": None if identity is None else identity.node,
        "cluster": None if identity is None else identity.cluster_id.hex(),
        "segments": len(segments),
        "segment_bytes": sum(segments),
        "spares": len(spares),
        "spare_bytes": sum(spares),
        "groups": [_group_document(number, log) for number, log in sorted(found.groups.items())],
    }
    print_document(document, _stat_lines, as_json=as_json)


def _size(fs: OsFilesystem, path: str) -> int:
    """Return the size of a file in bytes; 0 if it is gone."""
    try:
        file = fs.open_read(path)
    except FileNotFoundError:
        return 0  # the running node has removed or recycled the file
    with closing(file):
        return file.size()


def _group_document(number: int, log: GroupLog) -> Document:
    """Return the state of one Raft group's log for `wal stat`."""
    return {
        "group": number,
        "term": log.term,
        "vote": log.vote,
        "released": log.released_index,
        "last": log.last_index,
        "batches": len(log.batches),
        "bytes": sum(batch.size for batch in log.batches),
    }


def _stat_lines(document: Document) -> Iterator[str]:
    """Yield the text output of `wal stat`."""
    if records := document.get("records"):
        yield "owner      open_wal"
        yield from _records_lines(document)
    elif document["node"] is not None:
        yield f"owner      n{document['node']} of cluster {document['cluster']}"
    yield f"segments   {document['segments']}, {document['segment_bytes']} bytes"
    yield f"spares     {document['spares']}, {document['spare_bytes']} bytes"
    yield f"frames     {document['frames']}"
    yield from _unstarted_lines(document)
    if document["end"] is not None:
        stop_remark = "; stopped cleanly" if document["clean_stop"] else ""
        yield f"end        {document['end']['segment']}, byte {document['end']['byte']}{stop_remark}"
    if document["torn_tail"] is not None:
        at = document["torn_tail"]["at"]
        yield f"torn tail  {at['segment']}, byte {at['byte']}"
    if not records:
        for group in document["groups"]:
            vote = f"vote for {NUMBERED(group['vote'])}" if group["vote"] else "no vote"
            # Compaction has removed the entries up to the "released" index.
            first = group["released"] + 1
            last = group["last"]
            entries = f"entries {first} to {last}" if first <= last else f"no entries after {last}"
            size = f"{counted(group['batches'], 'batch', 'batches')}, {group['bytes']} bytes"
            yield f"group {group['group']:<4} term {group['term']}, {vote}, {entries}, {size}"


# ---- repair ------------------------------------------------------------------------------------


@verb("repair", example="raftdeck wal repair --dry-run ./data/n1")
@directory_argument
@click.option("--dry-run", is_flag=True, help="Show what would be kept and lost; change nothing.")
@click.option("--keep-later", is_flag=True, help="For open_wal: keep the records after a lost one.")
@json_option
def repair_command(
    directory: str, *, dry_run: bool, as_json: bool, keep_later: bool = False
) -> int:
    """Rebuild a damaged log from the frames that can still be read.

    raftdeck keeps the damaged log in DIR.damaged-N. It does not change an intact log, or a log with
    only a torn tail: the next start cuts that off. If the repair is interrupted, run it again: the
    node refuses to start until then.

    The lost entries may have been acknowledged to clients. If a majority of the cluster is healthy,
    do not repair the log: replace this node. After a repair the node starts only when you
    accept the loss; its error message says how.

    A log of open_wal keeps its live records up to the first damaged one, and never reuses an index.
    """
    directory = log_directory(directory)
    fs = WatchedFilesystem("reading")
    with as_command_errors(directory):
        try:
            run_repair = _dry_repair if dry_run else repair
            outcome = run_repair(fs, directory, keep_later=keep_later)
        except (RepairError, LockedError) as error:
            raise CommandError(Exit.FAILED, str(error)) from None
        if not outcome.damage:
            _refuse_damaged_end(directory)
    if outcome.damage and not dry_run:
        # The repair has built the new log in this directory, and has moved its files into place.
        shutil.rmtree(f"{directory}.repaired", ignore_errors=True)
    document = {"schema": "raftdeck.wal.repair/1", "directory": directory, "dry_run": dry_run}
    print_document(document | asdict(outcome), _repair_lines, as_json=as_json)
    return int(Exit.FAILED if outcome.damage and dry_run else Exit.HELD)


def _refuse_damaged_end(directory: str) -> None:
    """Raise `CommandError` if the log ends with an invalid frame that its node had recorded as durable.

    A repair mistakes such a frame for a torn tail, so it would call the log intact.
    """
    if not recorded_end(directory):
        return  # without a recorded durable end, damage cannot be told from a torn tail
    try:
        check_log(OsFilesystem(), directory, 0)  # 0: no durable position from a running node
    except CorruptLogError as error:
        raise CommandError(
            Exit.FAILED,
            f"{directory}: its end is damaged ({error.reason}), and all before it is intact; replace the"
            " node, or start it and accept the loss as its error says",
        ) from None


def _dry_repair(fs: WatchedFilesystem, directory: str, *, keep_later: bool) -> Repair:
    """Return what a repair would keep and lose, without changing any file."""
    outcome = Repair()
    try:
        recover(fs, directory)  # this only reads; it raises if the log is damaged
    except (CorruptLogError, IdentityMismatchError) as error:
        outcome.damage = damage_text(error)
        # `salvage` reads what is still readable, and adds the counts and the losses to `outcome`.
        salvage(fs, directory, outcome, keep_later=keep_later)
    return outcome


def _repair_lines(document: Document) -> Iterator[str]:
    """Yield the text output of `wal repair`."""
    if not document["damage"]:
        yield f"intact     {document['directory']}: nothing to repair"
        return
    yield f"damage     {document['damage']}"
    yield f"frames     {document['frames_kept']} readable, {document['frames_damaged']} not"
    if document["records"] is not None:  # a log of open_wal
        yield from _kept_lines(document)
    else:
        for loss in document["losses"]:
            yield f"lost       group {loss['group']}: entries {loss['first']} to {loss['last']}"
        if not document["losses"]:
            yield "lost       no entries, as far as the readable frames show"
    if document["dry_run"]:
        yield "dry run    nothing was changed"
    else:
        yield f"original   {document['copy']}"
        yield f"repaired   {document['directory']}"
        if document["records"] is None:
            yield "next       a node refuses a log that became shorter; its error says how to accept the loss"


def _kept_lines(document: Document) -> Iterator[str]:
    """Yield what a repair keeps and loses of a log of open_wal."""
    records = document["records"]
    yield f"records    {records['count']} kept; the next index is {records['next_index']}"
    for loss in document["losses"]:
        yield f"lost       records {loss['first']} to {loss['last']}"
    if not document["losses"]:
        yield "lost       no records"
    if readable_count := records["readable_later"]:
        where = "" if document["dry_run"] else f" in {document['copy']}"
        yield f"readable   {readable_count} of the lost records; --keep-later keeps them{where}"
    if records["is_trim_in_doubt"]:
        yield (
            f"warning    the damage may hide a trim beyond {records['trimmed_index']}; trimmed"
            " records may reappear"
        )
