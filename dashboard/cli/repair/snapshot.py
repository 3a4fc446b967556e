"""`raftdeck snapshot save|restore|status` and `raftdeck recover`.

A backup has the keys of each Raft group, the records of the distributed logs, and the archive (the Parquet copy of
those records). Its *manifest* has the totals of the distributed logs, and the *losses*: the data that was not kept.
`WatchedFilesystem` shows the progress of a command. `Exit.HELD` is the exit code 0.
"""

import shlex
import time
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from cluster.common.exits import CommandError, Exit
from cluster.common.text.plain import printable
from cluster.common.text.plurals import counted
from dashboard.cli.common import completers
from dashboard.cli.common.clusters import attach
from dashboard.cli.common.commands import verb, verb_group
from dashboard.cli.common.options import cluster_option, confirm_removal, json_option, yes_option
from dashboard.cli.common.output import note, print_json
from dashboard.cli.repair.log_files import WatchedFilesystem

if TYPE_CHECKING:
    from cluster.emulator.spec import ClusterSpec
    from cluster.services.backup.archive import Backup, GroupTotals
    from cluster.services.backup.logs import Loss, Manifest
    from cluster.services.backup.survivors import KeptKeys, LostCluster

TIMEOUT_S: Final = 60.0

file_argument = click.argument("file", type=click.Path(path_type=Path))
accept_loss_option = click.option(
    "--accept-loss", is_flag=True, help="Exit with 0 even if the backup lacks records."
)


@verb_group("snapshot", example="raftdeck snapshot save deck.backup")
def snapshot() -> None:
    """Save a running cluster to a file, and restore it as a new cluster."""


@verb("save", example="raftdeck snapshot save deck.backup\nraftdeck snapshot save /mnt/$(date +%F)")
@file_argument
@click.option(
    "--timeout",
    type=float,
    default=TIMEOUT_S,
    metavar="S",
    help="Give up after S seconds without progress. [60]",
)
@accept_loss_option
@cluster_option
@json_option
def save(file: Path, timeout: float, accept_loss: bool, cluster: str | None, as_json: bool) -> int:
    """Save the keys, logs and archive of a running cluster to a new FILE.

    The file has every write that was acknowledged before the command. Writes go on meanwhile. Each group
    is saved as it was at one moment; with several groups, these moments differ. Records, group offsets,
    transactions, the archive and views agree with each other. The command lists what it could not keep.
    If records are missing, it still writes the file, but exits with 1.
    """
    from cluster.services.backup.archive import Backup
    from cluster.services.backup.save import save as save_cluster

    running = attach(cluster)
    fs = WatchedFilesystem("saving")
    totals = save_cluster(running, file.absolute(), timeout, fs=fs, show=fs.phase)
    backup = Backup(file)
    _print_backup(backup, totals, as_json=as_json)
    return _exit_code(backup, accept_loss=accept_loss)


@verb("status", example="raftdeck snapshot status deck.backup --json")
@file_argument
@accept_loss_option
@json_option
def status(file: Path, accept_loss: bool, as_json: bool) -> int:
    """Check every checksum of a backup, and show what it has.

    Exit codes: 0 intact, 1 damaged or incomplete, 2 not a backup, 4 written by a newer version.
    """
    from cluster.services.backup.archive import Backup

    fs = WatchedFilesystem("checking")
    backup = Backup(file, fs)
    totals = backup.check(show=fs.phase)
    _print_backup(backup, totals, as_json=as_json)
    return _exit_code(backup, accept_loss=accept_loss)


def _exit_code(backup: Backup, *, accept_loss: bool) -> int:
    """Return the exit code: 1 if the backup lacks records, unless the user accepts that.

    A script may delete older backups after exit code 0, and would then lose those records for good.
    """
    if accept_loss or not backup.logs.manifest.missing:
        return int(Exit.HELD)
    note(
        f"{backup.path} lacks records, so keep your older backups; to accept that, add --accept-loss"
    )
    return int(Exit.FAILED)


def _print_backup(backup: Backup, totals: list[GroupTotals], *, as_json: bool) -> None:
    """Print what a backup contains, and what it lacks."""
    from dataclasses import asdict

    spec = backup.spec
    manifest = backup.logs.manifest
    nodes = len(spec.wanted_voters)
    if as_json:
        document = {
            "schema": "raftdeck.snapshot/1",
            "file": str(backup.path),
            "bytes": backup.size,
            "unix_ms": backup.unix_ms,
            "name": spec.name,
            "cluster_id": spec.cluster_id,
            "nodes": nodes,
            "keys": sum(group.keys for group in totals),
            "groups": [asdict(group) for group in totals],
        }
        print_json(document | _logs_document(manifest, manifest.losses))
        return
    saved_at = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(backup.unix_ms / 1000))
    keys = sum(group.keys for group in totals)
    state = "readable, but incomplete" if manifest.missing else "intact"
    click.echo(f"{backup.path}: {state}, {backup.size / 1e6:,.1f} MB, saved {saved_at}")
    click.echo(f"cluster {spec.name}, {counted(nodes, 'node')}, id {spec.cluster_id}")
    revisions = f"revision {totals[0].revision:,}"
    if len(totals) > 1:
        revisions = f"{len(totals)} groups, revisions {', '.join(f'{group.revision:,}' for group in totals)}"
    # The distributed logs keep their metadata as keys, so the count includes keys that the user has not written.
    remark = " (with those of the logs)" if manifest.totals else ""
    click.echo(f"{counted(keys, 'key')}{remark}, {revisions}")
    _print_logs(manifest, manifest.losses)


def _logs_document(manifest: Manifest, losses: list[Loss]) -> dict[str, Any]:
    """Return the JSON fields for the distributed logs and for the lost data."""
    from msgspec import to_builtins

    return {"logs": to_builtins(manifest.totals), "not_kept": to_builtins(losses)}


def _print_logs(manifest: Manifest, losses: list[Loss]) -> None:
    """Print the size of each distributed log, and the data that was not kept."""
    for log in manifest.totals:
        archived = f", {counted(log.archived_rows, 'archived row')}" if log.archived_rows else ""
        click.echo(printable(f"log {log.name}: {counted(log.records, 'record')}{archived}"))
    for loss in losses:
        click.echo(printable(f"not kept: {loss.text}"))


@verb(
    "restore",
    example="raftdeck snapshot restore deck.backup --name deck2\n"
    "raftdeck snapshot restore deck.backup --data ./deck -n 5",
)
@file_argument
@click.option("--name", metavar="NAME", help="Name of the new cluster. [the old one]")
@click.option(
    "--data",
    type=click.Path(path_type=Path),
    metavar="DIR",
    help="Its data directory. It must not exist, or be empty. [as for `up`]",
)
@click.option("-n", "--nodes", type=int, metavar="N", help="Number of nodes. [as many as before]")
@json_option
def restore(
    file: Path, name: str | None, data: Path | None, nodes: int | None, as_json: bool
) -> None:
    """Make a new, stopped cluster from a backup. `raftdeck up` starts it.

    It has the keys, logs, archive and settings of the old cluster, and an id of its own. So nodes and clients
    of the old cluster can't connect to it, and both may run. The command lists what it could not keep.
    """
    from cluster.common.files.paths import default_data_dir
    from cluster.services.backup.archive import Backup
    from cluster.services.backup.restore import losses_of, new_cluster, restore_cluster

    fs = WatchedFilesystem("restoring")
    backup = Backup(file, fs)
    name = name or backup.spec.name
    data_dir = data.expanduser().absolute() if data else default_data_dir(name)
    count = len(backup.spec.wanted_voters) if nodes is None else nodes
    spec = new_cluster(backup.spec, name, data_dir, count)
    restore_cluster(backup, spec, show=fs.phase)
    _print_new_cluster(
        spec, "restored", backup.logs.manifest, losses_of(backup, spec), as_json=as_json
    )


def _print_new_cluster(
    spec: ClusterSpec,
    action: str,
    manifest: Manifest,
    losses: list[Loss],
    *,
    as_json: bool,
    **extra_fields: Any,
) -> None:
    """Print a cluster that was made from a backup or by a recovery, and how to start it.

    `action` is "restored" or "recovered". `extra_fields` appear only in the JSON output.
    """
    from cluster.common.files.paths import default_data_dir

    if as_json:
        document = {
            "schema": f"raftdeck.{action}/1",
            "name": spec.name,
            "cluster_id": spec.cluster_id,
            "nodes": spec.nodes,
            "data_dir": str(spec.data_dir),
        }
        print_json(document | extra_fields | _logs_document(manifest, losses))
        return
    is_default_directory = spec.data_dir == default_data_dir(spec.name)
    up_option = (
        f"--name {spec.name}"
        if is_default_directory
        else f"--data {shlex.quote(str(spec.data_dir))}"
    )
    click.echo(
        f"cluster {spec.name}: {action}, {counted(spec.nodes, 'node')}, new id {spec.cluster_id}"
    )
    if spec.learners:
        click.echo(f"learners: {spec.names.join(spec.learners, ', ')}")
    click.echo(f"data: {spec.data_dir}")
    _print_logs(manifest, losses)
    note(f"start it: raftdeck up {up_option}")


for _verb in (save, restore, status):
    snapshot.add_command(_verb)


# ---- unsafe recovery ---------------------------------------------------------------------------


@verb("recover", example="raftdeck recover deck\nraftdeck recover ./deck -n 3 --yes")
@click.argument("cluster", metavar="NAME|DIR", shell_complete=completers.clusters)
@click.option("-n", "--nodes", type=int, metavar="N", help="Number of nodes. [as many as before]")
@yes_option
@json_option
def recover(cluster: str, nodes: int | None, yes: bool, as_json: bool) -> None:
    """Make a stopped cluster usable again after most of its nodes were lost for good. UNSAFE.

    Writes that were acknowledged may be lost: those that only the lost nodes had. First look for the lost
    directories, and for a backup.

    The command shows which nodes are left and where their logs end, and asks. Then it makes a new
    cluster in place of the old one, from the latest log that is left, all readable records, and the archive.
    It lists what it could not keep. Lost nodes that come back can't join it. The old data stays in DIR.before-recovery.
    """
    from dataclasses import asdict

    from cluster.emulator.spec import load_spec
    from cluster.operate.stored import find_stored
    from cluster.services.backup.restore import losses_of, new_cluster
    from cluster.services.backup.survivors import LostCluster

    data_dir = find_stored(cluster).data_dir
    fs = WatchedFilesystem("recovering")
    with ExitStack() as opened:
        fs.phase("reading what is left")
        lost_cluster = opened.enter_context(LostCluster(data_dir, fs))
        members = lost_cluster.spec.node_ids
        if lost_cluster.has_quorum:
            raise CommandError(
                Exit.FAILED,
                f"{len(lost_cluster.able)} of {len(members)} nodes can start, so no recovery is needed:"
                f" raftdeck up --most --data {shlex.quote(str(data_dir))}",
            )
        node_count = len(lost_cluster.spec.wanted_voters) if nodes is None else nodes
        losses = losses_of(
            lost_cluster,
            new_cluster(lost_cluster.spec, lost_cluster.spec.name, data_dir, node_count),
        )
        kept_keys = lost_cluster.keys
        _warn_about_recovery(lost_cluster)
        if not yes:
            for loss in losses:
                note(printable(f"will not be kept: {loss.text}"))
            question = "Discard these writes, and create a new cluster?"
            confirm_removal(question, verb="recover", done="changed")
        old_data_dir = lost_cluster.recover(node_count, show=fs.phase)
        new_spec = load_spec(data_dir)
    assert new_spec is not None, "it was just made"
    survivors = [node.node for node in lost_cluster.nodes if node.log is not None]
    _print_new_cluster(
        new_spec,
        "recovered",
        lost_cluster.logs.manifest,
        losses if yes or as_json else [],  # otherwise they were listed above
        as_json=as_json,
        left=survivors,
        groups=[asdict(group) for group in kept_keys],
        old_data_dir=str(old_data_dir),
    )
    note("Writes that only the lost nodes had are lost. Tell the users of this cluster.")
    note(f"When you no longer need the old data: raftdeck rm {shlex.quote(str(old_data_dir))}")


def _warn_about_recovery(lost: LostCluster) -> None:
    """Show what each node still has, and warn that recovery can lose acknowledged writes."""
    from cluster.emulator.status.tables import aligned

    groups = lost.spec.groups
    latest_node_by_group = [lost.latest(group).node for group in range(groups)]
    rows = []
    for survivor in lost.nodes:
        last_ran = log_end = "–"
        if survivor.log is not None:
            last_ran = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(survivor.written_unix_s))
            # With one Raft group (number 0), show its last entry. With several, count the node's latest logs.
            end = survivor.ends[0]
            log_end = f"term {end.term}, index {end.index:,}"
            if groups > 1:
                log_end = f"{latest_node_by_group.count(survivor.node)} of {groups} groups"
        rows.append([f"n{survivor.node}", last_ran, log_end])
    headers = ["NODE", "LAST RAN", "LAST ENTRY" if groups == 1 else "HAS THE LATEST LOG OF"]
    note(aligned(headers, rows))
    for survivor in lost.nodes:
        if survivor.trouble:
            note(f"n{survivor.node}: {survivor.trouble}")
    for kept in lost.keys:
        note(_keys_text(kept, f" of group {kept.group}" if groups > 1 else ""))
    chosen = ", ".join(f"n{node}" for node in sorted(set(latest_node_by_group)))
    note(
        "\n"
        "UNSAFE: too few voters can start. Recovery takes the latest log that is left"
        f" ({chosen}).\n"
        "Every write after its last entry is LOST, even if a client was told that it had"
        " succeeded.\n"
        "That entry may be much older than the time when the node last ran.\n"
        "If the node was cut off, its last entries may also replace acknowledged writes.\n"
        "If you can get the directory of a lost node back, do that instead.\n"
    )


def _keys_text(kept: KeptKeys, group_suffix: str) -> str:
    """Say up to which revision a group's keys are recovered, and which of those revisions are uncertain.

    A revision is uncertain if a later leader may have replaced its entry. `group_suffix` is " of group N", or empty.
    """
    text = f"keys{group_suffix}: recovered up to revision {kept.revision:,}"
    if kept.unsure_from > kept.revision:
        return text
    return f"{text}; revisions from {kept.unsure_from:,} on are kept, but may differ from the acknowledged ones"
